package sparse

import (
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/sparse/breakeven"
)

// faster reports whether a vector with these counts, by table and rank, is summed faster by rows. last is true
// if no computation follows it. All peers get the same answer.
func faster(c *allreduce.Comm, v *Vector, counts [][]int32, last bool) bool {
	x := v.Dense
	how := c.Choice(x)
	sum := breakeven.Sum{
		Peers:        c.Size(),
		Bytes:        float64(len(x.Bytes())),
		Overlaps:     !last,
		SharedMemory: how == allreduce.Shared,
	}

	parts := make([]float64, c.Size())
	for i := range v.Tables {
		for rank, count := range counts[i] {
			bytes, _ := v.Tables[i].bytesOf(count)
			parts[rank] += float64(bytes)
			sum.Rows += float64(count)
			sum.RowBytes += float64(bytes)
		}
	}
	sum.LeastBytes = slices.Min(parts)
	if sum.SharedMemory {
		return sum.ByRows()
	}

	switch codec := c.Codec(); {
	case codec.Lossy():
		sum.LossyBytes = float64(codec.Bound(x.Type(), x.Len()))
		return sum.ByRows()
	case codec.ID() != allreduce.Raw.ID() || c.Packs(len(x.Bytes())):
		sum.Packed = true
		sum.Untouched = untouched(parts, sum.Bytes)
	}
	sum.Links = measuredLinks(c, how)
	return sum.ByRows()
}

// untouched estimates the fraction of a vector that none of the parts covers, if they are independent.
func untouched(parts []float64, size float64) float64 {
	fraction := 1.0
	for _, part := range parts {
		fraction = float64(fraction * max(0, 1-part/size))
	}
	return fraction
}

// measuredLinks returns what Tune has measured, for a vector that travels by the algorithm how, or nil.
func measuredLinks(c *allreduce.Comm, how allreduce.Algorithm) *breakeven.Links {
	costs := c.Costs()
	if costs == nil {
		return nil
	}

	counts := allreduce.Of(make([]int32, c.Size()))
	step, bandwidth := costs.Link()
	return &breakeven.Links{
		AllReduce: func(bytes int) float64 { return float64(costs.Time(how, c.Size(), bytes)) },
		Counting:  float64(costs.Time(c.Choice(counts), c.Size(), len(counts.Bytes()))),
		Step:      float64(step),
		Bandwidth: bandwidth,
	}
}
