package data

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic/data/internal/rules1"
)

// Some files have two readings, and only an option can tell which is meant. Programs of the release 8faea9a have no
// such options, and must keep the reading that they had. So where its rules read the file, they answer the question,
// and the description of the set names the doubt. Where they refuse the file too, the question is Open's error.

// A doubt is an error that asks which of two readings is meant.
type doubt struct {
	error

	// answer changes the options so that they mean what the first rules have read. It returns that meaning in words,
	// or "" if no option means it. If answer is nil, the first rules read the table themselves.
	answer func(o *Options, first *firstTable) string
}

func (d *doubt) Unwrap() error { return d.error }

// openTable reads a table by today's rules, and settles their doubts by the first rules.
func openTable(name string, o Options) (source, schema, error) {
	t, question := readTable(name, o)
	if question != nil {
		return askFirstRules(name, o, question)
	}

	if t.contested != nil {
		if settled, described, err := askFirstRules(name, o, t.contested); err == nil {
			t.Close()
			return settled, described, nil
		}
	}
	return t, t.schema, nil
}

// askFirstRules reads a table with the answer of the first rules. If they have none, it returns the question.
func askFirstRules(name string, o Options, question error) (source, schema, error) {
	if !errors.As(question, new(*doubt)) {
		return nil, schema{}, question
	}

	first, err := openFirstTable(name, o)
	if err != nil {
		return nil, schema{}, question
	}
	settled, described, err := settle(name, o, question, first)
	if settled != source(first) {
		first.Close()
	}
	return settled, described, err
}

// settle answers one question after the other, and reads the table again after each.
func settle(name string, o Options, question error, first *firstTable) (source, schema, error) {
	var doubts []string
	for {
		d, ok := errors.AsType[*doubt](question)
		if !ok {
			return nil, schema{}, question // a fault, which the doubts had hidden
		}
		asked := strings.TrimPrefix(question.Error(), name+": ")

		if d.answer == nil {
			s := first.schema("")
			s.doubts = append(doubts, "read by -table-rules 1: "+asked)
			return first, s, nil
		}
		meaning := d.answer(&o, first)
		said := fmt.Sprintf("%s (%s)", meaning, asked)
		if meaning == "" || slices.Contains(doubts, said) {
			return nil, schema{}, question
		}
		doubts = append(doubts, said)

		t, err := readTable(name, o)
		if err == nil && errors.As(t.contested, new(*doubt)) {
			t.Close()
			err = t.contested
		}
		if err == nil && t.count == first.Len() && (t.separator == 0 || rune(t.separator) == first.Comma) {
			t.doubts = append(doubts, t.doubts...)
			return t, t.schema, nil
		}
		if err == nil { // the first rules have cut the file wrongly, so their answers are worth nothing
			return nil, schema{}, errors.Join(question, t.Close())
		}
		question = err
	}
}

// doubtOfSeparator asks which character separates the fields.
func doubtOfSeparator(err error) error {
	return &doubt{err, func(o *Options, first *firstTable) string {
		o.Comma = first.Comma
		return fmt.Sprintf("the separator is taken to be %q", first.Comma)
	}}
}

// doubtOfHeader asks whether a line is the header.
func doubtOfHeader(line int, err error) error {
	return &doubt{err, func(o *Options, first *firstTable) string {
		if first.HasHeader {
			o.Header = line
			return fmt.Sprintf("line %d is assumed to be the header", line)
		}
		o.Header = -1
		return fmt.Sprintf("line %d is assumed to be a sample", line)
	}}
}

// doubtOfLabel asks which column is the label. names are those of all fields.
func doubtOfLabel(names []string, err error) error {
	return &doubt{err, func(o *Options, first *firstTable) string {
		field := first.Label().Field
		if field < 0 || field >= len(names) || names[field] == "" {
			return ""
		}
		o.Label = names[field]
		return fmt.Sprintf("column %s is assumed to be the label", o.Label)
	}}
}

// doubtOfDecimal asks whether a sign is decimal or separates thousands.
func doubtOfDecimal(err error) error {
	return &doubt{err, func(o *Options, first *firstTable) string {
		o.Decimal = first.Decimal()
		return takenDecimal(o.Decimal)
	}}
}

// doubtOfFooter asks whether the last line is a sample.
func doubtOfFooter(err error) error {
	return &doubt{err, func(o *Options, _ *firstTable) string {
		o.Footer = -1
		return "the last line is assumed to be a sample"
	}}
}

// doubtOfTexts asks whether every spelling in some columns is a category.
func doubtOfTexts(columns []*column, err error) error {
	return &doubt{err, func(o *Options, first *firstTable) string {
		var names []string
		for _, c := range columns {
			if first.hasTexts(c.field) && o.Like == nil {
				names = append(names, c.name)
			}
		}
		if names == nil {
			return ""
		}
		o.Texts = slices.Concat(o.Texts, names)
		return "each spelling is treated as a separate category in " + list(names)
	}}
}

// hasTexts reports whether the first rules take a field for categories or classes.
func (t *firstTable) hasTexts(field int) bool {
	if field == t.Label().Field {
		return t.Classes != nil
	}
	return slices.ContainsFunc(t.Columns(), func(c rules1.Column) bool { return c.Field == field && c.Texts != nil })
}
