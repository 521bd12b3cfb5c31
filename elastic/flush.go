package elastic

import (
	"context"
)

// flush is the feature that schedules whole steps. With error feedback or local steps a peer holds something
// that the state lacks, such as residuals. A whole step sends all of it, so that a checkpoint or a change of
// the view loses nothing. The peers agree on the number of the next whole step in their reports.
//
// All peers know in time which steps are whole, without a further message:
//
//   - The last step of each call of Shards follows from the samples.
//   - When the reports show that the view could change, the peers take one more step, which is whole, and change
//     after it (member.switchView).
//   - For a checkpoint or after AskWhole, a peer puts the number of the step into its report, and the earliest
//     number wins.
//
// A peer that dies announces nothing, so its residuals and unsent updates are lost. Its samples in committed steps
// are not used again.
type flush struct {
	noHooks
	m *member
}

func (f *flush) attach(m *member) feature {
	f.m, m.sampler.Flush.Carries = m, m.replica.choice != nil && m.replica.choice.Carries()
	return f
}

// fillReport appends the number of the step that this peer wants to be whole, or 0. The number is inverted,
// so that the maximum over all peers is the earliest step.
func (f *flush) fillReport(gen *generation, _ *report, words []uint64) []uint64 {
	if n := f.wants(gen); n > 0 {
		return append(words, ^n)
	}
	return append(words, 0)
}

// wants returns the number of that step. Reports are read one step later, so it is at least Steps+2.
func (f *flush) wants(gen *generation) uint64 {
	s, disk := &f.m.sampler, &f.m.disk
	if !s.Flush.Carries {
		return 0
	}
	known, soon := s.Steps, s.Steps+2
	if s.Flush.Next == s.Steps+1 {
		known++ // the next step is whole already, and serves a checkpoint that is due by then
	} else if s.Flush.Asked || gen.writesCheckpoints && disk.Overdue() { // not for a checkpoint that a busy disk delayed: results would depend on timing
		return soon
	}
	if next := disk.Next(known); gen.writesCheckpoints && next > 0 {
		return max(next, soon)
	}
	return 0
}

func (f *flush) readReports(_ context.Context, _ *generation, words []uint64) ([]uint64, error) {
	if words[0] > 0 {
		f.m.sampler.Flush.Next = ^words[0]
	}
	return words[1:], nil
}

// Carries declares that the program carries something from step to step that is not in the State and differs
// between peers: the residuals of a codec, or updates that were not sent yet. All peers call it once, before
// the first step.
//
// From then on Weights.Whole tells all peers in the same step to send everything: in the last step before a
// change of the view, before a checkpoint, at the end of each call of Shards, and after AskWhole. So a join,
// a drain or a checkpoint may come a few steps later. What a peer carries is still lost if it dies, or if its
// loop ends before those of the others.
func (g *Group) Carries() { g.sampler.Flush.Carries = true }

// AskWhole requests a whole step (see Weights.Whole) on all peers; one peer's request suffices. The step
// comes within one or two steps, or twenty if steps take less than 5 ms. It is for programs that call
// Carries, on the training goroutine. Without Shards only the program knows which step is its last, so it
// must ask early enough.
func (g *Group) AskWhole() { g.sampler.AskWhole() }
