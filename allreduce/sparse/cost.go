package sparse

import (
	"slices"

	"github.com/ringrun/ringrun/allreduce"
)

// Nanoseconds of one peer's processor, for the sum and for what a training step does with its result: hashing,
// copying, updating, zeroing. They are fitted to the times of ringbench rows.
const (
	perDenseByte = 0.55 // of the vector
	perRow       = 16   // that any peer sends
	perRowByte   = 0.85 // likewise
	ownRows      = 2    // a peer's own rows cost so many times as much again
	perGather    = 30e3
)

// Nanoseconds for a byte: on links that are not measured, those of 1 Gbit/s; and in a lossless codec.
const perLinkByte, perPackedByte = 8.5, 2

// faster reports whether a vector with these counts, by table and rank, is summed faster by rows. last is true
// if no computation follows it. Otherwise an all-reduce may be hidden behind the backward pass, so most rows must
// be zero, too.
//
// All peers must get the same answer, so each product is rounded: some processors would fuse it with the sum.
func faster(c *allreduce.Comm, v *Vector, counts [][]int32, last bool) bool {
	parts, rows, total := make([]float64, c.Size()), 0.0, 0.0
	for i := range v.Tables {
		for rank, count := range counts[i] {
			bytes, _ := v.Tables[i].bytesOf(count)
			parts[rank], rows, total = parts[rank]+float64(bytes), rows+float64(count), total+float64(bytes)
		}
	}
	n, size := float64(c.Size()), float64(len(v.Dense.Bytes()))
	if !last && 2*total > size*n {
		return false
	}
	dense, sparse := onLinks(c, v.Dense, parts, total)
	work := float64(perRow*rows) + float64(perRowByte*total)
	return sparse+perGather+work+float64(ownRows*work/n) < dense+float64(perDenseByte*size)
}

// onLinks returns the nanoseconds for which links carry an all-reduce of x, and an all-gather of parts of so many
// bytes. With a lossy codec the way changes the result, which must not depend on measured times.
func onLinks(c *allreduce.Comm, x allreduce.Vector, parts []float64, total float64) (dense, sparse float64) {
	how, codec, costs := c.Choice(x), c.Codec(), c.Costs()
	if how == allreduce.Shared {
		return 0, 0
	}
	n, size, busiest := float64(c.Size()), float64(len(x.Bytes())), total-slices.Min(parts)
	switch {
	case codec.Lossy():
		size = float64(codec.Bound(x.Type(), x.Len()))
	case codec.ID() != allreduce.Raw.ID() || c.Packs(len(x.Bytes())): // rows that no peer has touched take no room
		zero := 1.0
		for _, part := range parts {
			zero *= max(0, 1-part/size)
		}
		dense, size = float64(perPackedByte*size), float64(size*float64(1-float64(zero)))
	}
	if codec.Lossy() || costs == nil {
		return dense + float64(2*(n-1)/n*size*perLinkByte), float64(busiest * perLinkByte)
	}
	counting := allreduce.Of(make([]int32, c.Size()))
	step, bandwidth := costs.Link()
	sparse = float64(costs.Time(c.Choice(counting), c.Size(), len(counting.Bytes()))) + float64((n-1)*float64(step))
	return dense + float64(costs.Time(how, c.Size(), int(size))), sparse + float64(busiest/bandwidth*1e9)
}
