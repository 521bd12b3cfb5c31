package python

import (
	"io"

	"github.com/ringrun/ringrun/elastic"
)

// A scriptState is the elastic.Annexed state of a script. Before training it is only the weights: the script may still
// create schedulers, or load its optimizer.
type scriptState struct {
	model    *model
	training bool
	catalog  elastic.Catalog
}

// Catalogs implements elastic.Cataloged.
func (s *scriptState) Catalogs() ([]elastic.Catalog, error) { return []elastic.Catalog{s.catalog}, nil }

// Save implements elastic.State.
func (s *scriptState) Save(w io.Writer) error {
	if s.training {
		return s.model.adapter.Save(w)
	}
	if err := s.model.stage(); err != nil {
		return err
	}
	return s.model.writeWeights(w, nil)
}

// Load implements elastic.State.
func (s *scriptState) Load(r io.Reader) error {
	if _, err := s.model.script.order(answer{Order: "uncover"}); err != nil {
		return err
	}
	if s.training {
		return s.model.adapter.Load(r)
	}
	return s.model.readWeights(r, nil)
}

// ReplaceValues overwrites some weights for ringrun check. During training the buffers stay, since the script has its own
// records of them.
func (s *scriptState) ReplaceValues(values map[int][]byte, isStart bool) error {
	m := s.model
	isUncovered := false
	for i, elements := range values {
		if !m.isParameter[i] && !isStart {
			continue
		}

		if isFrozen := i >= len(m.adapter.Params); isFrozen && !isUncovered {
			if _, err := m.script.order(answer{Order: "uncover"}); err != nil {
				return err
			}
			isUncovered = true
		}
		weights, err := m.Weights(i)
		if err != nil {
			return err
		}
		copy(weights.Bytes(), elements)
	}
	return nil
}

// SaveAnnex returns the script's variables and its place in its loops.
func (s *scriptState) SaveAnnex() ([]byte, error) {
	done, err := s.model.script.order(answer{Order: "get-annex"})
	if err != nil {
		return nil, err
	}
	return s.model.script.payload(&done)
}

// LoadAnnex hands these to the script.
func (s *scriptState) LoadAnnex(annex []byte) error {
	_, err := s.model.script.order(answer{Order: "set-annex"}, annex)
	return err
}
