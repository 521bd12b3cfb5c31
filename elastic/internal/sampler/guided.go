package sampler

import "slices"

// With Rule.Guided the program chooses the batch of each step and divides it by Shares. The Sampler only keeps the
// books, for the audit, the status and checkpoints.

// A Batch is elastic.GuidedBatch, which describes the fields.
type Batch struct {
	Foreign            bool
	Epoch, First, Size int
	Parts              [][]int
	Steps              int
}

// Shares returns the weights by which the next step is to be divided.
func (s *Sampler) Shares(peers int) []int {
	s.State.peers, s.State.steps = peers, s.Steps
	s.Parts.applySchedule(s.State, peers)
	return s.Parts.Weights(peers)
}

// Claim begins this peer's part of a guided step. The step is whole (see Flush) if w.Whole is set.
func (s *Sampler) Claim(w Weights) {
	s.Next = Step{Assigned: true, Taken: true, Weights: w}
	s.streamEnd = 0
}

// Record notes which positions the guided step in progress has consumed.
func (s *Sampler) Record(b Batch) {
	if s.HasSets() { // the program has numbered the samples of the batch from b.First on
		positions := s.State.Layout().In(b.Epoch).Between(b.First, b.First+b.Size)
		for _, part := range b.Parts {
			for i := range part {
				part[i] = positions[part[i]-b.First]
			}
		}
	}

	s.Next.Guided = b
	s.Next.All = slices.Concat(b.Parts...)
	if !b.Foreign {
		s.Next.Parts = b.Parts
	}
}

// follow moves the progress to the end of a batch, and returns the epoch of that batch.
func (st *State) follow(b Batch) int {
	if !b.Foreign {
		st.Epoch = b.Epoch
		st.Cursor = min(b.First+b.Size, st.Count()) // a script's later epochs may be longer than its first
		st.Back = nil
	}
	return st.Epoch
}
