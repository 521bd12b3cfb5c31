package elastic

import (
	"context"
)

// flush is the feature that schedules whole steps. With error feedback or local steps a peer holds something
// that the state lacks, such as residuals. A whole step sends all of it, so that a checkpoint or a change of
// the view loses nothing. The peers agree on the number of the next whole step in their reports.
type flush struct {
	noHooks
	m *member
}

func (f *flush) attach(m *member) feature {
	f.m, m.sampler.Flush.Carries = m, m.replica.choice != nil && m.replica.choice.Carries()
	return f
}

// fillReport appends the step that this peer wants to be whole, inverted so that the earliest wins; 0: none.
func (f *flush) fillReport(gen *generation, _ *report, words []uint64) []uint64 {
	if n := f.wants(gen); n > 0 {
		return append(words, ^n)
	}
	return append(words, 0)
}

// wants returns that step. Reports are read after the next step, so it is at least the one after that.
func (f *flush) wants(gen *generation) uint64 {
	s, disk := &f.m.sampler, &f.m.disk
	if !s.Flush.Carries {
		return 0
	}
	known, soon := s.Steps, s.Steps+2
	if s.Flush.Next == s.Steps+1 {
		known++ // what is due by then has its whole step
	} else if s.Flush.Asked || gen.writesCheckpoints && disk.Overdue() { // not where the disk was busy: bits would depend on that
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

// Carries is called once by all peers, before the first step, in programs that carry something from step to
// step which is not in the State and differs between peers: the residuals of a codec, or updates that were
// not sent yet.
//
// From then on Weights.Whole tells all peers in the same step to send everything: in the last step before a
// change of the view, before a checkpoint, at the end of each call of Shards, and after AskWhole. So a join,
// a drain or a checkpoint may come a few steps later. What a peer carries is still lost if it dies, or if its
// loop ends before those of the others.
func (g *Group) Carries() { g.sampler.Flush.Carries = true }

// AskWhole lets one of the next steps be whole on all peers, if one of them asks: within
// a step or two, or twenty where they take less than 5 ms. It is for the goroutine that
// trains, in programs that call Carries. Without Shards only the program knows which step
// is its last, and asks in time.
func (g *Group) AskWhole() { g.sampler.AskWhole() }
