package rules1

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/membership/input"
)

// A choice says which fields of a table are learned from, and which one is to be learned.
type choice struct {
	columns   []column
	label     int // -1: none
	labelName string
	numbers   bool // the label is a quantity
	named     bool // it is none, though it has numbers
}

// width returns how many numbers X has.
func (c *choice) width() (n int) {
	for _, column := range c.columns {
		n += column.width()
	}
	return n
}

// choose finds the columns that the options name, or those that they would.
func choose(names []string, rows [][]string, o Options) (c choice, err error) {
	names = named(names, rows)
	if o.Like != nil {
		return chooseLike(names, o.Like)
	}
	without, err := findAll(names, o.Without, "Options.Without")
	if err != nil {
		return c, err
	}
	named, err := findAll(names, o.Texts, "Options.Texts")
	if err != nil {
		return c, err
	}
	c.numbers, c.labelName = o.Numbers, "-"
	if c.label, err = findLabel(names, rows, o.Label, without); err != nil {
		return c, err
	}
	if c.label >= 0 {
		c.labelName, c.named = names[c.label], slices.Contains(named, c.label)
	}
	fields, err := findColumns(names, rows, o.Columns, c.label)
	for _, i := range fields {
		column := column{name: names[i], field: i}
		if slices.Contains(named, i) || hasTexts(rows, i) {
			column.texts = &vocabulary{}
		}
		if !slices.Contains(without, i) {
			c.columns = append(c.columns, column)
		}
	}
	return c, err
}

// chooseLike finds the columns of another set.
func chooseLike(names []string, like *Table) (c choice, err error) {
	if len(like.chosen.columns) == 0 {
		return c, fmt.Errorf("%s is no table: Options.Like wants a set of the same kind", like.file.Name)
	}
	c = choice{columns: slices.Clone(like.chosen.columns), label: -1, labelName: like.chosen.labelName, numbers: like.Classes == nil}
	if i, err := find(names, like.chosen.labelName); err == nil && like.chosen.labelName != "-" { // else it is to be found out
		c.label = i
	}
	for i, column := range c.columns {
		at, err := find(names, column.name)
		if err == nil && !strings.EqualFold(names[at], column.name) && slices.ContainsFunc(names, looksNumeric) {
			err = fmt.Errorf("it has no column %q: it has %s", column.name, list(names)) // a name, and no place
		}
		if err != nil {
			return c, fmt.Errorf("%w; %s has one", err, like.file.Name)
		}
		c.columns[i].field = at
	}
	return c, nil
}

// named gives columns their numbers as names if they have none, but for an index. Where each line
// ends with a comma there is nothing to name. The second and third column a are a.1 and a.2.
func named(names []string, rows [][]string) []string {
	out, times := make([]string, usual(rows)), make(map[string]int)
	for i := range out {
		name := ""
		if i < len(names) {
			name = input.Trim(names[i])
		}
		if name == "" && (isEmpty(rows, i) || names != nil && isIndex("", rows, i)) {
			continue
		}
		if name == "" || name == "-" { // which is none in Options.Label
			name = strconv.Itoa(i + 1)
		}
		for out[i] = name; times[out[i]] > 0; times[name]++ {
			out[i] = fmt.Sprintf("%s.%d", name, times[name])
		}
		times[out[i]]++
	}
	return out
}

// find returns the column of a name, or of a number.
func find(names []string, want string) (int, error) {
	want = input.Trim(want)
	for _, same := range []func(a, b string) bool{func(a, b string) bool { return a == b }, strings.EqualFold} {
		if i := slices.IndexFunc(names, func(name string) bool { return same(name, want) }); i >= 0 {
			return i, nil
		}
	}
	if i, err := strconv.Atoi(want); err == nil && i > 0 && i <= len(names) {
		return i - 1, nil
	}
	return 0, fmt.Errorf("it has no column %q: it has %s", want, list(names))
}

// list shows the names of columns, not hundreds.
func list(names []string) string {
	if len(names) > 12 {
		names = append(slices.Clone(names[:10]), "…", names[len(names)-1])
	}
	return strings.Join(names, ", ")
}

// findAll returns the columns of some names. That of an array in JSON stands for all its numbers.
func findAll(names, want []string, option string) (fields []int, err error) {
	for _, name := range want {
		n := len(fields)
		for i, part := range names {
			if strings.HasPrefix(part, name+"[") {
				fields = append(fields, i)
			}
		}
		if len(fields) > n {
			continue
		}
		i, err := find(names, name)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", option, err)
		}
		fields = append(fields, i)
	}
	return fields, nil
}

var usualLabels = []string{"label", "class", "target", "y"}

func isLabel(name string) bool {
	return slices.Contains(usualLabels, strings.ToLower(input.Trim(name)))
}

func findLabel(names []string, rows [][]string, want string, without []int) (int, error) {
	if want == "-" {
		return -1, nil
	}
	if want != "" {
		i, err := find(names, want)
		if err != nil {
			err = fmt.Errorf("Options.Label: %w", err)
		}
		return i, err
	}
	left := slices.DeleteFunc(usualColumns(names, rows), func(i int) bool { return slices.Contains(without, i) })
	for _, usual := range usualLabels {
		for _, i := range left {
			if strings.EqualFold(names[i], usual) {
				return i, nil
			}
		}
	}
	texts := slices.DeleteFunc(slices.Clone(left), func(i int) bool { return !hasTexts(rows, i) })
	if len(texts) == 1 && (texts[0] == left[0] || texts[0] == left[len(left)-1]) {
		return texts[0], nil
	}
	return 0, fmt.Errorf("which column is to be learned? Set Options.Label to one of %s, or to \"-\" for none", list(names))
}

func findColumns(names []string, rows [][]string, want []string, label int) (fields []int, err error) {
	if want == nil {
		return slices.DeleteFunc(usualColumns(names, rows), func(i int) bool { return i == label }), nil
	}
	if fields, err = findAll(names, want, "Options.Columns"); err != nil {
		return nil, err
	}
	if len(fields) == 0 {
		return nil, errors.New("Options.Columns is empty: leave it out for all columns")
	}
	if slices.Contains(fields, label) {
		return nil, fmt.Errorf("Options.Columns has %s, which is the label", names[label])
	}
	return fields, nil
}

// usualColumns leaves out an index, and what stands behind a comma at the end of each line.
func usualColumns(names []string, rows [][]string) (fields []int) {
	for i, name := range names {
		if !isIndex(name, rows, i) && !(name == "" && isEmpty(rows, i)) {
			fields = append(fields, i)
		}
	}
	return fields
}

// isIndex reports whether a column counts the rows, as pandas and Kaggle write it.
func isIndex(name string, rows [][]string, at int) bool {
	name = strings.ToLower(name)
	if !slices.Contains([]string{"", "unnamed: 0", "index"}, name) && !strings.HasSuffix(name, "id") {
		return false
	}
	for i, row := range rows {
		if at >= len(row) {
			return false
		}
		x, err := noCommas.number(row[at])
		first, _ := noCommas.number(rows[0][at])
		if err != nil || x != first+float32(i) {
			return false
		}
	}
	return true
}

// isEmpty reports whether a column has nothing, as where each line ends with a comma.
func isEmpty(rows [][]string, i int) bool {
	return !slices.ContainsFunc(rows, func(row []string) bool { return i < len(row) && input.Trim(row[i]) != "" })
}
