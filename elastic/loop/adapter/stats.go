package adapter

import (
	"fmt"
	"time"
)

// Stats reports how well this peer has overlapped communication with computation since it started.
type Stats struct {
	// Steps is the number of steps that this peer has committed.
	Steps uint64

	// Early, Held and Late count the tensor gradients of those steps.
	// Early ones were sent during the backward pass. Held
	// ones were ready during the pass, but sent after it: there was no ring yet, the pass was run twice,
	// their rows were counted, or peers share memory and one has a single CPU. Late ones were not
	// known to be ready before the end of the pass, as with Gorgonia without the option VM. Gradients of
	// scalars are sent with the averages, and are not counted.
	Early, Held, Late uint64

	// Redone counts the steps that were reduced twice, because a pass ran twice or the loop changed gradients.
	Redone uint64

	// Bytes is the total size of the gradients that were reduced over more than one peer.
	Bytes uint64

	// Buckets is the current number of buckets.
	Buckets int

	// Comm is the time for which all-reduces were in flight, including waits for slower peers.
	// Exposed is the part of Comm after the end of the pass, which no computation overlapped.
	Comm, Exposed time.Duration

	// Hint is a line of code that would make the program faster, or empty.
	Hint string
}

// Hidden returns the communication time that overlapped with passes.
func (s Stats) Hidden() time.Duration { return s.Comm - s.Exposed }

// String formats the statistics on one line.
func (s Stats) String() string {
	share := 0.0
	if s.Comm > 0 {
		share = 100 * float64(s.Hidden()) / float64(s.Comm)
	}
	per := time.Duration(max(s.Steps, 1))
	line := fmt.Sprintf("%d steps: gradients %d early, %d held, %d late, %d redone; %d buckets; a step communicates %v, %v of it exposed (%.0f%% hidden)",
		s.Steps, s.Early, s.Held, s.Late, s.Redone, s.Buckets,
		(s.Comm / per).Round(time.Microsecond), (s.Exposed / per).Round(time.Microsecond), share)
	if s.Hint != "" {
		line += "; faster with " + s.Hint
	}
	return line
}

// add counts a step that was committed.
func (s *Stats) add(step Stats, peers, bytes int) {
	s.Steps++
	s.Early += step.Early
	s.Held += step.Held
	s.Late += step.Late
	if peers > 1 {
		s.Bytes += uint64(bytes)
	}
}

// addExposed adds the time of communication after the pass.
func (s *Stats) addExposed(took time.Duration) { s.Comm, s.Exposed = s.Comm+took, s.Exposed+took }

// addTimes adds the time for which all-reduces ran, counting overlaps once. Time after from, the end
// of the pass, counts as exposed.
func (s *Stats) addTimes(f *inFlight, from time.Time) {
	var until time.Time
	for i, w := range f.works {
		began, ended := f.began[i], w.Ended()
		if began.Before(until) {
			began = until
		}
		if !ended.After(began) {
			continue
		}
		s.Comm += ended.Sub(began)
		if began.Before(from) {
			began = from
		}
		s.Exposed += max(0, ended.Sub(began))
		until = ended
	}
	if until.Before(from) {
		until = from
	}
	if f.rowsEnded.After(until) {
		s.addExposed(f.rowsEnded.Sub(until))
	}
}

// countGradients counts the step's gradients as early, held or late, before the remaining buckets start.
func (r *reducer) countGradients() {
	r.stepCounts = Stats{}
	for _, p := range r.gradients.slots {
		switch g := &r.gradients.each[p.param]; {
		case g.ready == 0:
			r.stepCounts.Late++
		case r.inFlight.comm == nil, r.inFlight.redo:
			r.stepCounts.Held++
		case r.inFlight.comm.Size() == 1, r.inFlight.started(g.bucket):
			r.stepCounts.Early++
		default:
			r.stepCounts.Held++
		}
	}
}
