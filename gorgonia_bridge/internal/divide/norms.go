package divide

import (
	"reflect"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/batchnorm"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// norms has the layers of batch norm in a pass. Gorgonia keeps their statistics in their ops, so a pass computes with copies of
// those, and writes them back only when it is delivered.
type norms struct {
	pass *pass
	all  []*norm
	byOp map[*gorgonia.BatchNormOp]*norm
}

type norm struct {
	// theirs is the state in the program's op, and own that in op.
	theirs, own normState
	op          *gorgonia.BatchNormOp
	isCut       bool
}

// A normState points into an op.
type normState struct {
	training *bool
	// These are the running statistics, and the sums of squared deviations of the last batch that was trained on. In evaluation
	// mode, Gorgonia's gradient of images uses the last.
	mean, variance, squares array.Array
}

func newNorms(p *pass) norms {
	ns := norms{pass: p, byOp: make(map[*gorgonia.BatchNormOp]*norm)}
	for _, s := range p.schedule.steps {
		if s.action != compute || (s.node.kind != "BatchNormOp" && s.node.kind != "batchnormDiffOp") {
			continue
		}

		theirs := normOpOf(s.node)
		if ns.byOp[theirs] == nil {
			own := cloneNorm(theirs)
			ns.byOp[theirs] = &norm{theirs: stateOf(theirs), own: stateOf(own), op: own, isCut: s.as.isCut()}
			ns.all = append(ns.all, ns.byOp[theirs])
		}
	}
	return ns
}

// normOpOf returns the op of batch norm, which that of its gradient embeds.
func normOpOf(n *node) *gorgonia.BatchNormOp {
	if op, isForward := n.op.(*gorgonia.BatchNormOp); isForward {
		return op
	}
	return n.field("BatchNormOp").Interface().(*gorgonia.BatchNormOp)
}

func cloneNorm(op *gorgonia.BatchNormOp) *gorgonia.BatchNormOp {
	return unexported.Edit(op, func(fields reflect.Value) {
		for _, name := range []string{"runningMean", "runningVariance", "saveMean", "saveVariance"} {
			f := unexported.Field(fields, name)
			f.Set(reflect.ValueOf(f.Interface().(*tensor.Dense).Clone()))
		}
	}).(*gorgonia.BatchNormOp)
}

func stateOf(op *gorgonia.BatchNormOp) normState {
	fields := unexported.Fields(op)
	elements := func(name string) array.Array {
		d := unexported.Field(fields, name).Interface().(*tensor.Dense)
		return array.Over(d.Raw, int(d.Dtype().Size()))
	}
	return normState{
		training: unexported.Field(fields, "training").Addr().Interface().(*bool),
		mean:     elements("runningMean"),
		variance: elements("runningVariance"),
		squares:  elements("saveVariance"),
	}
}

func (s normState) arrays() [3]array.Array { return [3]array.Array{s.mean, s.variance, s.squares} }

func (s normState) copyFrom(other normState) {
	for i, a := range s.arrays() {
		a.CopyFrom(other.arrays()[i])
	}
}

// opFor returns the op that a node has in the pass.
func (ns *norms) opFor(n *node) gorgonia.Op {
	own := ns.byOp[normOpOf(n)].op
	if n.kind == "BatchNormOp" {
		return own
	}
	return edited(n.op, map[string]any{"BatchNormOp": own})
}

// begin takes the modes and the statistics from the program's ops.
func (ns *norms) begin() {
	for _, l := range ns.all {
		*l.own.training = *l.theirs.training
		l.own.copyFrom(l.theirs)
		if l.isCut { // the gradient divides these by the count of its own rows
			multiply(l.own.squares, ns.pass.place.fraction())
		}
	}
}

// combines reports whether the peers add up the terms of a step, in training mode.
func (ns *norms) combines(s *step) bool { return s.isCutNorm() && !ns.pass.place.ownNorms }

// combinerFor returns the function that does so; see batchnorm.NewTerms.
func (ns *norms) combinerFor(n *node) func(terms []float64) error {
	p := ns.pass
	sum := func(terms []float64) error { return p.ring.Sum(array.Array{F64: terms}) }
	if n.kind == "batchnormDiffOp" {
		return sum
	}

	room := make([]float64, len(p.place.spans)*len(batchnorm.NewTerms(n.shape[1])))
	return func(terms []float64) error { return batchnorm.Moments(terms).MergePeersIn(room, p.place.rank, sum) }
}

// standBy combines the terms of no rows.
func (ns *norms) standBy(n *node) error {
	if !*ns.byOp[normOpOf(n)].own.training {
		return nil
	}
	return ns.combinerFor(n)(batchnorm.NewTerms(n.shape[1]))
}

// length returns how many numbers the statistics take.
func (ns *norms) length() int {
	length := 0
	for _, l := range ns.all {
		length += len(l.own.arrays()) * l.own.mean.Len()
	}
	return length
}

// putTerms writes this peer's terms of the statistics into zeros. Statistics that all peers have computed come from one of them,
// since another processor may have rounded differently.
func (ns *norms) putTerms(numbers []float64) {
	at := ns.pass.place
	for _, l := range ns.all {
		var factors [3]float64
		switch {
		case at.isIdle():
		case l.isCut && at.ownNorms:
			factors = [3]float64{at.fraction(), at.fraction(), 1}
		case at.rank == at.first:
			factors = [3]float64{1, 1, 1}
		}

		for k, a := range l.own.arrays() {
			if factors[k] != 0 {
				widen(numbers, a)
				multiply(array.Array{F64: numbers[:a.Len()]}, factors[k])
			}
			numbers = numbers[a.Len():]
		}
	}
}

// deliver sets the statistics of the program's ops to the sums of the terms.
func (ns *norms) deliver(numbers []float64) {
	for _, l := range ns.all {
		for _, a := range l.theirs.arrays() {
			if *l.own.training {
				narrow(a, numbers)
			}
			numbers = numbers[a.Len():]
		}
	}
}

// deliverOwn sets them to this peer's.
func (ns *norms) deliverOwn() {
	for _, l := range ns.all {
		if !*l.own.training {
			continue
		}

		l.theirs.copyFrom(l.own)
		if l.isCut {
			multiply(l.theirs.squares, 1/ns.pass.place.fraction())
		}
	}
}
