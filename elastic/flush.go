package elastic

import "context"

// A flush is a step that leaves nothing out, in programs that carry something from step to step
// which only they have: what a codec has left out, say. The peers agree on the number of the next
// one after each step.
type flush struct {
	noHooks
	m *member
}

func (f *flush) attach(m *member) feature { f.m = m; return f }

// fillReport appends the number of the step that this peer wants to be whole, inverted, so that the
// largest is of the first; 0: none.
func (f *flush) fillReport(gen *generation, _ *report, words []uint64) []uint64 {
	if n := f.wants(gen); n > 0 {
		return append(words, ^n)
	}
	return append(words, 0)
}

// wants returns that number. Reports are heard after the next step, so it is one after that.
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

// Carries is called once, before the first step, by programs that carry something from
// step to step which the State does not have and other peers do not: what a codec has left
// out, or what was learned and not sent yet. All peers call it.
//
// From then on Weights.Whole tells all of them in the same step to leave nothing out, so
// that nothing is lost with a peer that leaves, or with all of them: in the last step
// before the view changes, before a checkpoint, and of each call of Shards, and when a
// program asks. So a join, a drain and a checkpoint may come a few steps later. Nobody
// knows that a peer will die: what it alone had is lost, as is what it had when its loop
// ended before those of the others.
func (g *Group) Carries() { g.sampler.Flush.Carries = true }

// AskWhole lets one of the next steps be whole on all peers, if one of them asks: within
// a step or two, or twenty where they take less than 5 ms. It is for the goroutine that
// trains, in programs that call Carries. Without Shards only the program knows which step
// is its last, and asks in time.
func (g *Group) AskWhole() { g.sampler.Flush.Asked = true }
