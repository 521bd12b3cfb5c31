package allreduce

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// ErrOnlySums reports a collective other than a sum or a mean on a Comm from Delegate.
var ErrOnlySums = errors.New("allreduce: this communicator only sums, since anything else would reveal the vector of one peer")

// A SumFunc replaces each of some vectors by its sum over all peers.
type SumFunc func(ctx context.Context, vectors []Vector) error

// Delegate returns a Comm for the same peers that sends nothing itself. It hands its sums and means to a function, such
// as one that masks the vectors, and refuses all other collectives with ErrOnlySums. Its calls block until that function
// returns, also those that otherwise only start a collective, and must not be concurrent.
func (c *Comm) Delegate(sum SumFunc) *Comm {
	// An engine without lanes, which has already failed, cannot send by any path.
	e := &engine{ring: c.ring, rank: c.rank, size: c.size, peers: c.peers, ended: c.ended, err: ErrOnlySums}
	e.delegate = &delegate{plain: c, sum: sum}
	e.selector = newSelector(e, 0)
	e.messages = newMessages(e)

	d := &Comm{engine: e, codec: Raw}
	d.groups = &groups{comm: d, root: d, grouping: make(chan struct{}, 1)}
	return d
}

// Plain returns the Comm that Delegate was called on, for values that all peers may see. On any other Comm it returns c.
func (c *Comm) Plain() *Comm {
	if c.delegate == nil {
		return c
	}
	return c.delegate.plain
}

// Delegates reports whether the Comm is from Delegate.
func (c *Comm) Delegates() bool { return c.delegate != nil }

type delegate struct {
	plain *Comm
	sum   SumFunc
}

// run ends a work, in place of engine.begin.
func (d *delegate) run(ctx context.Context, of collective) {
	w, isAllReduce := of.(*allReduce)
	if !isAllReduce || !slices.Contains([]Op{Sum, Mean}, Op(w.reduction.Op)) {
		name, _ := of.names()
		of.work().end(fmt.Errorf("%w (%s)", ErrOnlySums, name))
		return
	}

	if err := d.sumAll(ctx, []*allReduce{w}); err != nil {
		w.end(err)
		return
	}
	w.complete()
}

// sumEach is Comm.SumEach in one call of the function.
func (d *delegate) sumEach(ctx context.Context, c *Comm, sums []Into) (err error) {
	works := make([]*allReduce, len(sums))
	for i, s := range sums {
		if works[i], err = newInto(c, s, Sum); err != nil {
			return err
		}
	}
	return d.sumAll(ctx, works)
}

func (d *delegate) sumAll(ctx context.Context, works []*allReduce) error {
	vectors := make([]Vector, len(works))
	for i, w := range works {
		w.reduction.Enter(w.x.Bytes())
		vectors[i] = w.x
	}

	if err := d.sum(ctx, vectors); err != nil {
		return err
	}
	for _, w := range works {
		w.reduction.Leave(w.x.Bytes())
	}
	return nil
}
