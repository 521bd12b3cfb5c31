package divide

import (
	"slices"

	"gorgonia.org/gorgonia"
)

// mostNumbers is the size of the largest result that travels in Numbers.
const mostNumbers = 4096

// A result is a node that a part yields, other than the gradient of a tensor.
type result struct {
	*delivery
	as    layout
	place place

	// own is this peer's version. It is nil on an idle peer.
	own []byte

	// A small result is among the numbers from index at on. A large one is collected.
	isSmall   bool
	at        int
	collected []byte
}

func (p *Part) addResult(d *delivery, as layout) *result {
	n := d.node
	r := &result{delivery: d, as: as, place: p.place, isSmall: n.isFloat() && n.size <= mostNumbers}
	if !p.place.isIdle() {
		r.own = newMemory(p.place.own().bytesOf(n, as))
	}
	if r.isSmall {
		r.at = p.normsAt
		p.normsAt += n.size
	}

	p.results = append(p.results, r)
	return r
}

func (r *result) home() []byte { return r.own }

func (r *result) take(v gorgonia.Value) error { return r.node.copyTo(r.own, v) }

// bytesFrom returns how much a rank contributes. A whole result comes from one peer, so that all get the same bits.
func (r *result) bytesFrom(rank int) int {
	rows := r.place.spans[rank]
	if rows.count() == 0 || (r.as == whole && rank != r.place.first) {
		return 0
	}
	return rows.bytesOf(r.node, r.as)
}

// Numbers returns this peer's terms of the scalars, of other small results and of the statistics of batch norm, after Compute. They
// are equally many on all ranks. The caller may add them up in place; the next call overwrites them.
func (p *Part) Numbers() []float64 {
	clear(p.numbers)
	for _, r := range p.results {
		if r.isSmall && r.bytesFrom(p.place.rank) > 0 {
			r.putTerms(p.numbers[r.at:])
		}
	}

	p.pass.norms.putTerms(p.numbers[p.normsAt:])
	return p.numbers
}

func (r *result) putTerms(numbers []float64) {
	own := r.node.floats(r.own)
	if !r.as.isCut() {
		widen(numbers, own)
		return
	}

	for run := range r.place.own().runsOf(r.node, r.as) {
		widen(numbers[run.inWhole:], own.Part(run.inPart, run.inPart+run.length))
	}
}

func (p *Part) hasLargeResults() bool {
	return slices.ContainsFunc(p.results, func(r *result) bool { return !r.isSmall })
}

// Collect exchanges the results that are too large for Numbers, after Compute. It does not call the Ring if there are none. Like
// Compute it changes nothing that the program can see.
func (p *Part) Collect(ring Ring) error {
	p.isCollected = false
	var gathered []*result
	p.outgoing = p.outgoing[:0]

	for _, r := range p.results {
		if r.isSmall {
			continue
		}

		r.collected = newMemory(r.node.bytes())
		if r.as != term {
			gathered = append(gathered, r)
			p.outgoing = append(p.outgoing, r.own[:r.bytesFrom(p.place.rank)]...)
			continue
		}

		copy(r.collected, r.own)
		if err := ring.Sum(r.node.floats(r.collected)); err != nil {
			return err
		}
	}

	if gathered != nil {
		if err := p.gather(ring, gathered); err != nil {
			return err
		}
	}
	p.isCollected = true
	return nil
}

// gather exchanges some results in one call.
func (p *Part) gather(ring Ring, results []*result) error {
	parts, err := p.place.gather(ring, p.outgoing, func(rank int) (bytes int) {
		for _, r := range results {
			bytes += r.bytesFrom(rank)
		}
		return bytes
	})
	if err != nil {
		return err
	}

	for rank, part := range parts {
		for _, r := range results {
			piece := part[:r.bytesFrom(rank)]
			part = part[len(piece):]
			if r.as.isCut() {
				p.place.spans[rank].put(r.collected, piece, r.node, r.as)
			} else {
				copy(r.collected, piece)
			}
		}
	}
	return nil
}

// deliver gives the delivery the result of all peers.
func (r *result) deliver(numbers []float64) {
	if !r.isSmall {
		r.memory, r.collected = r.collected, nil
		return
	}

	r.memory = newMemory(r.node.bytes())
	narrow(r.node.floats(r.memory), numbers[r.at:])
}

// estimate gives the delivery this peer's whole, or its term as if all rows were like its own.
func (r *result) estimate() {
	r.memory = newMemory(len(r.own))
	copy(r.memory, r.own)
	if r.as == term {
		multiply(r.node.floats(r.memory), 1/r.place.fraction())
	}
}
