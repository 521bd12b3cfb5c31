package batches

import (
	"fmt"
	"math"
	"reflect"
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/batchnorm"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// BatchSize divides the rows of a step, and batch norm needs the statistics of them all. So the machines stop at each
// point of batch norm, forwards and backwards, until the terms of all batches are added up. The probe shows the points.
// This file has that plan, and norm_sums.go the sums of a step.

// A normPlan has the points that a run of the body passes before its last Step, in their order.
type normPlan []plannedPoint

type plannedPoint struct {
	batchnorm.Point
	// turn counts the calls of Step before it.
	turn int
	// engine belongs to its machine, and beginsPass is set on the first point of each pass.
	engine     *ringEngine
	beginsPass bool
}

// Combine implements batchnorm.Engine.
func (e *ringEngine) Combine(p batchnorm.Point, terms []float64, fork func(batchnorm.Seeds) batchnorm.Pass) {
	switch c, probing := e.ring.call, e.ring.probing.Load(); {
	case c == nil || !e.ring.combinesAt(p):
	case probing != nil:
		probing.norms = probing.norms.with(plannedPoint{Point: p, turn: c.steps, engine: e})
	case c.step != nil && c.step.norms != nil:
		c.step.norms.combine(p, terms, fork)
	}
}

// dividesNorms reports whether batch norm is to have the statistics of other batches too.
func (r *Ring) dividesNorms() bool { return r.rows > 0 && r.state.PerStep > 1 && !r.UnsyncedNorms }

// combinesAt is false for a layer that has only some rows of a batch, as ghost batch norm does.
func (r *Ring) combinesAt(p batchnorm.Point) bool {
	hasWholeBatch := slices.ContainsFunc(r.sizes, func(size int) bool { return p.Rows%size == 0 })
	return r.dividesNorms() && !r.takesLocalSteps() && hasWholeBatch
}

func (plan normPlan) with(p plannedPoint) normPlan {
	last := len(plan) - 1
	p.beginsPass = last < 0 || plan[last].engine != p.engine || plan[last].Index >= p.Index
	return append(plan, p)
}

// before returns the number of points before a Step, or before the end of the body for a larger number.
func (plan normPlan) before(turn int) int {
	if at := slices.IndexFunc(plan, func(p plannedPoint) bool { return p.turn > turn }); at >= 0 {
		return at
	}
	return len(plan)
}

// find returns the first place of a point in a turn, from some place on, or -1.
func (plan normPlan) find(p batchnorm.Point, turn, from int) int {
	for at := from; at < len(plan); at++ {
		if plan[at].Point == p && plan[at].turn == turn {
			return at
		}
	}
	return -1
}

// endOfPass returns the place after the last point of the pass that has the point at this place.
func (plan normPlan) endOfPass(at int) int {
	for at++; at < len(plan) && !plan[at].beginsPass; {
		at++
	}
	return at
}

const unsyncedOption = "bridge.UnsyncedBatchNorm()"

// reportNorms warns where batch norm makes the model differ from that of the plain program.
func (c *call) reportNorms(p *probe) {
	r := c.ring
	layers, combined := 0, 0
	for _, g := range graph.GraphsOf(p.params()) {
		for _, node := range g.AllNodes() {
			if !isTrainingNorm(node) {
				continue
			}
			layers++
			if slices.ContainsFunc(p.norms, func(point plannedPoint) bool { return point.Node == int(node.ID()) }) {
				combined++
			}
		}
	}
	if layers == 0 {
		return
	}
	if !r.dividesNorms() {
		if !slices.ContainsFunc(graph.GraphsOf(p.params()), p.hasRun) {
			r.warnOfProgram("the first probe has added one update to the running statistics of batch norm, since their machine lacks the option Ring.VM. That fades as the training goes on")
		}
		return
	}

	const text = "batch norm has the statistics of %d rows and not of all %d, %s. So the model differs from the plain program's; to accept that, join with " + unsyncedOption
	size := r.rows / r.state.PerStep
	switch {
	case r.takesLocalSteps():
		r.warnOfProgram(text, size, r.rows, "since with -local the peers do not wait for each other")
	case combined < layers:
		why := fmt.Sprintf("in %d of its %d layers, whose machine lacks the option Ring.VM or whose first axis is not that of the rows", layers-combined, layers)
		r.warnOfProgram(text, size, r.rows, why)
	case r.RandomInputs:
		r.warnOfProgram(text, size, r.rows, "in the steps in which a peer has several batches, since with RandomInputs the body cannot repeat them")
	}
}

func isTrainingNorm(node *gorgonia.Node) bool {
	op, isNorm := node.Op().(*gorgonia.BatchNormOp)
	return isNorm && reflect.ValueOf(op).Elem().FieldByName("training").Bool()
}

// checkNorms checks that the peers wait for each other at the same points. A run may resume with other ones.
func (c *call) checkNorms(saved *savedState, isResuming bool) error {
	points := len(c.first.norms)
	if saved.NormPoints != points && !isResuming {
		return refuse("batch norm sums over the peers %d times in a step here, but %d times %s", points, saved.NormPoints, elsewhere)
	}
	saved.NormPoints = points
	return nil
}

// normRing is the communicator for the sums of batch norm. As with SyncBatchNorm, it is not that of the gradients,
// because the peers send those at other moments of their passes.
type normRing struct{ parent, comm *allreduce.Comm }

// open is called by all peers before a step with such sums. It returns nil if the ring is broken.
func (n *normRing) open(r *Ring) (*allreduce.Comm, error) {
	parent := r.guide.Comm()
	if parent == nil || parent.Size() == 1 {
		return parent, nil
	}
	if parent == n.parent {
		return n.comm, nil
	}

	ranks := make([]int, parent.Size())
	for i := range ranks {
		ranks[i] = i
	}
	defer r.guide.Waiting()()
	comm, err := parent.Group(r.ctx, ranks)
	if err != nil {
		parent.Abort(err)
		return nil, r.unlessBroken(parent, err)
	}

	n.parent = parent
	n.comm = comm.With(nil)
	return n.comm, nil
}

// areAlike reports whether the terms of two passes differ at most by rounding.
func areAlike(a, b []float64) bool {
	largest, farthest := 0.0, 0.0
	for i := 1; i < len(a); i++ {
		largest = max(largest, math.Abs(a[i]))
		farthest = max(farthest, math.Abs(a[i]-b[i]))
	}
	return !(farthest > 1e-3*largest+1e-6)
}
