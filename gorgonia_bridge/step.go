package bridge

import (
	"errors"
	"time"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic/local"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	ours "github.com/ringrun/ringrun/gorgonia_bridge/solver"
)

// Solver wraps a solver of Gorgonia: Step on the last pass of a step averages
// the gradients of all peers and then calls the inner Step; on the passes before
// it only lets the gradients add up. Step must be given exactly the attached
// parameters, in their order.
//
// Gorgonia's Vanilla, Momentum, RMSProp, Adam and AdaGrad solvers are computed by
// package solver, in their place and to their results; see solver.StepperOf.
//
// Newcomers get the state of the inner solver. So it must be one of Gorgonia's own, or an
// elastic.State as those of package solver are; any other makes Step fail. If it is a fmt.Stringer,
// peers can train together only if their strings are equal. To go on from a checkpoint only the
// part before the first parenthesis must be equal: the rest are options, which may change.
//
// After Join, Solver waits for the first peers, and all get the parameters of one of them; if that
// fails, Step returns the error.
func (b *Bridge) Solver(s gorgonia.Solver) gorgonia.Solver {
	if b.inner.solver != nil {
		return &solver{b: b, err: errors.New("bridge: a second solver on the same parameters: " + perNet)}
	}
	b.inner = newInner(s)
	b.describe()
	err := b.inner.err
	if err == nil && b.together != nil {
		err = b.together()
	}
	return &solver{b: b, err: err}
}

type solver struct {
	b   *Bridge
	err error
}

// Step ends a pass of this peer. After the last pass of a step it averages the gradients and
// updates the parameters.
//
// Gorgonia's Solver has no context; the one given to elastic.Run ends it.
func (s *solver) Step(model []gorgonia.ValueGrad) error {
	if s.err != nil {
		return s.err
	}
	b := s.b
	if err := b.model.check(model); err != nil {
		return err
	}
	return b.pass(b.inner.zeroes, func() error {
		if b.adjust != nil {
			if err := b.adjust(); err != nil {
				return err
			}
		}
		if _, fast := b.inner.stepper.(ours.Stepper); !fast {
			return b.inner.stepper.Step(model)
		}
		return b.adapter.NearPass(func() error { return b.inner.stepper.Step(model) })
	})
}

// Adjust lets change see and change the gradients in every step, when that of each
// parameter is the mean over all peers and the solver has not used it yet. It is
// the place for what a loop does between RunAll and Step: limits, factors, norms to
// look at. It must do the same on all peers.
func (b *Bridge) Adjust(change func() error) { b.adjust = change }

// Step is for loops that update their parameters themselves: it is a wrapped
// solver's Step with update in place of the inner one's. When update is called,
// the gradient of every parameter is the mean over all peers; afterwards it is
// zero. What update keeps between steps newcomers do not get.
func (b *Bridge) Step(update func() error) error { return b.pass(false, update) }

// pass ends a pass. After the last one of a step it calls update with the mean gradients. zeroes
// says that update zeroes them.
func (b *Bridge) pass(zeroes bool, update func() error) error {
	if err := b.checkLocal(); err != nil {
		return err
	}
	if err := b.check(); err != nil {
		return err
	}
	defer func() {
		b.norms.endPass()
		if b.adapter.Between() {
			b.gradients.rebind()
		}
	}()
	return b.adapter.Pass(zeroes, func() error {
		b.hook.stepping = true
		defer func() { b.hook.stepping = false }()
		return update()
	})
}

// check reports why the gradients of the last pass cannot be used.
func (b *Bridge) check() error {
	if err := b.hook.check(); err != nil {
		return err
	}
	return b.gradients.check()
}

// NoSync runs a pass of which the gradients are added to those of the passes that
// follow until Step; nothing is sent. Under Shards it is not needed.
func (b *Bridge) NoSync(run func() error) error {
	if len(b.norms.ops) > 0 {
		return ErrPasses
	}
	return b.adapter.Sum(func() error {
		if err := run(); err != nil {
			return err
		}
		return b.check()
	})
}

// Local is Solver with local steps: each peer takes so many steps with its own gradients and solver
// state, and then all average what they have learned; see package local. ringrun -local and
// elastic.Samples override every, and switch local steps on for Solver, too.
func (b *Bridge) Local(s gorgonia.Solver, every int, opts ...local.Option) gorgonia.Solver {
	if err := b.adapter.SetLocal(every, opts...); err != nil {
		return &solver{b: b, err: err}
	}
	return b.Solver(s)
}

var errSyncedRounds = errors.New("bridge: SyncBatchNorm needs all peers in every pass, and with local steps each goes its own way: use gorgonia.BatchNorm and KeepNorms, or no local steps")

// checkLocal reports an error if there are both local steps and SyncBatchNorm.
func (b *Bridge) checkLocal() error {
	if g, ok := b.group.(interface{ Local() int }); ok && len(b.norms.ops) > 0 && g.Local() > 1 {
		return errSyncedRounds
	}
	return nil
}

// Forget drops the gradients of the passes since the last Step. It is for loops
// that go on after an error of RunAll; the machine must be Reset, too.
func (b *Bridge) Forget() {
	b.hook.Lock()
	defer b.hook.Unlock()
	b.adapter.Forget()
	b.norms.endPass()
}

// Passes returns how many full passes, over all peers, went into the steps that
// this peer has committed. Times the rows of a pass it is the number of samples.
func (b *Bridge) Passes() float64 { return b.adapter.Passes() }

// Stats says how well communication was hidden behind the computation, on this
// peer, since it began.
type Stats adapter.Stats

// Hidden returns for how long buckets were on their way during passes.
func (s Stats) Hidden() time.Duration { return adapter.Stats(s).Hidden() }

// String returns one line.
func (s Stats) String() string { return adapter.Stats(s).String() }

// Stats returns what has been counted so far.
func (b *Bridge) Stats() Stats {
	s := Stats(b.adapter.Stats())
	s.Hint = b.hook.hint()
	return s
}
