package data

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
)

// Peers with named sets hold different samples, but a column of X or Y must mean the same on all of them. This file
// describes that meaning, and compares it.

// A trait is one aspect of how a set encodes its samples.
type trait struct {
	Name string
	// Text is shown to users. It is empty if it would quote the values of samples.
	Text string
	Hash [sha256.Size]byte
}

const useLike = "open every site's data with Options.Like set to a small data set that all sites share, and that contains all classes and categories"

// meaning returns the traits of a set, as JSON.
func (s *Set) meaning() []byte {
	var traits []trait
	add := func(name, text string, values ...any) {
		traits = append(traits, trait{name, text, sha256.Sum256(fmt.Appendf(nil, "%q %#v", text, values))})
	}

	add("columns", short(s.columnNames()))
	add("labels", s.label.name, s.label.unit)
	add("classes", short(s.classes), s.outputs)

	var units []string
	var origins []float64
	var usualTexts []int
	for _, c := range s.columns {
		units = append(units, c.unit)
		origins = append(origins, c.origin)
		if c.texts != nil && s.options.Fill {
			usualTexts = append(usualTexts, c.texts.usual)
		}
	}
	add("texts in a column", "", s.Columns())
	add("units", "", units)
	add("shapes", fmt.Sprint(s.shape))
	add("scales", "", origins, s.scale.shift, s.scale.width)
	add("values for empty fields", "", s.scale.fill, usualTexts)

	text, _ := json.Marshal(traits) // strings and bytes
	return text
}

// compareMeanings returns an error that names the first trait in which two peers differ. Peers without data have none.
func compareMeanings(ids []string, all [][]byte) error {
	odd, usual, _ := minority(all)
	if odd < 0 {
		return nil
	}

	var ours, theirs []trait
	_ = json.Unmarshal(all[usual], &ours) // what is unreadable gets the general message
	_ = json.Unmarshal(all[odd], &theirs)

	what := "encodings"
	for i := range min(len(ours), len(theirs)) {
		if ours[i] == theirs[i] {
			continue
		}
		what = ours[i].Name
		if ours[i].Text != theirs[i].Text {
			what += fmt.Sprintf(" (%s; %s)", theirs[i].Text, ours[i].Text)
		}
		break
	}
	return fmt.Errorf("the data of %s and %s have different %s: %s", ids[odd], ids[usual], what, useLike)
}

// checkOwnData returns an error if a set cannot be one of several, whatever the others are.
func (s *Set) checkOwnData() error {
	switch {
	case s.options.Like == nil && (s.scale.shift != nil || s.scale.fill != nil):
		return fmt.Errorf("data: %s is scaled or filled from its own samples, so its values would not be comparable with other sites' data: %s", s.name, useLike)
	case s.options.Like != nil && s.columns != nil && s.label.name != "-" && s.label.field < 0:
		return fmt.Errorf("data: %s has no column %s, which is the label of %s", s.name, s.label.name, s.options.Like.name)
	}
	return nil
}
