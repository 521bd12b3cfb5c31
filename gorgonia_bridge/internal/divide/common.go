package divide

import (
	"github.com/zeebo/xxh3"
	"gorgonia.org/gorgonia"
)

// A commonPass follows a peer's own rows. It computes some gradients and results for the whole batch, from the inputs, the weights
// and the factors (factors.go). All peers run the same program on the same bits, also the idle ones, and so get the same bits.
type commonPass struct {
	*pass
	gatherer   *gatherer
	deliveries []*delivery

	// digests has a hash of what the last run has read of each input.
	digests map[*gorgonia.Node]uint64
}

// newCommonPass also connects the factors of a peer's own pass.
func newCommonPass(f *factoring, own *passBuilder) *commonPass {
	c := &commonPass{gatherer: newGatherer(f.factors, own), digests: make(map[*gorgonia.Node]uint64)}
	s := newCommonSchedule(own.schedule, f)
	b := newPassBuilder(s, alonePlace, c.gatherer)

	for _, shown := range s.shown {
		d := &delivery{node: shown.node}
		c.deliveries = append(c.deliveries, d)
		b.connect(shown.step, d.output())
	}
	c.connectDigests(b)

	c.pass = b.finish()
	return c
}

// connectDigests hashes the inputs where they enter an op. A slice or a lookup may take only a few rows of a whole data set.
func (c *commonPass) connectDigests(b *passBuilder) {
	isHashed := make(map[*step]bool)
	for _, s := range b.schedule.steps {
		for k, x := range s.operands {
			isWholeSet := s.node.viewOf != nil || (s.node.kind == "byIndicesOp" && k == 0)
			if isWholeSet || isHashed[x] || x.node.viewOf == nil || x.node.hasWeights {
				continue
			}

			isHashed[x] = true
			b.connect(x, output{take: func(v gorgonia.Value) error {
				c.digests[x.node.viewOf.source] += xxh3.Hash(memoryOf(v))
				return nil
			}})
		}
	}
}

func (c *commonPass) run(seed uint64) error {
	clear(c.digests)
	if err := c.pass.run(seed, nil); err != nil {
		return err
	}
	return c.gatherer.finish()
}

// discard undoes a run, or a part of one.
func (c *commonPass) discard() {
	c.gatherer.abandon()
	for _, d := range c.deliveries {
		if d.isAdded {
			clear(d.memory)
		}
	}
	resetAll(c.deliveries)
}
