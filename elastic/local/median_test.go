package local

import (
	"math"
	"slices"
	"testing"
)

func TestMedians(t *testing.T) {
	nan, inf := float32(math.NaN()), float32(math.Inf(1))
	for _, tt := range []struct{ rows, want []float32 }{
		{[]float32{1, 2}, []float32{1, 2}},
		{[]float32{1, 9, 3, 5, 2, -4}, []float32{2, 5}},
		{[]float32{8, 1, 100, 2}, []float32{5}},
		{[]float32{nan, -inf, 1, 1, 2, 2}, []float32{2, 1}},
	} {
		got := make([]float32, len(tt.want))
		if medians(got, tt.rows); !slices.Equal(got, tt.want) {
			t.Errorf("medians of %v are %v, want %v", tt.rows, got, tt.want)
		}
	}
}

// The peers of a site have one vote together, and a site without samples has none.
func TestSitesVote(t *testing.T) {
	c := newCrew(t, 6)
	sites, terms := []int{0, 1, 1, 1, 2, 3}, []float32{1, 30, 30, 40, 2, 0}
	c.each(func(i int) error {
		m, x := median{mine: sites[i]}, slices.Repeat(terms[i:i+1], 9)
		err := m.reduce(t.Context(), c.comms[i], x, []float64{1, 3, 1, 0})
		if want := slices.Repeat([]float32{2}, 9); err == nil && !slices.Equal(x, want) {
			t.Errorf("peer %d has %v, want %v", i, x, want)
		}
		return err
	})
}
