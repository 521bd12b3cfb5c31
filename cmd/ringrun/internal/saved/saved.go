// Package saved reads the weights in a checkpoint of any release, without the program that wrote it.
//
//	saved.go     a Model: the tensors under their names
//	formats.go   finds the values in the saved states of the adapters
//	pieces.go    reads a part of a state that is stored in pieces
//	labels.go    recovers names, types and shapes from the labels of values, where there is no elastic.Catalog
//	ring.go      arranges the tensors of a bridge.Ring as bridge.Weights lists them
//	annex.go     finds the newest values of the buffers of a PyTorch script
//	view.go      turns a part of a value into a tensor
//	state.go     a State: all that the peers have in common, for ringrun check
//	declared.go  names the optimizers and the declared state of a PyTorch script
//	variables.go finds the variables in a checkpoint of ringrun.join
package saved

import (
	"fmt"
	"maps"
	"strings"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// Options select the tensors of a checkpoint.
type Options struct {
	// Prefix keeps only the tensors whose names begin with it, and is removed from their names.
	Prefix string
	// Stored ignores the catalogs, and gives the values as the state has them.
	Stored bool
	// Variables gives the variables of a script with ringrun.join in place of the weights.
	Variables bool
}

// A Model is the weights in a checkpoint.
type Model struct {
	// Parts read from the checkpoint, which must still be open.
	Parts    []safetensors.Part
	Metadata map[string]string
	// Steps are those of the checkpoint.
	Steps uint64
	// Notes name what is missing or uncertain.
	Notes []string
}

// Read returns the weights in a checkpoint. If it has several models, their names begin with "0.", "1." and so on.
func Read(f *elastic.CheckpointFile, o Options) (*Model, error) {
	m := &Model{Steps: f.Steps, Metadata: map[string]string{"format": "pt", "steps": fmt.Sprint(f.Steps)}}
	for _, err := range f.Skipped {
		m.Notes = append(m.Notes, "skipped "+err.Error())
	}

	models, err := readModels(f.State)
	if err == nil && o.Variables {
		err = m.readVariables(f, models)
	} else if err == nil {
		err = m.read(f, models, o)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", f.Path, err)
	}
	return m, nil
}

func (m *Model) read(f *elastic.CheckpointFile, models []storedModel, o Options) (err error) {
	for i, model := range models {
		values := model.values
		var catalog elastic.Catalog
		if i < len(f.Catalogs) && !o.Stored {
			catalog = f.Catalogs[i]
		}
		if len(catalog.Entries) == 0 {
			if isOfRing(f) && !o.Stored {
				values = asModelFile(values)
			}

			var notes []string
			stored := catalog.Metadata
			catalog, notes = inferCatalog(values, isOfScript(f.Digest))
			m.Notes = append(m.Notes, notes...)
			catalog.Metadata = untrainedMetadata(catalog.Entries, values, o.Prefix)
			if len(stored) > 0 {
				maps.Copy(stored, catalog.Metadata)
				catalog.Metadata = stored
			}
		} else if len(f.Annex) > 0 && isOfScript(f.Digest) {
			if catalog.Entries, values, err = withAnnex(f, catalog.Entries, values); err != nil {
				return err
			}
		}

		number := ""
		if len(models) > 1 {
			number = fmt.Sprint(i, ".")
		}
		before := len(m.Parts)
		if err := m.add(catalog.Entries, values, number, o.Prefix); err != nil {
			return err
		}

		// Metadata such as the preprocessing holds for one model only.
		if len(m.Parts) > before && strings.HasPrefix(o.Prefix, number) {
			maps.Copy(m.Metadata, catalog.Metadata)
		}
	}

	if len(m.Parts) == 0 && o.Prefix != "" {
		return fmt.Errorf("no tensor's name begins with %q: list the names without -prefix", o.Prefix)
	}
	return nil
}

// add adds the tensors of one model. It puts number before their names, and then applies Options.Prefix.
func (m *Model) add(entries []elastic.CatalogEntry, values []value, number, prefix string) error {
	for _, e := range entries {
		name, isWanted := strings.CutPrefix(number+e.Name, prefix)
		if !isWanted {
			continue
		}

		t, isKnown := typeNamed(e.Type)
		if !isKnown && e.Omitted == "" {
			e.Omitted = "safetensors files have no type " + e.Type
		}
		if e.Omitted != "" {
			m.Notes = append(m.Notes, fmt.Sprintf("%q is left out: %s", name, e.Omitted))
			continue
		}

		v, err := newView(e, t, values)
		if err != nil {
			return fmt.Errorf("tensor %q: %w", name, err)
		}
		if e.View != nil && e.View.MayBeBlank && v.isBlank() {
			m.Notes = append(m.Notes, fmt.Sprintf("%q is left out: it is a constant that each site computes itself", name))
			continue
		}

		tensor := safetensors.Tensor{Name: name, Type: t.name, Shape: e.Shape}
		m.Parts = append(m.Parts, safetensors.Part{Tensor: tensor, Write: v.write})
	}
	return nil
}
