package adapter

import "github.com/ringrun/ringrun/elastic"

// Catalogs implements elastic.Cataloged.
func (s *Items) Catalogs() ([]elastic.Catalog, error) { return elastic.CatalogsOf(s.model) }

// Catalogs implements elastic.Cataloged.
func (n *Nets) Catalogs() ([]elastic.Catalog, error) {
	all := make([]elastic.Catalog, len(n.all))
	for i, t := range n.all {
		own, err := elastic.CatalogsOf(t.state)
		if err != nil {
			return nil, err
		}
		if len(own) > 0 {
			all[i] = own[0]
		}
	}
	return all, nil
}
