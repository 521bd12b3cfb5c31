package sparse

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/internal/simd"
	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
)

// BenchmarkModes shows from which share of touched rows on a whole table is summed faster. The mode auto should be as
// fast as the better of the other two; the constants of package breakeven decide that.
func BenchmarkModes(b *testing.B) {
	const rows, width = 250_000, 16
	g := open(b, "aaaa")

	for _, share := range []float64{0.001, 0.01, 0.03, 0.1, 0.3} {
		gradients := make([][]float32, len(g))
		for rank := range g {
			gradients[rank] = draw[float32](rand.New(rand.NewPCG(uint64(rank), 1)), rank, rows*width, width, share)
		}

		for _, mode := range []Mode{Auto, Always, Never} {
			b.Run(fmt.Sprintf("touched=%v/mode=%s", share, mode), func(b *testing.B) {
				g.each(b, func(rank int) error { return sumRepeatedly(b, g[rank], mode, gradients[rank], width) })
			})
		}
	}
}

// sumRepeatedly makes b.N steps with the same gradient.
func sumRepeatedly(b *testing.B, c *allreduce.Comm, mode Mode, gradient []float32, width int) error {
	buffer := make([]float32, len(gradient))
	x := allreduce.Of(buffer)
	s, v := &Summer{Mode: mode}, &Vector{Dense: x}
	v.Cut(0, x.Len(), 0, width)

	for step := range b.N {
		copy(buffer, gradient)
		if err := sum(b, s, c, uint64(step), v, x, 1); err != nil {
			return err
		}
	}
	return nil
}

func BenchmarkMerge(b *testing.B) {
	const rows, peers, touched = 1_000_000, 4, 10_000
	for _, width := range []int{1, 16, 128} {
		b.Run(fmt.Sprint("width=", width), func(b *testing.B) {
			set, terms, r := rowset.New(rows, width, 4), make([]term, peers), rand.New(rand.NewPCG(1, 2))
			for i := range terms {
				for _, row := range slices.Sorted(slices.Values(r.Perm(rows)[:touched])) {
					terms[i].numbers = append(terms[i].numbers, uint32(row))
				}
				terms[i].values = allreduce.Of(slices.Repeat([]float32{1}, touched*width)).Bytes()
			}
			table, m := &Table{Rows: &set}, new(merger[float32])
			spans := []allreduce.Span{{Hi: rows * width, Groups: [][]int{{1, 2, 3, 0}}}}
			for b.Loop() {
				if err := m.sum(&simd.Float32, table, slices.Clone(terms), spans, 0.25); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(b.Elapsed())/float64(b.N*peers*touched), "ns/row")
		})
	}
}
