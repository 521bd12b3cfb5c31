package batches

import (
	"fmt"
	"slices"
	"time"

	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// train makes a pass of a machine with gradients in the body of the loop.
func (s *step) train(m *machine, seed uint64) error {
	r := s.call.ring
	if err := m.modes.check(m, true); err != nil {
		return err
	}
	if err := r.outside.check(m); err != nil {
		return err
	}

	s.countOwnTime()
	defer func() { s.ownSince = time.Now() }()

	r.recent.add(m)
	s.trainings++
	if r.isAlone || s.isReplay {
		return m.runWhole(seed)
	}

	r.state.variables.noteTrained(m.weights)
	inputs := m.hashInputs()
	if s.trainings == 1 {
		if err := s.noteInputs(m, inputs); err != nil {
			return err
		}
	}

	// One bad batch would spoil the running statistics for good.
	restore := preserveStatistics(m.norms)
	defer func() {
		if !areStatisticsFinite(m.norms) {
			restore()
		}
	}()

	p := &pass{step: s, machine: m, seed: seed, inputs: inputs}
	switch {
	case r.state.variables.hasNewWeights:
		return p.computeWhole()
	case s.call.round != nil:
		return s.call.round.train(p)
	}
	return p.computeWithPeers()
}

// A pass is one call of RunAll in a step.
type pass struct {
	step    *step
	machine *machine
	seed    uint64
	// inputs has a hash for each of machine.others.
	inputs []uint64

	// These belong to the attempt in progress.
	turn elastic.Turn
	part *divide.Part
}

func (p *pass) computeWhole() error {
	if err := p.machine.runWhole(p.seed); err != nil {
		return err
	}
	return p.step.guardAgainst(p.machine.notFinite())
}

// computeWithPeers divides the pass among the peers. If it loses one, it is divided again.
func (p *pass) computeWithPeers() error {
	s := p.step
	r := s.call.ring
	m := p.machine

	// A single peer saves the cost of a plan. Its ring cannot break, and no other can begin before the step ends.
	if s.turn.Comm != nil && s.turn.Comm.Size() == 1 {
		return p.computeWhole()
	}

	err := s.exchange(s.place(m.kind()), func(turn elastic.Turn) (err error) {
		if turn.Comm == nil {
			return p.computeWhole()
		}

		share := divide.Share{Weights: turn.Shares, Rank: turn.Rank, OwnNorms: r.UnsyncedNorms}
		if !turn.IsRepeated {
			if err := r.links.agree(r, turn.Comm); err != nil {
				return err
			}
			share.Links = r.links.costs
		}

		p.turn = turn
		if p.part, err = m.Part(share); err != nil {
			return passError{err}
		}
		defer p.part.Discard()
		if turn.IsRepeated {
			return p.repeat()
		}

		s.call.rows, s.call.ownRows = m.Plan().Rows, p.part.Rows()
		r.describe(m.Plan(), "the peers divide the %d rows of each batch")
		return r.sums.of(r, m, p.part).compute(p)
	})
	s.exchanges++
	return err
}

// repeat is an attempt after a broken ring. It sends nothing early, and uses neither a codec nor factors.
func (p *pass) repeat() error {
	r := p.step.call.ring
	peers := ringOf{ring: r, comm: p.turn.Comm}
	homes := p.machine.ownHomes()
	defer func() { p.machine.homes = nil }()
	if err := p.compute(peers, homes); err != nil {
		return err
	}

	numbers := slices.Clone(p.part.Numbers())
	sums := []allreduce.Vector{allreduce.Of(numbers)}
	for _, home := range homes {
		sums = append(sums, vectorOf(home))
	}
	for _, sum := range sums {
		if err := peers.sum(sum); err != nil {
			return err
		}
	}

	if err := p.part.Collect(peers); err != nil {
		return err
	}
	if err := p.part.Deliver(numbers, homes.Home); err != nil {
		return passError{err}
	}
	return p.step.guardAgainst(p.machine.notFinite())
}

// compute computes this peer's part.
func (p *pass) compute(peers ringOf, sink divide.Sink) error {
	err := p.part.Compute(p.seed, peers, sink)
	if err == nil || p.step.call.ring.ctx.Err() != nil {
		return err
	}

	isBroken := func(comm *allreduce.Comm) bool { return comm != nil && comm.Err() != nil }
	if isBroken(p.turn.Comm) || isBroken(peers.comm) || isBroken(peers.factors) { // any may notice first
		return err
	}

	// An op has failed on this peer's rows, as on an index that is out of range. The plain program would have got that error for
	// the whole batch. The others repeat the pass without this peer, and so find it too.
	return refuse("%w", err)
}

// describe announces how a graph is divided.
func (r *Ring) describe(plan *divide.Plan, format string) {
	if r.described == plan {
		return
	}
	r.described = plan

	if plan.Rows > 0 && r.group.Steps() == r.admission.firstStep {
		r.announce(fmt.Sprintf(format, plan.Rows))
	}
	for _, reason := range plan.Undivided {
		if len(r.reported) < maxReported {
			r.noteUndivided(reason)
		}
	}
}

// maxReported limits the lines about a program whose graph changes from batch to batch.
const maxReported = 40

// A ringOf is the divide.Ring on a communicator.
type ringOf struct {
	ring *Ring
	comm *allreduce.Comm
	// factors is for StartGather.
	factors *allreduce.Comm
}

func (c ringOf) Sum(a array.Array) error { return c.sum(vectorOf(a)) }

func (c ringOf) sum(v allreduce.Vector) error {
	defer c.ring.guide.Waiting()()
	return c.comm.AllReduce(c.ring.ctx, v, allreduce.Sum)
}

func (c ringOf) Gather(mine []byte) ([][]byte, error) {
	defer c.ring.guide.Waiting()()
	return c.comm.Gather(c.ring.ctx, mine)
}

func vectorOf(a array.Array) allreduce.Vector {
	if a.F64 != nil {
		return allreduce.Of(a.F64)
	}
	return allreduce.Of(a.F32)
}

// ownHomes is the divide.Sink of a pass whose gradients are not sent while it runs.
type ownHomes []array.Array

func (h ownHomes) Home(i int) array.Array { return h[i] }
func (h ownHomes) Ready(int)              {}

func (m *machine) ownHomes() ownHomes {
	if m.homes == nil {
		for _, gradient := range m.Plan().Gradients {
			m.homes = append(m.homes, array.New(gradient.Size, tensor.Shape(gradient.Shape).TotalSize()))
		}
	}
	return m.homes
}

// notFinite names the first weight whose gradient has a NaN or an infinity, or returns "".
func (m *machine) notFinite() string {
	for i, node := range m.weightNodes {
		if gradient, err := node.Grad(); err == nil && !isFinite(floatsOf(gradient)) {
			return fmt.Sprintf("the gradient of %q", graph.NameOf(node, i))
		}
	}
	return ""
}
