package sampler

import (
	"math"
	"slices"

	"github.com/ringrun/ringrun/ring"
)

// With Samples.Private each peer draws its samples in secret. The positions then only count the steps of an epoch, and a
// peer's weight is the number of samples that it expects. So nothing that other peers see depends on the draw.

// Privacy is elastic.Privacy, which describes the fields.
type Privacy = struct {
	Epsilon, Delta, Clip float64
	Epochs               int
	Steps                uint64
}

// IsPrivate reports whether the samples are drawn in secret.
func (s *Sampler) IsPrivate() bool { return s.State != nil && s.State.Samples.Private != Privacy{} }

// Rate returns the probability with which a step takes a sample.
func (s *Sampler) Rate() float64 {
	return min(float64(s.State.Samples.Batch)/float64(s.State.Count()), 1)
}

// Expected returns how many samples a step takes on average, on one rank and on all.
func (s *Sampler) Expected(rank int) (mine, total float64) {
	for _, set := range s.State.Layout() {
		if len(s.holders[set.Name]) > 0 {
			total += float64(set.Count)
		}
	}
	lo, hi := s.drawnFrom(rank)
	return s.Rate() * float64(hi-lo), s.Rate() * total
}

// drawnFrom returns the samples among which this peer draws. The other peers of its set have the rest.
func (s *Sampler) drawnFrom(rank int) (lo, hi int) {
	holders := s.holders[s.Local.Name]
	if len(holders) == 0 {
		return 0, 0
	}
	return ring.Chunk(s.Local.Count, len(holders), slices.Index(holders, rank))
}

// Draw returns this peer's samples for one step, or for one local step.
func (s *Sampler) Draw(rank int) []int {
	lo, hi := s.drawnFrom(rank)
	drawn := s.Rule.Poisson(hi-lo, s.Rate())
	for i := range drawn {
		drawn[i] += lo
	}
	return drawn
}

// drawPasses replaces the passes of the step in progress. Each has one sample.
func (s *Sampler) drawPasses(rank int) {
	n := &s.Next
	mine, total := s.Expected(rank)
	steps := s.State.Local()
	perSample := float64(steps) / float64(s.State.Samples.Shard)
	n.Weights = Weights{Mine: mine * perSample, Total: total * perSample}
	n.passes, n.drawn, n.probes = nil, nil, false
	if mine == 0 {
		return
	}

	for range steps {
		lo := len(n.drawn)
		n.drawn = append(n.drawn, s.Draw(rank)...)
		for ; lo < len(n.drawn)-1; lo++ {
			n.passes = append(n.passes, pass{lo: lo, hi: lo + 1})
		}

		last := pass{lo: lo, hi: len(n.drawn)}
		if s.State.RoundLength() > 1 {
			last.own = max(int(math.Round(mine)), 1)
		}
		n.passes = append(n.passes, last)
	}
}

// countPrivateSteps adds the step in progress to the count of each set that has a peer.
func (s *Sampler) countPrivateSteps() {
	st := s.State
	if st.PrivateSteps == nil {
		st.PrivateSteps = map[string]int64{}
	}

	steps := st.Local()
	if s.Rule.Guided { // the program may end a round early
		steps = max(s.Next.Guided.Steps, 1)
	}
	for name := range s.holders {
		st.PrivateSteps[name] += int64(steps)
	}
}
