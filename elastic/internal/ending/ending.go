// Package ending is the state machine for the end of a run, as one peer sees it. A State records whether the
// peer is still training, has the final state, or has left early; Saves records whether the result is written.
// The package does no I/O: elastic/end.go talks to the other peers and makes the transitions.
package ending

import (
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/membership"
	"go.uber.org/zap"
)

// A Phase is a state of that machine.
//
//	               ┌──────────── the program begins another loop ────────────┐
//	               ▼                                                         │
//	 ┌───────▶ Training ── all steps are done ─▶ Finished ── all say so ─▶ Complete
//	 │             │                                │                        ▲
//	 │             └─ the loop ends before that ─▶ Stopped ── all say so ────┘
//	 │                                              │  └── others go on ─▶ Alone
//	 └─ there is more to do after all ──────────────┘
//
//	Training, Finished, Stopped ── asked to leave ────────────────────▶ Drained
//	Training ── all peers are asked to leave ─────────────────────────▶ Disbanded
//	Training, Finished, Stopped ── the run has ended without this peer ▶ Late
type Phase int

const (
	Training  Phase = iota // the peer takes steps
	Finished               // this peer has committed all steps; others may not have
	Stopped                // its loop has ended before all steps were done
	Complete               // the run has ended, and this peer has the final state
	Drained                // it has left between two steps, as it was asked to
	Disbanded              // all peers have left in that way, so the run ends there
	Alone                  // its loop has ended, and the others go on
	Late                   // the run has ended without it
)

func (p Phase) String() string {
	return [...]string{"training", "finished", "stopped", "complete", "drained", "disbanded", "alone", "late"}[p]
}

// next lists the allowed transitions. A phase without an entry is final.
var next = map[Phase][]Phase{
	Training: {Finished, Stopped, Drained, Disbanded, Late},
	Finished: {Training, Stopped, Complete, Drained, Late},
	Stopped:  {Complete, Drained, Alone, Late},
	Complete: {Training},
}

// A State is the phase of one peer, and the data that belongs to it. Only the training goroutine changes it;
// other goroutines may call Over.
type State struct {
	Logger *zap.Logger

	Run          *membership.End        // how the run has ended, when it is Complete
	Late         *membership.EndedError // how it has ended, when this peer is Late
	LingersSince time.Time              // since when it waits for excluded peers, else zero
	Saves        Saves                  // of the result, since the run has ended
	Gone         bool                   // this peer has left the group for good

	mu     sync.Mutex // guards the fields below; the training goroutine may read phase without it
	phase  Phase
	saving bool // this peer needs the ring although it is Complete
}

// become makes a transition. It is the only place that changes the phase.
func (s *State) become(p Phase) {
	if !slices.Contains(next[s.phase], p) {
		s.Logger.DPanic("elastic: invalid transition between phases of the end", zap.Stringer("was", s.phase), zap.Stringer("is", p))
	}
	s.Logger.Debug("this peer's part in the run", zap.Stringer("was", s.phase), zap.Stringer("is", p))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.phase = p
}

// Phase returns the current phase. Call it only from the training goroutine.
func (s *State) Phase() Phase { return s.phase }

// Finish records that this peer takes no further step: it is Finished if all steps are done, else Stopped.
func (s *State) Finish(all bool) {
	p := Stopped
	if all {
		p = Finished
	}
	if s.phase != p {
		s.become(p)
	}
}

// Resume returns to Training, because there is another step.
func (s *State) Resume() {
	if s.phase != Training {
		s.become(Training)
	}
}

// Again returns to Training and forgets the previous end, because the program begins another loop.
func (s *State) Again() {
	s.Resume()
	s.Run, s.LingersSince, s.Saves = nil, time.Time{}, Saves{}
}

// Complete records that the run has ended with this peer.
func (s *State) Complete(run membership.End) {
	s.become(Complete)
	s.Run = &run
}

// Leave records that this peer leaves before the end of the run. how is Drained, Disbanded or Alone.
func (s *State) Leave(how Phase) { s.become(how) }

// Miss records that the run has ended without this peer.
func (s *State) Miss(run *membership.EndedError) {
	s.become(Late)
	s.Late = run
}

// Left reports whether this peer has left before the end, or missed it.
func (s *State) Left() bool { return s.phase > Complete }

// Saving records whether this peer is inside Group.Save, and so still needs the ring.
func (s *State) Saving(on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.saving = on
}

// Over reports whether the run has ended with this peer, so that nobody needs the ring.
// It may be called from any goroutine.
func (s *State) Over() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.phase == Complete && !s.saving || s.phase == Disbanded
}

// Saves tracks whether the result of the run is written. All peers call Group.Save after the end, maybe
// several times for several files. A peer that gets no further view, and does not know that the result is
// written, writes it too, since all peers have the same state.
//
//	first of the view     the others
//	writes                wait
//	says so ────────────▶ are done
//	dies before that ───▶ the next view: its first one writes
type Saves struct {
	asked uint64 // calls of Group.Save on this peer
	done  uint64 // writes by any peer, as far as this one knows
	owes  bool   // this peer has written, and the others may not know yet

	Writing bool // this peer is inside Write
}

// Ask counts a call of Group.Save.
func (s *Saves) Ask() { s.asked++ }

// Write calls write and, if it succeeds, marks all requested saves as done.
func (s *Saves) Write(write func() error) error {
	s.Writing = true
	defer func() { s.Writing = false }()
	err := write()
	if err == nil {
		s.done, s.owes = s.asked, true
	}
	return err
}

// Done returns how often the result was saved, for this peer's report to the others.
func (s *Saves) Done() uint64 { return s.done }

// Heard records another peer's Done. The same exchange has carried this peer's Done to the others.
func (s *Saves) Heard(done uint64) { s.done, s.owes = max(s.done, done), false }

// Written reports whether all requested saves are done.
func (s *Saves) Written() bool { return s.done >= s.asked }

// Over reports whether Group.Save may return: the result is written, and the other peers know it.
func (s *Saves) Over() bool { return s.Written() && !s.owes }
