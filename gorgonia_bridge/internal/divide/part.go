package divide

import (
	"errors"
	"fmt"
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/readable"
)

// A Ring has the collectives over all ranks of a Share. All ranks call them in the same order.
type Ring interface {
	// Sum replaces the elements by their sums, with the same bits on all ranks.
	Sum(a array.Array) error
	// Gather returns what each rank has given, which may be nothing. It must not keep mine. The caller is done with the result
	// before its next call.
	Gather(mine []byte) ([][]byte, error)

	// StartGather begins to fill in the parts of the other ranks. These follow each other in all, and have the given sizes. The
	// ranks call it in the same order, but at different times between their other calls. They wait in that order too.
	StartGather(all []byte, sizes []int) (wait func() error)
	// BeginCommonPass is no collective. Until done is called, this peer's time does not depend on its share.
	BeginCommonPass() (done func())
}

// A Sink receives a peer's terms of the gradients that are summed.
type Sink interface {
	// Home returns where this pass writes its term of Part.Summed()[i]. It is called once in a pass, and need not return zeros.
	Home(i int) array.Array
	// Ready is called once in a pass, as soon as that term is complete. The pass does not touch its memory afterwards.
	Ready(i int)
}

// A Part is what one peer computes of a pass.
type Part struct {
	share Share
	place place
	plan  *Plan
	pass  *pass

	// common is nil unless the peers gather factors.
	common *commonPass

	// terms has an entry for each gradient in summed, and results one for each other node that the peer's own pass yields.
	summed  []Gradient
	terms   []*gradientTerm
	results []*result
	known   []*delivery
	// deliveries has those of all three, and of the common pass.
	deliveries []*delivery

	// numbers has the small results, and then the statistics of batch norm from normsAt on.
	numbers []float64
	normsAt int
	// outgoing is what this peer gives to the Gather of Collect.
	outgoing []byte

	// sink is set during Compute.
	sink                    Sink
	isComputed, isCollected bool
}

// A gradientTerm writes the gradient of a variable to the sink.
type gradientTerm struct {
	part   *Part
	index  int
	weight *node
	// delivery is nil if an earlier variable has the same node as its gradient.
	delivery *delivery
	// memory is the home in this pass, once it is known.
	memory []byte
}

func newPart(plan *Plan, at place) (*Part, error) {
	p := &Part{plan: plan, place: at}
	b := newPassBuilder(plan.schedule, at, nil)

	var isCommon map[*node]bool
	if f := factoringOf(plan.schedule, len(at.spans), at.links); f != nil {
		isCommon = f.yields
		p.common = newCommonPass(f, b)
		p.deliveries = slices.Clone(p.common.deliveries)
	}

	termOf := make(map[*node]*gradientTerm)
	for i, w := range plan.weights {
		if !w.isFloat() || w.gradient.dtype != w.dtype || w.gradient.size != w.size {
			return nil, fmt.Errorf("variable %v of %v has the shape %v, but its gradient is of %v with the shape %v", w.source.Name(), w.dtype, w.shape, w.gradient.dtype, w.gradient.shape)
		}
		if !isCommon[w.gradient] {
			termOf[w] = &gradientTerm{part: p, index: len(p.terms), weight: w}
			p.terms = append(p.terms, termOf[w])
			p.summed = append(p.summed, plan.Gradients[i])
		}
	}

	for _, shown := range plan.schedule.shown {
		if isCommon[shown.node] {
			continue
		}

		d := &delivery{node: shown.node}
		p.deliveries = append(p.deliveries, d)
		for _, o := range p.outputsFor(shown, d, termOf) {
			if !at.isIdle() {
				b.connect(shown.step, o)
			}
		}
	}
	for _, n := range plan.schedule.known {
		p.known = append(p.known, &delivery{node: n})
	}
	p.deliveries = append(p.deliveries, p.known...)

	p.pass = b.finish()
	p.numbers = make([]float64, p.normsAt+p.pass.norms.length())
	return p, nil
}

// outputsFor sends a node to the sink, or else makes it a result.
func (p *Part) outputsFor(shown shownStep, d *delivery, termOf map[*node]*gradientTerm) (outputs []output) {
	for _, w := range shown.node.gradientOf {
		if t := termOf[w]; t != nil {
			if outputs == nil {
				t.delivery = d
			}
			outputs = append(outputs, output{take: t.take, home: t.home, isLent: true})
		}
	}

	if outputs == nil {
		r := p.addResult(d, shown.step.as)
		outputs = []output{{take: r.take, home: r.home}}
	}
	return outputs
}

// Rows returns the number of this peer's rows. It is 0 on an idle peer, and if nothing is divided.
func (p *Part) Rows() int { return min(p.place.own().count(), p.plan.Rows) }

// Summed returns those of the plan's Gradients that the caller must add up. They are the same on all ranks. The peers compute the
// others from factors.
func (p *Part) Summed() []Gradient { return p.summed }

// HasFactors reports whether Compute calls Ring.StartGather.
func (p *Part) HasFactors() bool { return p.common != nil && len(p.common.gatherer.buckets) > 0 }

// Digest returns a hash of what Compute has read of a variable on behalf of all peers, or 0. If it differs among them, so may their
// gradients.
func (p *Part) Digest(variable *gorgonia.Node) uint64 {
	if p.common == nil {
		return 0
	}
	return p.common.digests[variable]
}

// Fraction returns this peer's share of the work. Those of all ranks add up to 1, except in local steps with more peers than parts.
// If nothing is divided, the first rank with a weight has 1.
func (p *Part) Fraction() float64 { return p.place.fraction() }

// Compute makes this peer's part of a pass. It returns an error of the Ring at once. Deliver or Discard must follow.
//
// An idle peer gives the sink zeros. It computes no rows, unless its machine has TraceExec, a logger or a watch option.
func (p *Part) Compute(seed uint64, r Ring, s Sink) (err error) {
	if !p.plan.schedule.holds() {
		return errors.New("divide: the program has moved a slice since Machine.Part returned this part")
	}

	p.sink = s
	p.isComputed, p.isCollected = false, false
	defer func() {
		p.sink = nil
		for _, t := range p.terms {
			t.memory = nil
		}
	}()

	if p.place.isIdle() {
		for i := range p.terms {
			s.Home(i).Zero()
			s.Ready(i)
		}
	}
	if p.common != nil {
		p.common.gatherer.begin(r)
	}
	if err := p.pass.run(seed, r); err != nil {
		return err
	}

	p.isComputed = true
	if p.common != nil {
		defer r.BeginCommonPass()()
		err = p.common.run(seed)
		p.isComputed = err == nil
	}
	return err
}

// Discard undoes all that Compute has changed, so that the pass can be repeated with another Part. It does nothing after Deliver.
func (p *Part) Discard() {
	p.isComputed = false
	if p.common != nil {
		p.common.discard()
	}
}

func (t *gradientTerm) home() []byte {
	if t.memory == nil {
		t.memory = t.part.sink.Home(t.index).Bytes()
		if w := t.weight; len(t.memory) != w.bytes() {
			panic(fmt.Sprintf("divide: the home of gradient %d has %d bytes, want %d", t.index, len(t.memory), w.bytes()))
		}
	}
	return t.memory
}

func (t *gradientTerm) take(v gorgonia.Value) error {
	n := t.weight.gradient
	elements := n.elementsOf(v)
	if elements == nil {
		return n.misfit(v)
	}

	if home := t.home(); !isSameMemory(home, elements) {
		n.floats(home).CopyFrom(n.floats(elements))
	}
	t.part.sink.Ready(t.index)
	return nil
}

var errOutOfOrder = errors.New("divide: a part was delivered before it was computed and collected")

// Deliver leaves the program's graph as a plain pass over all rows would. numbers are the sums of Numbers, and gradient returns
// the sum of the terms of Summed()[i]. It keeps neither.
func (p *Part) Deliver(numbers []float64, gradient func(i int) array.Array) error {
	if !p.isComputed || (!p.isCollected && p.hasLargeResults()) {
		return errOutOfOrder
	}
	if len(numbers) != len(p.numbers) {
		return fmt.Errorf("divide: got %d numbers to deliver, want %d", len(numbers), len(p.numbers))
	}

	for _, r := range p.results {
		r.deliver(numbers)
	}
	if err := p.finish(gradient); err != nil {
		return err
	}
	p.pass.norms.deliver(numbers[p.normsAt:])
	return nil
}

const notShared = "has no value, because in local steps each peer computes only its own rows: read it in a pass outside of the training loop"

// DeliverOwn is Deliver for a local step, without Collect. The scalars are estimates, and gradient returns those of the gradients.
// Nodes that have rows are hidden, also the predictions and those that gorgonia.Read names.
func (p *Part) DeliverOwn(gradient func(i int) array.Array) error {
	if !p.place.isLocal {
		return errors.New("divide: DeliverOwn is only for local steps")
	}
	if !p.isComputed {
		return errOutOfOrder
	}

	for _, r := range p.results {
		if r.as.isCut() {
			r.value = readable.StandInBecause(r.node.source, notShared)
		} else {
			r.estimate()
		}
	}
	if err := p.finish(gradient); err != nil {
		return err
	}
	p.pass.norms.deliverOwn()
	return nil
}

// finish delivers the gradients, and the results that have their values.
func (p *Part) finish(gradient func(i int) array.Array) error {
	p.isComputed = false
	defer resetAll(p.deliveries)

	for i, t := range p.terms {
		if t.delivery == nil {
			continue
		}

		sum := gradient(i).Bytes()
		if want := t.delivery.node.bytes(); len(sum) != want {
			return fmt.Errorf("divide: gradient %d has %d bytes, want %d", i, len(sum), want)
		}
		t.delivery.fill(sum)
	}
	return p.pass.deliver(p.deliveries, p.known)
}
