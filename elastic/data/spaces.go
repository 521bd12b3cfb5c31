package data

import (
	"strings"

	"github.com/ringrun/ringrun/membership/input"
	"golang.org/x/text/unicode/norm"
)

// A no-break space, as in text from a web page, is a space in the name of a column, a category or a class.

// plainSpaces replaces no-break spaces.
var plainSpaces = strings.NewReplacer("\u00a0", " ", "\u2007", " ", "\u202f", " ").Replace

// spellings has the names that a table writes only with no-break spaces, by their plain form. Checkpoints contain a
// fingerprint of the names as they are written.
type spellings map[string]string

// add returns the plain form of a name.
func (s *spellings) add(name string) string {
	plain := plainSpaces(name)
	if plain == name {
		return name
	}

	if *s == nil {
		*s = spellings{}
	}
	(*s)[plain] = max((*s)[plain], name) // the same of several, in whatever order they come
	return plain
}

// addTexts adds the categories of a column.
func (s *spellings) addTexts(c counts) {
	for text := range c.texts {
		if c.texts[plainSpaces(text)] == nil {
			s.add(norm.NFC.String(input.Trim(text)))
		}
	}
}

// of returns a name as the table writes it.
func (s spellings) of(name string) string {
	if written, ok := s[name]; ok {
		return written
	}
	return name
}

func (s spellings) ofAll(names []string) (written []string) {
	for _, name := range names {
		written = append(written, s.of(name))
	}
	return written
}
