package saved

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// A State is all that the peers of a run have in common.
type State struct {
	// Values are the weights and buffers as they are stored. There are none if the state can only be loaded whole.
	Values []Value
	// Weights are the same under the names that the user knows.
	Weights []safetensors.Part

	// Tensors and Scalars are the optimizers and the declared state of a script. A list of numbers counts as a tensor.
	Tensors []safetensors.Part
	Scalars map[string]any
	// Opaque are the parts whose types only the program knows, as bytes.
	Opaque []safetensors.Part

	// IsOfRing is set for a loop over bridge.Ring.Batches, and IsOfScript for PyTorch.
	IsOfRing, IsOfScript bool
}

// A Value is an array that a peer can replace.
type Value struct {
	// Tensor has a name that is unique in the state.
	safetensors.Tensor
	// Model and Index are its position in the state.
	Model, Index int
	Elements     *io.SectionReader

	// IsVariable is set if it may be a setting or an input of the graph rather than a weight.
	IsVariable bool
}

// ReadState reads the State, Digest and Catalogs of f. The result reads from f.State.
func ReadState(f *elastic.CheckpointFile) (*State, error) {
	magic := newReader(f.State).magic()
	s := &State{IsOfRing: isOfRing(f), IsOfScript: isOfScript(f.Digest), Scalars: map[string]any{}}
	models, err := readModels(f.State)
	if errors.Is(err, errOwnState) {
		s.addOpaque("the state", f.State)
		return s, nil
	}
	if err != nil {
		return nil, err
	}

	// The catalog of a Go program may leave weights out, and its stored values have good names already.
	named := Model{Metadata: map[string]string{}}
	if err := named.read(withUnlisted(*f, models[0]), models, Options{Stored: !s.IsOfScript}); err != nil {
		return nil, err
	}
	s.Weights = named.Parts

	for i, model := range models {
		prefix := ""
		if len(models) > 1 {
			prefix = fmt.Sprint(i, ".")
		}
		if magic != "RRLO" {
			s.addValues(i, prefix, model.values)
		}

		for _, v := range model.others {
			if !s.IsOfScript {
				s.addOpaque(prefix+v.label, v.elements)
			} else if err := s.addDeclared(newReader(v.elements).pieces()); err != nil {
				return nil, fmt.Errorf("%w: %w", errState, err)
			}
		}
	}
	return s, nil
}

// withUnlisted returns a file whose catalog has each value of a script once, also one that is not in the state_dict.
func withUnlisted(f elastic.CheckpointFile, model storedModel) *elastic.CheckpointFile {
	if len(f.Catalogs) != 1 {
		return &f
	}

	type place struct{ value, offset int }
	isListed := map[place]bool{}
	stored, _ := inferCatalog(model.values, true)

	var entries []elastic.CatalogEntry
	for _, e := range slices.Concat(f.Catalogs[0].Entries, stored.Entries) {
		if e.View != nil && !isListed[place{e.View.Value, e.View.Offset}] {
			isListed[place{e.View.Value, e.View.Offset}] = true
			entries = append(entries, e)
		}
	}
	f.Catalogs = []elastic.Catalog{{Entries: entries}}
	return &f
}

func (s *State) addValues(model int, prefix string, values []value) {
	catalog, _ := inferCatalog(values, s.IsOfScript)
	for i, v := range values {
		if v.isJoined || v.label == buffersLabel {
			continue
		}

		e := catalog.Entries[i]
		t, _ := typeNamed(e.Type)
		tensor := safetensors.Tensor{Name: prefix + e.Name, Type: t.name, Shape: e.Shape}
		s.Values = append(s.Values, Value{Tensor: tensor, Model: model, Index: i, Elements: v.elements, IsVariable: v.isVariable})
	}
}

func (s *State) addOpaque(name string, content *io.SectionReader) {
	s.Opaque = append(s.Opaque, partOf(safetensors.Tensor{Name: name, Type: safetensors.U8, Shape: []int{int(content.Size())}}, content))
}

func partOf(t safetensors.Tensor, elements *io.SectionReader) safetensors.Part {
	return safetensors.Part{Tensor: t, Write: func(w io.Writer) error {
		_, err := io.CopyN(w, io.NewSectionReader(elements, 0, elements.Size()), elements.Size())
		return err
	}}
}
