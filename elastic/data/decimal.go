package data

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/ringrun/ringrun/membership/input"
)

// This file decides what 1,234 and 1.234 mean in a table. Such a number is open: its sign may be the decimal sign, or
// stand between thousands. A number that has only one reading, such as 1,5 or 1.234.567, is a hint.
//
// Unless the hints are clear, the user is asked, whatever separates the fields. The question is a warning if one
// reading is the usual one or a release has chosen it, and an error otherwise.

const (
	rareHints = 20 // open numbers for each hint, above which the hints may be typing errors
	leastRun  = 3  // open numbers that show how a column is written
)

// notations counts how the numbers of a column or of a table are written.
type notations struct {
	point, comma signUse
	hasWhole     bool // a number other than 0 has no sign
}

// signUse has the numbers with one of the two signs.
type signUse struct {
	hints, open example
	isPadded    bool // an open number ends in 0
	isGrouped   bool // a hint has the other sign between thousands
}

func otherSign(sign byte) byte { return '.' + ',' - sign }

func (w *notations) of(sign byte) *signUse {
	if sign == '.' {
		return &w.point
	}
	return &w.comma
}

// add counts a number, which is written as text in the record at an offset.
func (w *notations) add(n number, text string, at int64) {
	switch use := w.of(n.sign); {
	case n.sign == 0:
		w.hasWhole = w.hasWhole || n.x != 0
	case !n.doubt:
		use.hints.add(text, at)
		use.isGrouped = use.isGrouped || strings.IndexByte(text, otherSign(n.sign)) >= 0
	default:
		use.open.add(text, at)
		use.isPadded = use.isPadded || strings.HasSuffix(input.Trim(text), "0")
	}
}

func (e *example) add(text string, at int64) {
	if e.count == 0 {
		e.text, e.at = strings.Clone(input.Trim(text)), at
	}
	e.count++
}

// findDecimal sets the decimal sign of the table, and describes it.
func (s *scan) findDecimal() error {
	if err := s.chooseDecimal(); err != nil {
		return err
	}

	switch {
	case s.decimal == '.':
		s.say("decimal point")
	case s.decimal == ',':
		s.say("decimal comma")
	case s.written.point.hints.count > 0:
		s.say("decimal points and commas")
	}
	return nil
}

func (s *scan) chooseDecimal() error {
	point, comma := s.written.point, s.written.comma
	open := cmp.Or(comma.open, point.open)

	switch like := s.options.Like; {
	case s.options.Decimal != 0:
		s.decimal = byte(s.options.Decimal)
	case point.hints.count > 0 && comma.hints.count > 0:
		return s.askDecimal(open)
	case point.hints.count > 0:
		return s.followHints('.')
	case comma.hints.count > 0:
		return s.followHints(',')
	case like != nil && like.separator == s.separator && like.decimal != 0:
		s.decimal = like.decimal
	case point.open.count > 0 && comma.open.count == 0:
		return s.assumeDecimal('.')
	case comma.open.count > 0 && point.open.count == 0 && s.separator == ';': // as released
		return s.assumeDecimal(',')
	default:
		return s.askDecimal(open)
	}
	return nil
}

// followHints takes the decimal sign that all hints have, and asks if they are too few to decide for the open numbers.
func (s *scan) followHints(sign byte) error {
	s.decimal = sign
	hints := s.written.of(sign).hints
	fractions := s.written.of(sign).open
	thousands := s.written.of(otherSign(sign)).open

	wasReleased := sign == '.' || s.separator == ';' || s.separator == '\t'
	if hints.count == 1 && s.isTypingError(hints, sign) {
		err := fmt.Errorf("only %s has the decimal sign '%c', and the rest of its column has '%c': correct it, or set Options.Decimal", hints.text, sign, otherSign(sign))
		if !wasReleased {
			return s.errorAt(hints.at, s.asDoubt(thousands, err))
		}
		s.addDoubt(s.errorAt(hints.at, err))
		return nil
	}

	isWeak := thousands.count > 0 && (hints.count == 1 || thousands.count > rareHints*hints.count)
	switch {
	case sign == ',' && s.hasDecimalPoints(), isWeak && !wasReleased:
		return s.askDecimal(thousands)
	case isWeak:
		s.warnOfDecimal(thousands)
	case thousands.count > 0 && !wasReleased && !s.showsThousands():
		s.warnOfDecimal(thousands)
		if !s.written.comma.isGrouped {
			s.contested = s.askDecimal(cmp.Or(fractions, thousands))
		}
	case hints.count == 1 && fractions.count >= leastRun && !s.hasDecimalPoints():
		s.warnOfDecimal(fractions)
	}
	return nil
}

// showsThousands reports whether the training set, or a column that has numbers like 1.234, shows that their point stands
// between thousands. Hints in other columns do not, since these may come from another source.
func (s *scan) showsThousands() bool {
	for _, c := range s.counts {
		w := c.written
		if (w.point.open.count > 0 && w.comma.hints.count > 0) || (w.point.isPadded && w.hasWhole) {
			return true
		}
	}
	return s.options.Like != nil && s.options.Like.decimal == ','
}

// hasDecimalPoints reports whether the format prescribes them, as JSON and ARFF do.
func (s *scan) hasDecimalPoints() bool { return s.separator == 0 }

// isTypingError reports whether the table's only hint stands in a column whose other numbers all have the other sign.
func (s *scan) isTypingError(hint example, sign byte) bool {
	if strings.IndexByte(hint.text, otherSign(sign)) >= 0 { // it has thousands itself
		return false
	}
	for _, c := range s.counts {
		if c.written.of(sign).hints.count > 0 {
			return !c.written.hasWhole && c.written.of(otherSign(sign)).open.count >= leastRun
		}
	}
	return false
}

// assumeDecimal takes the sign of the open numbers for the decimal sign, in a table without hints.
func (s *scan) assumeDecimal(sign byte) error {
	s.decimal = sign
	if s.hasDecimalPoints() {
		return nil
	}

	open := s.written.of(sign).open

	// A program that pads a fraction to 12.500 would write 999.000, so a plain 999 beside it speaks for thousands.
	wasReleased := sign == ',' || s.separator != ';'
	for _, c := range s.counts {
		if c.written.hasWhole && c.written.of(sign).isPadded && !wasReleased {
			return s.askDecimal(open)
		}
	}

	s.warnOfDecimal(open)
	return nil
}

// askDecimal returns the question about an open number, or nil if there is none.
func (s *scan) askDecimal(open example) error {
	if open.count == 0 {
		return nil
	}
	return s.errorAt(open.at, s.asDoubt(open, decimalQuestion(open)))
}

// asDoubt lets the first rules answer a question about an open number, if they have read that number or one like 1,234.
// They take a number with a unit for a text, and so know nothing of its sign.
func (s *scan) asDoubt(open example, question error) error {
	for _, e := range []example{open, s.written.comma.open} {
		if n, err := parseNumber(e.text, 0); err == nil && n.unit == "" {
			return doubtOfDecimal(question)
		}
	}
	return question
}

// warnOfDecimal adds the question about an open number to the doubts of the set.
func (s *scan) warnOfDecimal(open example) {
	s.addDoubt(s.errorAt(open.at, decimalQuestion(open)))
}

func (s *scan) addDoubt(question error) {
	s.doubts = append(s.doubts, fmt.Sprintf("%s (%v)", takenDecimal(rune(s.decimal)), question))
}

func takenDecimal(sign rune) string { return fmt.Sprintf("the decimal sign is taken to be %q", sign) }

func decimalQuestion(open example) error {
	n, _ := parseNumber(open.text, 0)
	return fmt.Errorf("is %s about %.1f, or a thousand times that? Set Options.Decimal to '%c' or to '%c'", open.text, n.x, n.sign, otherSign(n.sign))
}
