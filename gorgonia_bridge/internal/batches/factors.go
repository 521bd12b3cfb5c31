package batches

import (
	"bytes"
	"runtime"
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/netpoll"
)

// The peers gather the factors of a gradient if these are smaller, and each multiplies them itself; see package divide. No peer then
// sees another's result, so they must be certain to compute the same bits. Otherwise they sum all gradients.

// sideLinks has what the peers of one ring use beside the communicator of the gradients. They send those at other moments of their
// passes than anything else, so each kind of collective needs a sequence of its own.
type sideLinks struct {
	// outer is the communicator of the ring.
	outer *allreduce.Comm
	// costs is zero if all gradients are summed.
	costs divide.LinkCosts

	// inner is for the collectives in the middle of a pass, and factors for StartGather. They are opened on first use.
	inner, factors *allreduce.Comm
}

// agree is called by all peers before a pass that is not repeated.
func (l *sideLinks) agree(r *Ring, outer *allreduce.Comm) error {
	if outer == l.outer {
		return nil
	}

	*l = sideLinks{}
	own := r.arithmetic()
	all, err := ringOf{ring: r, comm: outer}.Gather(own)
	if err != nil {
		return err
	}

	isOther := func(theirs []byte) bool { return !bytes.Equal(theirs, own) }
	switch {
	case own == nil || slices.ContainsFunc(all, isOther):
	case outer.SharesMemory():
		l.costs = divide.WithinHost
	default:
		l.costs = divide.BetweenHosts
	}
	l.outer = outer
	return nil
}

// arithmetic describes how this peer rounds. It is nil if the peer needs the sums of all gradients.
func (r *Ring) arithmetic() []byte {
	_, hasOwnProducts := gorgonia.WhichBLAS().(blas.Implementation) // another library may choose its order by the processor
	if !hasOwnProducts || r.RandomInputs || r.lockstep.NeedsSums() {
		return nil
	}
	return []byte(kernels.Rounding())
}

// ringFor returns the ring for the Compute of a part. All peers call it.
func (l *sideLinks) ringFor(r *Ring, plan *divide.Plan, part *divide.Part) (peers ringOf, err error) {
	if plan.Waits && l.inner == nil {
		if l.inner, err = r.lockstep.Duplicate(r.ctx); err != nil {
			return ringOf{}, err
		}
	}
	if part.HasFactors() && l.factors == nil {
		if l.factors, err = r.lockstep.Duplicate(r.ctx); err != nil {
			return ringOf{}, err
		}
	}
	return ringOf{ring: r, comm: l.inner, factors: l.factors}, nil
}

func (c ringOf) StartGather(all []byte, sizes []int) (wait func() error) {
	if c.factors.AtOnce() { // an early start would only take the processor from the pass
		return func() error {
			defer c.ring.guide.Waiting()()
			return c.factors.AllGather(c.ring.ctx, allreduce.Of(all), sizes)
		}
	}

	work := c.factors.StartAllGather(allreduce.Of(all), sizes)

	// With one processor, nothing is sent until the pass lets go of that.
	netpoll.Start()
	runtime.Gosched()

	return func() error {
		defer c.ring.guide.Waiting()()
		return work.Wait(c.ring.ctx)
	}
}

// BeginCommonPass keeps that time out of the peer's speed. Otherwise a slower peer would lose rows until it had none.
func (c ringOf) BeginCommonPass() (done func()) { return c.ring.lockstep.Applying() }
