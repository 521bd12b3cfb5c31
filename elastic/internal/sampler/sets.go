package sampler

import (
	"fmt"
	"hash/fnv"
	"slices"
)

// This file divides steps when peers hold named sets. The peers of a set divide its positions among themselves. The
// positions of a set without a peer are missed: the epoch does not wait for them, and the State counts them.

// HasSets reports whether the program has named its set.
func (s *Sampler) HasSets() bool { return s.Local.Name != "" }

// Name notes this peer's set. It must not change afterwards.
func (s *Sampler) Name(what Samples) error {
	if what.Set == "" && !s.HasSets() {
		return nil
	}

	set := Set{Name: what.Set, Count: what.Count}
	if set == s.Local {
		return nil
	}
	if s.HasSets() || s.State != nil {
		return fmt.Errorf("elastic: the program names set %q with %d samples, after set %q with %d: a peer trains on one set", set.Name, set.Count, s.Local.Name, s.Local.Count)
	}
	s.Local = set
	return nil
}

// Layout returns all sets of the run, including those that no committed step knows yet.
func (st *State) Layout() Layout {
	if len(st.Joined) == 0 {
		return st.Sets
	}
	return slices.Concat(st.Sets, st.Joined)
}

// Count returns the number of positions in the current epoch.
func (st *State) Count() int {
	if st.Samples.Set == "" {
		return st.Samples.Count
	}
	return st.Layout().In(st.Epoch).Total()
}

// FirstEpochOfNewSet returns the epoch from which a set takes part that joins now.
func (s *Sampler) FirstEpochOfNewSet() int {
	if s.State == nil {
		return 0
	}
	if s.State.Cursor == 0 {
		return s.State.Epoch
	}
	return s.State.Epoch + 1
}

// Holders returns the ranks of the peers that hold a set.
func (s *Sampler) Holders(name string) []int { return s.holders[name] }

// SetHolders notes the set of each rank in a new view. A peer without samples has the name "".
func (s *Sampler) SetHolders(names []string) {
	s.holders = map[string][]int{}
	for rank, name := range names {
		if name != "" {
			s.holders[name] = append(s.holders[name], rank)
		}
	}
}

// firstPosition returns where this peer's set begins in the Layout.
func (s *Sampler) firstPosition() int {
	layout := s.State.Layout()
	return layout[:max(layout.Index(s.Local.Name), 0)].Total()
}

// seedOfSet returns the seed by which a set is shuffled.
func seedOfSet(seed uint64, name string) uint64 {
	if name == "" {
		return seed
	}
	h := fnv.New64a()
	h.Write([]byte(name))
	return seed ^ h.Sum64()
}

// assignBySets returns the parts of the next step. Within each set it follows the rules of reassign.
func (s *Sampler) assignBySets(all []Peer) [][]int {
	layout := s.State.Layout()
	weights := s.Parts.Weights(len(all))
	parts := make([][]int, len(all))

	for k, batch := range layout.Split(s.State.batch()) {
		ranks := s.holders[layout[k].Name]
		peers := make([]Peer, len(ranks))
		among := make([]int, len(ranks))
		for i, rank := range ranks {
			peers[i], among[i] = all[rank], weights[rank]
		}

		if s.State.RoundLength() > 1 && anyGradient(peers) {
			batch = nil
		}
		divided, _ := reassign(peers, batch, s.unit(), among)
		for i, part := range divided {
			parts[ranks[i]] = part
		}
	}
	return parts
}

// sizeOfSetSteps returns the number of local steps for a part of a round, and the rows that a graph needs for them. A
// larger set takes larger local steps, not more of them, or its size would count twice.
func (s *Sampler) sizeOfSetSteps(part int) (steps, rows int) {
	steps = 1
	if s.State.RoundLength() > 1 {
		steps = s.State.Local()
	}

	// Parts vary by a sample from step to step, and the last one is short. Neither should make the program build a graph.
	s.mostRows = max(s.mostRows, roundUp(part, steps)/steps)
	return steps, s.mostRows
}

// Drop gives up the step in progress. No peer contributes to it, and its samples count as missed.
func (s *Sampler) Drop() {
	n := &s.Next
	n.Dropped = true
	n.Weights.Mine = 0
	n.Parts = make([][]int, len(n.Parts))
	n.All = nil
}

// Void reports whether the step in progress has no samples, so that it is counted without a sum or an update.
func (s *Sampler) Void() bool {
	return s.HasSets() && !s.Rule.Guided && (s.Next.Dropped || s.Next.Weights.Total == 0)
}

// forfeited returns the positions of a batch that neither this step nor a later one will use: those that each set
// misses, and those beyond the ends of streams.
func (s *Sampler) forfeited(batch []int) (missed [][]int, beyond []int) {
	layout := s.State.Layout()
	missed = layout.Split(without(batch, [][]int{s.Next.All}))

	for k, unused := range missed {
		exist := countBelow(unused, s.Next.end(k))
		beyond = append(beyond, unused[exist:]...)
		missed[k] = unused[:exist]

		comesAgain := len(s.holders[layout[k].Name]) > 0 && !s.Next.Dropped && !s.Rule.Guided
		if comesAgain {
			missed[k] = nil
		}
	}
	return missed, beyond
}

// settled returns the positions that the step in progress uses or forfeits, and whether it ends the epoch.
func (s *Sampler) settled() (positions []int, endsEpoch bool) {
	st := s.State
	if !s.HasSets() {
		return s.Next.All, len(s.Next.All) == st.left()
	}

	batch := st.batch()
	missed, beyond := s.forfeited(batch)
	positions = slices.Concat(append(missed, beyond, s.Next.All)...)
	if !st.Layout().Streams() {
		return positions, len(positions) == st.left()
	}

	leavesNothing := len(positions) == len(batch) && len(batch) >= len(st.Back)
	return positions, leavesNothing && s.StreamsEnd(st.Epoch, st.Cursor+len(batch)-len(st.Back))
}

// commitSets adds what the step in progress has missed, and the sets that have joined, to the saved State.
func (s *Sampler) commitSets() {
	st := s.State
	if s.IsPrivate() && !s.Next.Dropped {
		s.countPrivateSteps()
	}

	if b := s.Next.Guided; s.Rule.Guided {
		s.Next.Missed, _ = s.forfeited(st.Layout().In(b.Epoch).Between(b.First, b.First+b.Size))
	} else {
		s.Next.Missed, _ = s.forfeited(st.batch())
	}

	st.Sets = slices.Concat(st.Sets, st.Joined) // a copy, since Upcoming commits steps on a shallow copy of the State
	st.Joined = nil
	for k, missed := range s.Next.Missed {
		st.Sets[k].Missed += len(missed)
	}
}

// Due returns how many samples of a guided batch exist, and belong to sets that have a peer.
func (s *Sampler) Due(b Batch) (due int) {
	layout := s.State.Layout().In(b.Epoch)
	for k, positions := range layout.Split(layout.Between(b.First, b.First+b.Size)) {
		if len(s.holders[layout[k].Name]) > 0 {
			due += countBelow(positions, s.Next.end(k))
		}
	}
	return due
}

// countBelow returns how many of some ascending positions are less than end.
func countBelow(positions []int, end int) int {
	n, _ := slices.BinarySearch(positions, end)
	return n
}
