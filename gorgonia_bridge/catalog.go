package bridge

import (
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

// ExportAs stores options of WriteSafetensors in the checkpoints, so that ringrun model exports them with the same
// names, layouts and metadata. Without it the tensors have their names and shapes in the graph. A preprocessing is stored
// only with weights.Preprocessed, and weights.In is ignored. Call it after any KeepNorms.
func (b *Bridge) ExportAs(opts ...weights.Option) error {
	if _, err := b.catalog(opts); err != nil {
		return err
	}
	b.exportOptions = opts
	return nil
}

// Catalogs is called by the group to describe the model in a checkpoint; see [elastic.Cataloged].
func (b *Bridge) Catalogs() ([]elastic.Catalog, error) {
	c, err := b.catalog(b.exportOptions)
	return []elastic.Catalog{c}, err
}

func (b *Bridge) catalog(opts []weights.Option) (elastic.Catalog, error) {
	params, layers := b.model.all(), b.normLayers()
	all, err := modelTensors(params, layers, normLayer.memory)
	if err != nil {
		return elastic.Catalog{}, err
	}
	tensors, metadata, err := weights.Plan(all, opts...)
	if err != nil {
		return elastic.Catalog{}, err
	}

	c := elastic.Catalog{Metadata: metadata}
	for _, t := range tensors {
		entry := elastic.CatalogEntry{Name: t.Name, Type: string(t.Type), Shape: t.Shape}

		// The state has a value for each parameter, and one in float64 for all means and variances of KeepNorms together.
		if at := t.Index - len(params); at < 0 {
			entry.View = &elastic.CatalogView{Value: t.Index, Type: entry.Type, Strides: t.Strides}
		} else if offset, isKept := b.running.offsetOf(layers[at/2].op); isKept {
			entry.View = &elastic.CatalogView{Value: len(params), Type: "F64", Offset: offset + at%2*t.Len()}
		} else {
			entry.Omitted = "a checkpoint has the statistics of batch norm only after KeepNorms"
		}
		c.Entries = append(c.Entries, entry)
	}
	return c, nil
}
