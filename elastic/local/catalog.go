package local

import (
	"slices"

	"github.com/ringrun/ringrun/elastic"
)

// Catalogs implements [elastic.Cataloged]. The slices that were given to New are "weights 0", "weights 1" and so on.
func (m *Model) Catalogs() ([]elastic.Catalog, error) {
	var c elastic.Catalog
	offset := 0
	for parts := range slices.Chunk(m.outer.tensors, 2) { // New divides each slice into a matrix and a rest
		length := parts[0].Weights().Len() + parts[1].Weights().Len()
		view := &elastic.CatalogView{Type: "F32", Offset: offset}
		c.Entries = append(c.Entries, elastic.CatalogEntry{Name: parts[0].Name, Type: view.Type, Shape: []int{length}, View: view})
		offset += length
	}
	return []elastic.Catalog{c}, nil
}
