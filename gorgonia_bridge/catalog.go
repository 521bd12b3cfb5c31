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
	all, err := b.weights()
	if err != nil {
		return elastic.Catalog{}, err
	}
	tensors, metadata, err := weights.Plan(all, opts...)
	if err != nil {
		return elastic.Catalog{}, err
	}

	c := elastic.Catalog{Metadata: metadata}
	params := len(b.model.all())
	for _, t := range tensors {
		// The state has a value for each parameter, and one for all statistics of batch norm together.
		view := &elastic.CatalogView{Value: min(t.Index, params), Type: string(t.Type), Strides: t.Strides}
		for _, earlier := range all[view.Value:t.Index] {
			view.Offset += earlier.Len()
		}
		c.Entries = append(c.Entries, elastic.CatalogEntry{Name: t.Name, Type: view.Type, Shape: t.Shape, View: view})
	}
	return c, nil
}
