package secure

import (
	"cmp"
	"context"

	"github.com/ringrun/ringrun/allreduce"
)

// Sum replaces vectors by their sums over the peers of a communicator, which must be those of Agree. With nil Masks it
// sums them in the open. It is for the sums of a step: the elements of a long vector share one scale; see stepPrecision.
func (m *Masks) Sum(ctx context.Context, c *allreduce.Comm, vectors ...allreduce.Vector) error {
	return m.sum(ctx, c, vectors, stepPrecision)
}

// SumPrecisely is like Sum, but each element is as precise as in an open sum, however large the others are.
func (m *Masks) SumPrecisely(ctx context.Context, c *allreduce.Comm, vectors ...allreduce.Vector) error {
	return m.sum(ctx, c, vectors, fullPrecision)
}

func (m *Masks) sum(ctx context.Context, c *allreduce.Comm, vectors []allreduce.Vector, want precision) (err error) {
	c = c.With(nil)
	if m == nil {
		for _, x := range vectors {
			err = cmp.Or(err, c.AllReduce(ctx, x, allreduce.Sum))
		}
		return err
	}
	return m.sumInPasses(vectors, want, func(s *Sum) error { return s.run(ctx, c) })
}

// run carries the messages of a Sum.
func (s *Sum) run(ctx context.Context, c *allreduce.Comm) (err error) {
	for err == nil && !s.Done() {
		var works []*allreduce.Work
		for words, ok := s.Send(); ok; words, ok = s.Send() {
			via := c
			if !c.SharesMemory() {
				via = c.With(s.Codec())
			}
			works = append(works, via.Start(words, allreduce.Sum))
		}

		for _, w := range works { // all of them: until then the communicator uses their memory
			if err = cmp.Or(err, w.Wait(ctx)); err == nil {
				err = s.Receive()
			}
		}
	}
	return err
}
