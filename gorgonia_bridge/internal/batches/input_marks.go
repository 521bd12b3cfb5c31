package batches

import (
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// This file notices that the inputs of a resumed run start over, for a checkpoint without a note; see forgotten.go.

// callMarks are those of the inputs of the calls at one place in the program, by their keys.
type callMarks map[string]inputMarks

// inputMarks describe one input of the first pass in each step.
type inputMarks struct {
	// First is its hash in the first step, and AtCall in the first step of the last call.
	First  uint64 `json:"first"`
	AtCall uint64 `json:"at_call"`
	// Call is the number of that call. Batch is that of the first pass, with which a call counts as beginning.
	Call  int `json:"call"`
	Batch int `json:"batch,omitempty"`

	// Varies is set once a later step of a call has had another hash than these, and Repeats once one has had one of them.
	Varies  bool `json:"varies,omitempty"`
	Repeats bool `json:"repeats,omitempty"`
	// The same for the first steps of later calls, and First.
	CallsVary   bool `json:"calls_vary,omitempty"`
	CallsRepeat bool `json:"calls_repeat,omitempty"`

	// AfterFirst and AfterCall have the hashes of the next few steps, to which replays move a forgotten cursor.
	AfterFirst []uint64 `json:"after_first,omitempty"`
	AfterCall  []uint64 `json:"after_call,omitempty"`
}

// maxMarks limits the places and the inputs that have marks, since a graph for each batch may have new names each time.
const maxMarks = 64

// maxFollowers is the usual largest number of replayed steps: the first with a graph, the last, and one with a break.
const maxFollowers = 3

func (m inputMarks) with(hash uint64, call, batch int) inputMarks {
	beginsCall := batch == m.Batch
	switch {
	case beginsCall:
		m.CallsRepeat = m.CallsRepeat || hash == m.First
		m.CallsVary = m.CallsVary || hash != m.First
		m.Call, m.AtCall, m.AfterCall = call, hash, nil
	case hash == m.First || hash == m.AtCall:
		m.Repeats = true
	default:
		m.Varies = true
	}

	if !beginsCall && len(m.AfterCall) < maxFollowers {
		m.AfterCall = append(slices.Clip(m.AfterCall), hash)
	}
	if !m.CallsVary && !m.CallsRepeat {
		m.AfterFirst = m.AfterCall
	}
	return m
}

// marks returns those of this call's place in the program, or nil if there are too many places.
func (c *call) marks() callMarks {
	if c.place == "" {
		r := c.ring
		c.place = c.loop
		if e := r.epoch; e != nil {
			c.place = fmt.Sprintf("call %d in the epochs of loop %d", r.calls-e.start.Calls, e.Loop)
		}
	}

	s := &c.ring.state
	if s.Marks == nil {
		s.Marks = map[string]callMarks{}
	}
	if s.Marks[c.place] == nil && len(s.Marks) < maxMarks {
		s.Marks[c.place] = callMarks{}
	}
	return s.Marks[c.place]
}

// objectionOfMarks says how an input of a resumed run's first pass departs from all that the run has done, or returns "".
func (s *step) objectionOfMarks(m *machine, in input) string {
	c := s.call
	r := c.ring
	marks := c.marks()
	known, isKnown := marks[in.key]
	if !isKnown || r.state.variables.isWeight(in.node.Value()) { // another graph trains it
		return ""
	}

	hash := s.inputs[in.key]
	beginsCall := s.batch == known.Batch
	neverRepeats := known.Varies && !known.Repeats
	callsNeverRepeat := known.CallsVary && !known.CallsRepeat

	// A setting or an empty hidden state can only go back to its first value.
	if floats := floatsOf(in.node.Value()); in.node.IsScalar() || (floats.Len() > 0 && graph.IsZero(floats)) {
		if hash == known.First && ((beginsCall && callsNeverRepeat) || (!beginsCall && neverRepeats)) {
			return "has its first value again"
		}
		return ""
	}

	// Labels and masks have few values, and repeat by chance. So do rows that the program draws.
	isLarger := func(other input) bool {
		theirs := marks[other.key]
		return (theirs.Varies || theirs.CallsVary) && other.node.DataSize() > in.node.DataSize()
	}
	if slices.ContainsFunc(m.others, isLarger) || r.draws.inBody {
		return ""
	}

	// One cursor may serve several calls.
	for place, theirs := range r.state.Marks {
		start := theirs[in.key]
		isOfRun := hash == start.First || (r.admission.hasReplayed && slices.Contains(start.AfterFirst, hash))

		// Another loop may have had the same rows in the same batch.
		follower := slices.Index(start.AfterCall, hash)
		isOfCall := hash == start.AtCall || (r.admission.hasReplayed && follower >= 0 && start.Batch+1+follower != s.batch)
		switch {
		case isOfCall && !beginsCall && neverRepeats && (start.Call == r.calls || (place != c.place && !r.draws.betweenCalls)):
			return "is that of an earlier batch again"
		case isOfRun && callsNeverRepeat && (beginsCall || neverRepeats) && !r.draws.betweenCalls:
			return "is that of the run's first batch again"
		case hash == start.First && !beginsCall && neverRepeats && !r.draws.betweenCalls:
			return "is that of the run's first batch again"
		}
	}

	if beginsCall && known.Varies && known.CallsRepeat && !known.CallsVary && hash != known.First && !r.draws.betweenCalls {
		return "is not the one with which all earlier calls began"
	}
	return ""
}
