package data

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/ringrun/ringrun/elastic"
)

// A Batch is the data of one pass (one forward and backward pass on this peer): a Shard, which lists the
// numbers of the samples, and their values. [Set.Shards] and [Set.Batches] yield batches.
type Batch struct {
	// Shard lists the indices of the samples in this pass.
	elastic.Shard

	// X has a row of Set.Width numbers for each of the Samples, padded with zeros to Shard.Rows
	// rows. Y likewise has rows of Set.Outputs numbers. The next pass overwrites both, and reuses
	// their memory as long as Rows stays the same.
	X, Y []float32
}

const (
	aheadSamples = 1024     // samples to read ahead
	aheadBytes   = 64 << 20 // fewer, if they would take more memory than this
	aheadPasses  = 2        // but at least the samples of this many passes
)

// Shards is like Group.Shards, but also loads the samples: it yields this peer's batches, pass by pass,
// and prefetches the next ones. Samples.Count may be 0. The order depends on Seed and on the data.
// Peers with different files fail before their first step, even if they join later, and a checkpoint
// of other data is rejected: see [Digest]. With Samples.Set the files of different sets may differ, but must have the
// same columns, classes and scale; see [Options.Like].
//
// ringrun top, ringrun ui and Prometheus show how long training waits for samples as "data wait %",
// measured over the last second or more.
func (s *Set) Shards(ctx context.Context, g *elastic.Group, samples elastic.Samples) iter.Seq2[Batch, error] {
	return func(yield func(Batch, error) bool) {
		if samples.Count == 0 {
			samples.Count = s.Len()
		}
		if samples.Count != s.Len() {
			yield(Batch{}, fmt.Errorf("data: Samples.Count is %d, but %s has %d samples: leave it 0 to use all samples", samples.Count, s.name, s.Len()))
			return
		}
		print, digest, err := s.describe()
		if samples.Set != "" {
			print = 0 // the seed is common to all sets
			err = cmp.Or(err, s.checkOwnData())
		}
		if err != nil {
			yield(Batch{}, err)
			return
		}
		digest.Compare(g)
		s.notePreprocessing(elastic.ModelNotesOf(g), samples)
		samples.Seed ^= print
		f := s.batchReader(ctx, g.Upcoming)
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

// Batches yields all samples in their original order, rows at a time, on this peer alone, for
// evaluation. The last batch may be padded with zeros.
func (s *Set) Batches(ctx context.Context, rows int) iter.Seq2[Batch, error] {
	return func(yield func(Batch, error) bool) {
		if rows < 1 {
			yield(Batch{}, fmt.Errorf("data: cannot make batches of %d samples", rows))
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

// A batchReader fills batches from a prefetcher, and tells the prefetcher which samples come next.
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
	waitTime time.Duration // spent waiting for samples since the time below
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

// fill loads the samples of a pass into f.batch. It renews the prefetch plan when half of it is used up,
// or when the pass is not the one that was planned.
func (f *batchReader) fill(ctx context.Context, shard elastic.Shard) error {
	if ctx.Err() != nil { // even if all samples are prefetched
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

// window returns the number of samples to prefetch for passes of the given number of rows.
func (s *Set) window(rows int) int {
	fit := aheadBytes / (4 * (s.Width() + s.outputs))
	return max(min(aheadSamples, fit), aheadPasses*rows)
}

// resized returns a slice of length n, b itself if it has that length, zeroed from index from on.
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
