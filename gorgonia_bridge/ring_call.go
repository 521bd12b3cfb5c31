package bridge

import (
	"fmt"
	"os"
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
)

// A call is one call of Ring.Batches with peers.
//
//	probe ─▶ open ─▶ has a state arrived? ─ no ─▶ are batches left? ─ no ─▶ close
//	                   ▲        │ yes               ▲       │ yes
//	                   │   is it of this call? ─ install    step
//	                   │        │ no: skip the call         │
//	                   └────────────────────────────────────┘
//
// A state that comes from a checkpoint or from another peer is only held at first. The program runs on, and shows its
// weights and solvers in the probes of the calls that it skips. In the state's own call all of them are known, and the
// state is installed. Joining, resuming, repairing a peer and undoing a step all work in this way.
type call struct {
	ring    *Ring
	site    string
	batches int
	yield   func(int) bool

	loop   *loop
	inputs inputHashes

	// onStep handles the calls of Step in the body that is running, and steps counts them.
	onStep func(turn int, s *ringSolver, nodes gorgonia.Nodes) error
	steps  int
	// isBeforeStep is set while the body runs, until its first Step.
	isBeforeStep bool
	// step is the step in progress, or nil.
	step *step

	// hasLeft is set when the body has left the loop, so that it cannot run again.
	hasLeft bool
	// misfit is an error that this peer reports to all others in the next step.
	misfit error
}

// admission is the progress of this peer into the group.
type admission struct {
	// samples describes the batches of the first call, for the audit and for checkpoints.
	samples elastic.Samples
	// admitIn is the call in which a newcomer enters the group. It is 0 on an initial peer.
	admitIn   int
	questions int

	hasEntered bool
	hasStepped bool
}

// maxQuestions limits how often a newcomer asks how far the run has come meanwhile: it may be slower than the run.
const maxQuestions = 3

// maxExtraCalls limits the calls that a program skips beyond the number that the run has made. There are some if the
// run has stopped an earlier training early.
const maxExtraCalls = 100_000

var errNeverCurrent = refuse("this program has not reached the call of Batches that the run or its checkpoint is in: " +
	"start it with at least as many epochs, and let it stop early only if Ring.Current is true; -checkpoint-anew starts from scratch")

func (c *call) run() error {
	r := c.ring
	if err := r.connect(); err != nil {
		return err
	}

	r.calls++
	r.call = c
	defer func() {
		r.call = nil
		r.reseed(betweenCalls)
	}()

	variables, err := r.state.variables.encode()
	if err != nil {
		return err
	}
	if err := c.discover(); err != nil || c.loop == nil {
		return err
	}
	if err := c.open(variables); err != nil || !r.admission.hasEntered {
		return err
	}

	for {
		rank, shares, err := r.guide.Begin(r.ctx)
		if err != nil {
			return err
		}
		if err := c.catchUp(); err != nil || r.isBehind {
			return err
		}
		if r.state.Next == c.batches {
			return c.close()
		}

		if err := c.takeStep(rank, len(shares)); err != nil {
			return err
		}
	}
}

// open moves the state to the start of this call, and compares it with the other peers' states.
func (c *call) open(variables map[string][]byte) error {
	r := c.ring
	if r.state.pending != nil {
		return nil
	}

	r.state.begin(c, variables)
	if r.admission.hasEntered {
		r.state.solvers.retireOld()
		return r.guide.BeginCall(r.ctx)
	}
	return c.enter()
}

// enter joins the group. A newcomer stays outside while it skips the calls of the first loop, so that no peer waits for
// it. It needs the state before a second loop, whose inputs the program may compute with the weights of the first.
func (c *call) enter() error {
	r := c.ring
	a := &r.admission
	if a.questions == 0 {
		a.samples = elastic.Samples{Count: c.batches, Batch: 1, Shard: 1}
		r.group.SetDigest(adapter.Encode(digest{Digest: adapter.Digest{Params: c.loop.turns[0].adapter.Digest().Params}}), compareDigests)
	}
	if r.calls >= a.admitIn && a.questions < maxQuestions {
		a.admitIn = max(a.admitIn, elastic.CurrentCall(r.ctx, r.group))
		a.questions++
	}
	if r.calls < a.admitIn {
		r.isBehind = true
		return c.leaveIfDrained()
	}

	a.hasEntered = true
	return r.guide.Enter(r.ctx, a.samples)
}

// leaveIfDrained lets a peer leave that is not about to take a step.
func (c *call) leaveIfDrained() error {
	select {
	case <-c.ring.guide.Draining():
		c.ring.guide.Withdraw()
		return elastic.ErrDrained
	default:
		return nil
	}
}

// catchUp installs the state that has arrived, if there is one and it belongs to this call.
func (c *call) catchUp() error {
	r := c.ring
	saved := r.state.pending
	r.isBehind = saved != nil && (saved.Loop != c.loop.signature || saved.Ordinal != c.loop.calls)
	if saved == nil {
		return nil
	}

	// The weights are loaded in every skipped call, for code that computes with them between the calls.
	replaced, err := r.state.tensors.load(saved)
	if err != nil {
		return err
	}
	if replaced != "" {
		r.warnOnce("%s is not trained, and has other values on another peer or in the checkpoint, which this peer takes over. "+
			"That is right for a frozen weight. If it is an input or a setting, check why it differs", replaced)
	}
	if r.isBehind {
		if r.calls > saved.Call+maxExtraCalls {
			return errNeverCurrent
		}
		return c.leaveIfDrained()
	}

	r.calls = saved.Call
	if err := c.checkShape(saved); err != nil {
		return err
	}
	if err := c.checkInputs(saved); err != nil {
		return err
	}

	// An initial peer may have been started with other options than the run of the checkpoint.
	isStarting := r.admission.admitIn == 0 && !r.admission.hasStepped
	return r.state.install(isStarting)
}

// checkShape checks that this call has the same steps as the call of the saved state.
func (c *call) checkShape(saved *savedState) error {
	perStep := c.ring.perStep
	switch {
	case saved.Batches != c.batches:
		return refuse("call %d of Batches (%s) has %d batches here, but %d %s", saved.Call, c.site, c.batches, saved.Batches, elsewhere)
	case perStep != nil && *perStep != saved.PerStep:
		return refuse("PerStep is %d here, but %d %s", *perStep, saved.PerStep, elsewhere)
	case saved.Layout != c.loop.layout():
		return refuse("the solvers have %s here, but %s %s", c.loop.layout(), saved.Layout, elsewhere)
	}
	return nil
}

// checkInputs compares the inputs of the probe with those in the saved state.
func (c *call) checkInputs(saved *savedState) error {
	r := c.ring
	if r.randomInputs || c.misfit != nil || c.inputs.difference(saved.Inputs) == "" {
		return nil
	}

	if err := c.probeInputsAgain(saved.Next > 0); err != nil {
		return err
	}
	input := c.inputs.difference(saved.Inputs)
	if input == "" {
		return nil
	}

	c.misfit = refuse("%s is not the same as on another peer or in the checkpoint, for the first batch in call %d of Batches (%s). %s",
		input, saved.Call, c.site, inputsAdvice)
	if r.admission.admitIn > 0 { // a newcomer must not end the run
		return c.misfit
	}
	return nil
}

// takeStep makes one attempt at the next step.
func (c *call) takeStep(rank, peers int) error {
	r := c.ring
	if r.perStep == nil && r.group.Steps() == 0 { // other launchers may have added initial peers
		r.state.PerStep = max(r.state.PerStep, peers)
	}
	if rank >= r.state.PerStep {
		r.warnOnce("this peer has no batches until another one leaves, since a step has only %d; see PerStep", r.state.PerStep)
	}

	c.step = newStep(c, rank, peers)
	committed, err := c.step.run()
	c.step = nil
	if err != nil || !committed {
		return err
	}

	if k := r.state.PerStep; !r.admission.hasStepped && r.admission.admitIn == 0 && rank == 0 && k > 1 {
		fmt.Fprintf(os.Stderr, "bridge: each step averages %d batches, like a batch that is %[1]d times as large\n", k)
	}
	r.admission.hasStepped = true
	if r.state.Next == c.batches {
		return r.guide.EndEpoch(r.ctx)
	}
	return nil
}

func (c *call) close() error {
	if c.misfit != nil {
		return c.misfit
	}
	c.ring.guide.EndCall()
	return c.ring.state.variables.checkUnchanged()
}

// runBody runs the body of the loop for one batch. Afterwards c.steps is the number of its calls of Step.
func (c *call) runBody(batch int, onStep func(int, *ringSolver, gorgonia.Nodes) error) error {
	c.onStep = onStep
	c.steps = 0
	c.ring.reseed(batch)

	c.isBeforeStep = true
	c.hasLeft = !c.yield(batch)
	c.isBeforeStep = false

	if c.loop != nil {
		for _, t := range c.loop.turns {
			t.replaceReleased()
		}
	}
	return c.ring.err
}

// checkSteps checks that a body has made all of the loop's calls of Step, or has skipped its batch.
func (c *call) checkSteps(batch int) error {
	switch {
	case c.hasLeft || c.steps == len(c.loop.turns):
		return nil
	case c.steps > 0:
		return c.otherSteps(batch)
	case slices.ContainsFunc(c.loop.turns, (*turn).hasGradient):
		return refuse("batch %d has computed gradients, but has not called Step (%s): call Step for every batch; to add up the gradients of several batches, use PerStep", batch, c.site)
	}
	return nil
}

func (c *call) otherSteps(batch int) error {
	return refuse("batch %d does not call Step with the same solvers and weights as the first batch (%s). A step averages several batches, so all must do the same: "+
		"create solvers and weights outside of the loop, and switch between them only between calls of Batches", batch, c.site)
}
