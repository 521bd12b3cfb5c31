package python

import (
	"bytes"
	"encoding/json"
	"slices"

	"github.com/ringrun/ringrun/elastic"
)

// This file makes a script the elastic.Heir of ringrun.join, which releases up to 0.7.0 had; see joined/stored.py.

// Inherits reports whether an annex is of ringrun.join. Its first release wrote none.
func (s *scriptState) Inherits(annex []byte) bool {
	return len(annex) == 0 || bytes.HasPrefix(annex, []byte(`{"version":`))
}

// Inherit hands the script a line with the Legacy, followed by the annex. Peers without the file get both as their annex.
func (s *scriptState) Inherit(annex []byte, from elastic.Legacy) error {
	line, err := json.Marshal(map[string]elastic.Legacy{"legacy": from})
	if err != nil {
		return err
	}
	return s.LoadAnnex(slices.Concat(line, []byte("\n"), annex))
}
