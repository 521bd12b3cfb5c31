// Package ending is how a run ends for one of its peers, as a state machine.
package ending

import (
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/membership"
	"go.uber.org/zap"
)

// A Phase is how far a peer's part in the run has come to its end.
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
	Training  Phase = iota // steps are taken
	Finished               // this peer has committed all steps; others may not have
	Stopped                // its loop has ended before all steps were done
	Complete               // the run has ended, and this peer holds what all others do
	Drained                // it has left between two steps, as it was asked to
	Disbanded              // and so have all others: the run ends there
	Alone                  // its loop has ended, and the others go on
	Late                   // the run has ended without it
)

func (p Phase) String() string {
	return [...]string{"training", "finished", "stopped", "complete", "drained", "disbanded", "alone", "late"}[p]
}

// next says which phases may follow one. None follows those that are missing.
var next = map[Phase][]Phase{
	Training: {Finished, Stopped, Drained, Disbanded, Late},
	Finished: {Training, Stopped, Complete, Drained, Late},
	Stopped:  {Complete, Drained, Alone, Late},
	Complete: {Training},
}

// A State is the phase of one peer, and what belongs to it. The goroutine that trains
// changes it; others may call Over.
type State struct {
	Logger *zap.Logger

	Run          *membership.End        // how the run has ended, when it is Complete
	Late         *membership.EndedError // how it has ended, when this peer is Late
	LingersSince time.Time              // since when it waits for excluded peers, else zero
	Saves        Saves                  // of the result, since the run has ended
	Gone         bool                   // this peer has left the others for good

	mu     sync.Mutex // guards the fields below; the goroutine that trains reads phase without
	phase  Phase
	saving bool // this peer needs the others although it is Complete
}

// become changes the phase: that happens nowhere else.
func (s *State) become(p Phase) {
	if !slices.Contains(next[s.phase], p) {
		s.Logger.DPanic("elastic: an end that cannot be", zap.Stringer("was", s.phase), zap.Stringer("is", p))
	}
	s.Logger.Debug("this peer's part in the run", zap.Stringer("was", s.phase), zap.Stringer("is", p))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.phase = p
}

// Phase returns the present one. It is for the goroutine that trains.
func (s *State) Phase() Phase { return s.phase }

// Finish says that this peer takes no further step: all are done, or its loop has ended
// before that.
func (s *State) Finish(all bool) {
	p := Stopped
	if all {
		p = Finished
	}
	if s.phase != p {
		s.become(p)
	}
}

// Resume says that there is another step.
func (s *State) Resume() {
	if s.phase != Training {
		s.become(Training)
	}
}

// Again says that the program begins another loop.
func (s *State) Again() {
	s.Resume()
	s.Run, s.LingersSince, s.Saves = nil, time.Time{}, Saves{}
}

// Complete says how the run has ended, with this peer.
func (s *State) Complete(run membership.End) {
	s.become(Complete)
	s.Run = &run
}

// Leave says that this peer leaves the others before the run has ended: it is Drained,
// Disbanded or Alone.
func (s *State) Leave(how Phase) { s.become(how) }

// Miss says that the run has ended without this peer.
func (s *State) Miss(run *membership.EndedError) {
	s.become(Late)
	s.Late = run
}

// Left reports whether this peer has left before the end, or missed it.
func (s *State) Left() bool { return s.phase > Complete }

// Saving says whether this peer is inside Group.Save, and so still needs the ring.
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

// Saves track whether the result of the run is written. All peers call Group.Save after the end, maybe
// several times for several files. A peer that has no view any more, and does not know that the result is
// written, writes it: all hold the same.
//
//	first of the view     the others
//	writes                wait
//	says so ────────────▶ are done
//	dies before that ───▶ the next view: its first one writes
type Saves struct {
	asked uint64 // by this peer's program
	done  uint64 // by any peer, as far as this one knows
	owes  bool   // it has written, and the others may not know

	Writing bool // this peer is inside Write
}

// Ask says that the program wants the result to be saved once more.
func (s *Saves) Ask() { s.asked++ }

// Mine reports whether the peer of this rank is to write.
func (s *Saves) Mine(rank int) bool { return rank == 0 && !s.Written() }

// Write lets this peer write what its program has asked for.
func (s *Saves) Write(write func() error) error {
	s.Writing = true
	defer func() { s.Writing = false }()
	err := write()
	if err == nil {
		s.done, s.owes = s.asked, true
	}
	return err
}

// Done returns how often the result was saved, for the others.
func (s *Saves) Done() uint64 { return s.done }

// Heard takes another peer's Done from the last reports, which also carried this peer's.
func (s *Saves) Heard(done uint64) { s.done, s.owes = max(s.done, done), false }

// Written reports whether all is written that the program has asked for.
func (s *Saves) Written() bool { return s.done >= s.asked }

// Over reports whether the program may go on.
func (s *Saves) Over() bool { return s.Written() && !s.owes }
