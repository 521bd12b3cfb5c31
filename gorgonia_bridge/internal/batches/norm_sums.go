package batches

import (
	"cmp"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/batchnorm"
)

// normSums are the sums of batch norm in one attempt at a step. Every peer takes part in the sum for each point of the
// plan, with no rows if it has no batch there.
//
// A peer with several batches needs their terms at the same time. It first rehearses all but its first batch: the body
// runs, and a fork of its pass stays at the first point. While the first batch then runs, the forks follow it from point
// to point. The later batches find all sums known. If a turn has several passes, whose inputs may depend on each other, all
// batches are rehearsed for each pass but the last.
type normSums struct {
	step *step
	plan normPlan
	// comm is nil once the ring has broken. The step is then lost, and its passes end with their own statistics.
	comm *allreduce.Comm

	// whole has the terms of all batches for the first points of the plan.
	whole [][]float64
	forks []*normFork
	// rehearsed has the terms that the forks have contributed.
	rehearsed map[batchAtPoint][]float64

	// next is the place in the plan that the running body has reached, and hasForked is set once its rehearsal has a fork.
	next      int
	hasForked bool

	// err is reported by the next Step, since Combine runs on the machine's goroutine.
	err error
}

type batchAtPoint struct{ batch, at int }

// A normFork stands at a place of the plan, and has these terms there.
type normFork struct {
	batchAtPoint
	pass  batchnorm.Pass
	terms []float64
}

// newNormSums returns nil if the batches of this step keep their own statistics.
func newNormSums(s *step) (*normSums, error) {
	r := s.call.ring
	needsRehearsal := slices.ContainsFunc(s.batch.Parts, func(part []int) bool { return len(part) > 1 })
	if len(s.call.first.norms) == 0 || (needsRehearsal && r.RandomInputs) {
		return nil, nil
	}

	comm, err := r.normRing.open(r)
	return &normSums{step: s, plan: s.call.first.norms, comm: comm, rehearsed: map[batchAtPoint][]float64{}}, err
}

// rehearse leaves only the last pass of the turn in progress without its sums, and has forks of that for the later batches.
func (n *normSums) rehearse() error {
	if n == nil || len(n.step.mine) < 2 {
		return nil
	}

	s := n.step
	end := n.plan.before(s.updates)
	for len(n.whole) < end && n.comm != nil {
		endOfPass := n.plan.endOfPass(len(n.whole))
		batches := s.mine
		if endOfPass == end {
			batches = s.mine[1:]
		}

		n.forks = nil
		for _, batch := range batches {
			if !s.call.canRun() {
				return nil
			}
			if err := s.runBatch(run{batch: batch, turn: s.updates, role: rehearsal}); err != nil {
				return err
			}
		}
		if endOfPass == end {
			return nil
		}
		n.sumUpTo(endOfPass)
	}
	return n.err
}

// beginRun is called before each run of the body.
func (n *normSums) beginRun() {
	if n != nil {
		n.next = 0
		n.hasForked = false
	}
}

// finish takes part in the sums of a turn that this peer's passes have not reached.
func (n *normSums) finish(turn int) error {
	if n == nil {
		return nil
	}
	n.sumUpTo(n.plan.before(turn))
	n.forks = nil
	return n.err
}

// combine replaces the terms of the running pass by those of all batches.
func (n *normSums) combine(p batchnorm.Point, terms []float64, fork func(batchnorm.Seeds) batchnorm.Pass) {
	s := n.step
	turn := s.call.steps
	if n.comm == nil || n.err != nil || !s.needs(turn) {
		return
	}

	at := n.plan.find(p, turn, n.next)
	if at < 0 {
		n.err = refuse("batch %d has a pass with batch norm that the first batch has not (%s). The batches of a step share their statistics, so all must make the same passes: "+
			"evaluate in a graph with gorgonia.EvalMode, or join with "+unsyncedOption, s.run.batch, s.call.site)
		return
	}
	n.next = at + 1

	here := batchAtPoint{s.run.batch, at}
	switch {
	case at < len(n.whole):
		n.checkRehearsed(here, terms)
	case s.run.role == rehearsal:
		if !n.hasForked {
			seeds := &noise{place: s.call.ring.noise.save()}
			n.forks = append(n.forks, &normFork{here, fork(seeds.nextSeed), slices.Clone(terms)})
			n.hasForked = true
		}
		return
	case s.run.role == standIn:
		n.sumUpTo(at + 1)
	default:
		n.sumUpTo(at)
		n.sum(slices.Clone(terms))
	}

	if n.comm != nil && n.whole[at][0] > 0 {
		copy(terms, n.whole[at])
	}
}

// checkRehearsed notices an op that keeps something from its forward pass, which the forks would overwrite.
func (n *normSums) checkRehearsed(here batchAtPoint, terms []float64) {
	if before, hasFork := n.rehearsed[here]; hasFork && !areAlike(before, terms) {
		n.err = refuse("the pass for batch %d has given batch norm other numbers when it was repeated (%s). A peer with several batches needs that for the statistics of the step: "+
			"draw noise with Ring.Rand, and keep no state in an op of your own; or join with "+unsyncedOption, here.batch, n.step.call.site)
	}
}

// sumUpTo adds up the points before a place, without terms of the running pass.
func (n *normSums) sumUpTo(end int) {
	for len(n.whole) < end {
		n.sum(n.plan[len(n.whole)].NewTerms())
	}
}

// sum adds the terms of the forks and of the other peers to those for the next point.
func (n *normSums) sum(terms []float64) {
	at := len(n.whole)
	point := n.plan[at].Point
	for _, f := range n.forks {
		if f.at >= 0 && f.at < at && n.comm != nil {
			n.advance(f)
		}
		if f.at == at {
			point.Add(terms, f.terms)
			n.rehearsed[f.batchAtPoint] = f.terms
		}
	}

	n.whole = append(n.whole, terms)
	if n.comm != nil && n.comm.Size() > 1 {
		n.sumOverPeers(point, terms)
	}
}

func (n *normSums) sumOverPeers(point batchnorm.Point, terms []float64) {
	r := n.step.call.ring
	defer r.guide.Waiting()()

	var err error
	sum := func(x []float64) error { return n.comm.AllReduce(r.ctx, allreduce.Of(x), allreduce.Sum) }
	if point.IsGradient {
		err = sum(terms)
	} else {
		err = batchnorm.Moments(terms).MergePeers(n.comm.Rank(), n.comm.Size(), sum)
	}

	// The failure reaches the ring of the gradients by itself, but perhaps only after those are summed.
	if err != nil {
		r.normRing.parent.Abort(err)
		n.comm = nil
	}
}

// advance moves a fork to its next point in the plan, or to the place -1.
func (n *normSums) advance(f *normFork) {
	turn := n.plan[f.at].turn
	point, terms, err := f.pass.Continue(n.whole[f.at])
	for terms != nil && !n.step.call.ring.combinesAt(point) {
		point, terms, err = f.pass.Continue(terms)
	}
	if err != nil {
		n.err = cmp.Or(n.err, refuse("repeat the pass for batch %d, for the statistics of batch norm: %w; to do without that, join with "+unsyncedOption, f.batch, err))
	}

	f.terms = terms
	f.at = n.plan.find(point, turn, f.at+1)
}
