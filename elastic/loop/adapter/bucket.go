package adapter

import (
	"context"
	"fmt"
	"time"

	"github.com/ringrun/ringrun/allreduce"
)

// A bucket is a run of gradients that are adjacent in an arena (the buffer for all gradients) and
// are all-reduced as one vector, as in PyTorch's DistributedDataParallel. This file decides which
// gradients share a bucket, by fixed or measured sizes; the reducer sends the buckets.
type bucket struct {
	name  string // for messages
	size  int    // bytes of an element
	parts []slot
}

// span returns the bucket's byte offset and its number of elements, including padding between slots.
func (b bucket) span() (off, n int) {
	first, last := b.parts[0], b.parts[len(b.parts)-1]
	return first.off, (last.off - first.off + last.bytes()) / b.size
}

// A plan is the size of the first bucket, and that of the others.
type plan struct{ first, others int } // bytes

// cut divides slots into buckets, in their order. A bucket ends when it has the size of the plan,
// or where the type of the elements changes.
func (p plan) cut(all []slot) []bucket {
	var buckets []bucket
	want, have := p.first, 0
	for i, s := range all {
		if i == 0 || have >= want || all[i-1].size != s.size {
			if i > 0 {
				want = p.others
			}
			buckets, have = append(buckets, bucket{size: s.size}), 0
		}
		last := &buckets[len(buckets)-1]
		last.parts = append(last.parts, s)
		have += s.bytes()
	}
	return buckets
}

// nameBuckets names each bucket after its first and last parameter.
func nameBuckets(buckets []bucket, params []Param) {
	for i, b := range buckets {
		first, last := params[b.parts[0].param].Name, params[b.parts[len(b.parts)-1].param].Name
		buckets[i].name = fmt.Sprintf("bucket %d (gradient of %s)", i, first)
		if len(b.parts) > 1 {
			buckets[i].name = fmt.Sprintf("bucket %d (gradients of %s…%s)", i, first, last)
		}
	}
}

// Buckets sets the sizes of buckets, in bytes. The sizes determine the order of floating-point additions,
// so by default they do not depend on link speed, although on fast links half the size would do as well.
type Buckets struct {
	First, Others int  // default: 64 KiB and 256 KiB
	Measured      bool // choose sizes by link speed in every view; runs are then not bit-reproducible
}

func (b Buckets) plan() plan {
	if b.First == 0 && b.Others == 0 {
		return plan{first: firstBucket, others: otherBuckets}
	}
	return plan{first: b.First, others: b.Others}
}

// A planner chooses how large buckets are.
type planner struct {
	Buckets
	now      plan            // the one in use
	next     plan            // from the next step on, if not zero
	measured *allreduce.Comm // the communicator of the last call of measure
}

const (
	firstBucket  = 64 << 10 // unless sizes are given or measured
	otherBuckets = 256 << 10

	probes     = 3
	probeBytes = 256 << 10

	minBucket  = 4 << 10
	maxBucket  = 8 << 20
	firstShare = 8 // the first bucket is 1/firstShare of the size of the others
)

// measure chooses the next plan by timing all-reduces, once per communicator, with the same result on
// all peers. An all-reduce has a fixed cost and a cost per byte; a bucket should be large enough that
// the fixed cost is a tenth of the total. Larger buckets would only start later. bytes is the size
// of all gradients.
func (p *planner) measure(ctx context.Context, c *allreduce.Comm, bytes int) error {
	if p.measured == c {
		return nil
	}
	if p.measured = c; !p.Measured || bytes == 0 {
		return nil
	}
	probe := make([]float32, min(probeBytes, bytes)/4)
	times := make([]float64, 2) // of the shortest vector and of probe, in seconds
	for i, n := range []int{1, len(probe)} {
		for k := range probes + 1 {
			began := time.Now()
			if err := c.AllReduce(ctx, allreduce.Of(probe[:n]), allreduce.Sum); err != nil {
				return err
			}
			took := time.Since(began).Seconds()
			if k == 1 || k > 1 && took < times[i] { // skip the first run, which includes waiting for the other peers
				times[i] = took
			}
		}
	}
	if err := c.AllReduce(ctx, allreduce.Of(times), allreduce.Sum); err != nil {
		return err
	}
	p.next = planFor(times[0], times[1], len(probe)*4)
	return nil
}

// planFor returns the plan for links on which the smallest all-reduce takes short seconds, and one
// of the given number of bytes takes long seconds.
func planFor(short, long float64, bytes int) plan {
	others := float64(maxBucket)
	if long > short {
		others = 9 * short / (long - short) * float64(bytes)
	}
	size := int(min(max(others, minBucket), maxBucket))
	return plan{first: size / firstShare, others: size}
}
