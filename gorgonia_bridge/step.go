package bridge

import (
	"errors"
	"time"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic/local"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	ours "github.com/ringrun/ringrun/gorgonia_bridge/solver"
)

// The training step of a Bridge. The wrapped solver's Step ends a pass: it checks that the machine has
// run, and calls Adapter.Pass, which after the last pass of a step all-reduces and runs the inner solver.

// Solver wraps a Gorgonia solver. On the last pass of a step, Step averages the gradients of all
// peers and then calls the inner Step; on earlier passes it only accumulates them. Step must be
// given exactly the attached parameters, in their order.
//
// Package solver computes the steps of Gorgonia's Vanilla, Momentum, RMSProp, Adam and AdaGrad
// solvers in their place, with the same results; see solver.StepperOf.
//
// Joining peers get the state of the inner solver. So it must be one of Gorgonia's own, or an
// elastic.State as those of package solver are; any other makes Step fail. If it is a fmt.Stringer,
// peers can train together only if their strings are equal. To resume from a checkpoint only the
// part before the first parenthesis must be equal: the rest are options, which may change.
//
// After Join, Solver waits for the first peers, and all get the parameters of one of them; if that
// fails, Step returns the error.
func (b *Bridge) Solver(s gorgonia.Solver) gorgonia.Solver {
	if b.inner.solver != nil {
		return &solver{b: b, err: errors.New("bridge: a second solver on the same parameters: " + perNet)}
	}
	b.inner = newInner(s)
	b.publishDigest()
	err := b.inner.err
	if err == nil && b.waitForPeers != nil {
		err = b.waitForPeers()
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
// Gorgonia's Solver takes no context; the context given to elastic.Run cancels Step.
func (s *solver) Step(model []gorgonia.ValueGrad) error {
	if s.err != nil {
		return s.err
	}
	b := s.b
	if err := b.model.check(model); err != nil {
		return err
	}
	_, fast := b.inner.stepper.(ours.Stepper)
	byRows := fast && b.inner.zeroes // not a type of the program's that embeds one of ours
	b.gradients.onlySolver = byRows && b.adjust == nil
	b.gradients.stepping = model
	defer func() { b.gradients.onlySolver, b.gradients.stepping = false, nil }()
	return b.pass(b.inner.zeroes, func() error {
		if b.adjust != nil {
			err := b.adjust()
			if b.searchRows(); err != nil {
				return err
			}
		}
		if !fast {
			return b.inner.stepper.Step(model)
		}
		if byRows {
			model = b.withRows(model)
		}
		return b.adapter.NearPass(func() error { return b.inner.stepper.Step(model) })
	})
}

// Adjust registers a function that runs in every step, after the gradients have been averaged
// over all peers and before the solver uses them. It is the place for work that a loop would do
// between RunAll and Step: clipping, scaling, logging norms. It must do the same on all peers.
func (b *Bridge) Adjust(change func() error) { b.adjust = change }

// Step is for loops that update their parameters themselves: it is like a wrapped solver's
// Step, with update as the inner solver. When update is called, the gradient of every
// parameter is the mean over all peers; afterwards it is zero. Joining peers do not get
// the state that update keeps between steps.
func (b *Bridge) Step(update func() error) error { return b.pass(false, update) }

// pass ends a pass. After the last one of a step it calls update with the mean gradients. zeroes
// is true if update zeroes them.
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
		if !zeroes {
			defer b.searchRows()
		}
		return update()
	})
}

// check returns an error if the gradients of the last pass cannot be used.
func (b *Bridge) check() error {
	if err := b.hook.check(); err != nil {
		return err
	}
	return b.gradients.check()
}

// NoSync runs a pass whose gradients accumulate with those of the following passes
// until Step; nothing is sent. Under Shards it is not needed.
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

// Local is like Solver, with local steps: each peer takes the given number of steps with its own
// gradients and solver state, and then all average their weights; see package local. ringrun -local
// and elastic.Samples override every, and enable local steps for Solver, too.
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

// Forget discards the gradients accumulated since the last Step. It is for loops
// that continue after an error of RunAll; the machine must be Reset, too.
func (b *Bridge) Forget() {
	b.hook.Lock()
	defer b.hook.Unlock()
	b.adapter.Forget()
	b.norms.endPass()
}

// Passes returns how many full passes, over all peers, went into the steps that
// this peer has committed. Multiplied by the rows of a pass, it is the number of samples.
func (b *Bridge) Passes() float64 { return b.adapter.Passes() }

// Stats reports how well this peer has overlapped communication with computation since it started.
type Stats adapter.Stats

// Hidden returns the communication time that overlapped with passes.
func (s Stats) Hidden() time.Duration { return adapter.Stats(s).Hidden() }

// String formats the statistics on one line.
func (s Stats) String() string { return adapter.Stats(s).String() }

// Stats returns the communication statistics so far.
func (b *Bridge) Stats() Stats {
	s := Stats(b.adapter.Stats())
	s.Hint = b.hook.hint()
	return s
}
