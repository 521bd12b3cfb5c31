package secure

import (
	"cmp"
	"context"

	"github.com/ringrun/ringrun/allreduce"
)

// Sum replaces vectors by their sums over the peers of a communicator, which must be those of Agree. With nil Masks it
// sums them in the open.
func (m *Masks) Sum(ctx context.Context, c *allreduce.Comm, vectors ...allreduce.Vector) (err error) {
	c = c.With(nil)
	if m == nil {
		for _, x := range vectors {
			err = cmp.Or(err, c.AllReduce(ctx, x, allreduce.Sum))
		}
		return err
	}

	s, err := m.Begin(vectors)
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
