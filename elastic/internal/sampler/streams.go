package sampler

import (
	"math"
	"slices"
)

// A stream gets positions like any set, also beyond its end. The peer that finds the end calls EndStream, and before the
// step is summed all peers learn of it and call TakeEnds.

// EndStream notes that this peer's stream has so many samples in this epoch. It holds for the step in progress.
func (s *Sampler) EndStream(length int) {
	s.streamEnd = s.firstPosition() + length
}

// StreamEnd returns the position after the last sample of this peer's stream, or 0 if that is not known.
func (s *Sampler) StreamEnd() int { return s.streamEnd }

// TrimPasses shortens the current pass and the later ones to the samples that exist, after EndStream.
func (s *Sampler) TrimPasses() {
	n := &s.Next
	exist := countBelow(n.Mine, s.streamEnd)

	stepBegins := 0
	for i := range n.passes {
		p := &n.passes[i]
		if p.hi < exist || i < n.made-1 {
			if p.own > 0 {
				stepBegins = p.hi
			}
			continue
		}

		p.hi = max(exist, p.lo)
		if s.State.RoundLength() > 1 {
			p.own = p.hi - stepBegins
		}
		n.passes = n.passes[:i+1]
		return
	}
}

// TakeEnds removes the positions beyond the ends of streams from the step in progress. ends has the StreamEnd of each set.
func (s *Sampler) TakeEnds(ends []int64, rank int) {
	n := &s.Next
	n.ends = ends
	if s.Rule.Guided {
		return
	}

	n.Parts = slices.Clone(n.Parts)
	for k, set := range s.State.Layout() {
		for _, holder := range s.holders[set.Name] {
			n.Parts[holder] = n.Parts[holder][:countBelow(n.Parts[holder], n.end(k))]
		}
	}

	shard := float64(s.State.Samples.Shard)
	n.All = slices.Concat(n.Parts...)
	n.Weights.Mine = float64(len(n.Parts[rank])) / shard
	n.Weights.Total = float64(len(n.All)) / shard
}

// Contributes reports whether this peer has samples in the step in progress.
func (s *Sampler) Contributes() bool {
	n := &s.Next
	isBeyondEnd := s.streamEnd > 0 && len(n.Mine) > 0 && n.Mine[0] >= s.streamEnd
	return n.Weights.Mine > 0 && !isBeyondEnd
}

// end returns the first position of set k that is known not to exist.
func (n *Step) end(k int) int {
	if k >= len(n.ends) || n.ends[k] == 0 {
		return math.MaxInt
	}
	return int(n.ends[k])
}

// StreamsEnd reports whether every stream that has a peer is exhausted at some progress of an epoch.
func (s *Sampler) StreamsEnd(epoch, progress int) bool {
	layout := s.State.Layout().In(epoch)
	first := 0
	for k, taken := range layout.Taken(progress) {
		if len(s.holders[layout[k].Name]) > 0 && first+taken < s.Next.end(k) {
			return false
		}
		first += layout[k].Room()
	}
	return true
}
