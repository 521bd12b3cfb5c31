package data

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/ringrun/ringrun/elastic"
)

// A Batch is the data of one pass: a Shard, and its samples as numbers. [Set.Shards] and [Set.Batches]
// yield batches.
type Batch struct {
	elastic.Shard

	// X has a row of Set.Width numbers for each of the Samples, and zeros up to Shard.Rows
	// rows. Y likewise has rows of Set.Outputs numbers. Both are written over by the next
	// pass, in place for as long as Rows stays the same.
	X, Y []float32
}

const (
	aheadSamples = 1024     // samples to read ahead
	aheadBytes   = 64 << 20 // fewer, if they would take more memory than this
	aheadPasses  = 2        // but at least those of so many passes
)

// Shards is Group.Shards with the samples read: this peer's, pass by pass, most of them
// before they are asked for. Samples.Count need not be given. The order depends on Seed and
// on the data. Peers with different files notice it before the first step, also one that joins
// later, and a checkpoint is not taken up with other data: see [Digest].
//
// Where training has to wait for samples, ringrun top, the page of ringrun ui and Prometheus
// show how long: "data wait %", of the time of the last second or more.
func (s *Set) Shards(ctx context.Context, g *elastic.Group, samples elastic.Samples) iter.Seq2[Batch, error] {
	return func(yield func(Batch, error) bool) {
		if samples.Count == 0 {
			samples.Count = s.Len()
		}
		if samples.Count != s.Len() {
			yield(Batch{}, fmt.Errorf("data: Samples.Count is %d, and %s has %d samples: leave it 0", samples.Count, s.name, s.Len()))
			return
		}
		print, digest, err := s.describe()
		if err != nil {
			yield(Batch{}, err)
			return
		}
		digest.Compare(g)
		samples.Seed ^= print
		f := s.batchReader(ctx, func(n int) []int { return elastic.Upcoming(g, n) })
		defer f.end()
		f.waited = func(began time.Time) { elastic.WaitedForData(g, began) }
		f.observe = func(percent float64) { g.Observe("data wait %", percent) }
		for shard, err := range g.Shards(ctx, samples) {
			if err == nil {
				err = f.fill(ctx, shard)
			}
			if err != nil {
				yield(Batch{}, err)
				return
			}
			if !yield(f.batch, nil) {
				return
			}
		}
	}
}

// Batches gives all samples in the order of the data, so many at a time, on this peer alone:
// to test what was learned. Rows of the last batch may be empty.
func (s *Set) Batches(ctx context.Context, rows int) iter.Seq2[Batch, error] {
	return func(yield func(Batch, error) bool) {
		if rows < 1 {
			yield(Batch{}, fmt.Errorf("data: batches of %d samples", rows))
			return
		}
		begun := 0
		f := s.batchReader(ctx, func(n int) []int { return count(begun, min(begun+n, s.Len())) })
		defer f.end()
		for begun < s.Len() {
			shard := elastic.Shard{Samples: count(begun, min(begun+rows, s.Len())), Rows: rows}
			begun += len(shard.Samples)
			shard.Last = begun == s.Len()
			err := f.fill(ctx, shard)
			if !yield(f.batch, err) || err != nil {
				return
			}
		}
	}
}

func count(from, to int) []int {
	out := make([]int, to-from)
	for i := range out {
		out[i] = from + i
	}
	return out
}

// A batchReader fills batches from what was read ahead.
type batchReader struct {
	set      *Set
	ahead    *prefetcher
	upcoming func(n int) []int // the samples after the current pass
	planned  []int             // the samples that the prefetcher expects
	more     bool              // upcoming has more than these
	batch    Batch
	release  func() bool

	waited   func(began time.Time)
	observe  func(percent float64)
	waitTime time.Duration // spent waiting for samples, from since on
	since    time.Time
}

func (s *Set) batchReader(ctx context.Context, upcoming func(n int) []int) *batchReader {
	f := &batchReader{
		set: s, upcoming: upcoming, more: true, since: time.Now(),
		ahead:  newPrefetcher(s.Read, s.Width(), s.outputs, s.options.Readers),
		waited: func(time.Time) {}, observe: func(float64) {},
	}
	f.release = context.AfterFunc(ctx, f.ahead.stop)
	return f
}

func (f *batchReader) end() {
	f.release()
	f.ahead.close()
}

// fill reads the samples of a pass. It plans again when half of the plan is used up, or when the pass is
// not the one that was planned.
func (f *batchReader) fill(ctx context.Context, shard elastic.Shard) error {
	if ctx.Err() != nil { // even if all samples are there
		f.batch = Batch{}
		return context.Cause(ctx)
	}
	n, most := len(shard.Samples), f.set.window(shard.Rows)
	asPlanned := n <= len(f.planned) && slices.Equal(f.planned[:n], shard.Samples)
	if !asPlanned || f.more && len(f.planned)-n < most/2 {
		next := f.upcoming(most)
		f.more = len(next) >= most
		f.planned = append(slices.Clone(shard.Samples), next...)
		f.ahead.plan(f.planned)
	}
	f.planned = f.planned[n:]
	f.batch.Shard = shard
	f.batch.X, f.batch.Y = resized(f.batch.X, shard.Rows*f.set.Width(), n*f.set.Width()), resized(f.batch.Y, shard.Rows*f.set.outputs, n*f.set.outputs)
	err := f.take(ctx)
	if err != nil {
		f.batch = Batch{}
	}
	return err
}

// window returns how many samples are read ahead of passes with so many rows.
func (s *Set) window(rows int) int {
	fit := aheadBytes / (4 * (s.Width() + s.outputs))
	return max(min(aheadSamples, fit), aheadPasses*rows)
}

// resized returns n numbers, in the memory of b if it has that length, and zeros from an index on.
func resized(b []float32, n, from int) []float32 {
	if len(b) != n {
		b = make([]float32, n)
	}
	clear(b[from:])
	return b
}

// take copies the samples of the batch, and measures how long it had to wait for them.
func (f *batchReader) take(ctx context.Context) error {
	var began time.Time
	err := f.ahead.take(ctx, f.batch.Samples, f.batch.X, f.batch.Y, func() {
		if began.IsZero() {
			began = time.Now()
		}
	})
	now := time.Now()
	if !began.IsZero() {
		f.waitTime += now.Sub(began)
		f.waited(began)
	}
	if all := now.Sub(f.since); all >= time.Second {
		f.observe(100 * f.waitTime.Seconds() / all.Seconds())
		f.waitTime, f.since = 0, now
	}
	return err
}
