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
