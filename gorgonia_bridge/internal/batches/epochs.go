package batches

import (
	"fmt"
	"iter"
	"os"
	"slices"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// Epochs implements the method of bridge.Ring.
func (r *Ring) Epochs(n int) iter.Seq[int] {
	return func(yield func(int) bool) {
		if r.epoch != nil || r.call != nil {
			r.Fail(refuse("Epochs was called inside a loop over Epochs or Batches: use it only for the loop directly around Batches"))
			return
		}
		if r.hasEnded && r.err == nil {
			r.Fail(refuse("Epochs was called after Close: close the Ring after the last training"))
		}

		r.epochLoops++
		r.state.variables.beginLoop()
		e := &epoch{ring: r, epochID: epochID{Loop: r.epochLoops}, count: n}
		r.epoch = e
		defer func() {
			r.epoch = nil
			r.state.variables.moveTo(r.origin())
		}()

		for ; e.Number < n && !r.hasEnded && !e.isLast; e.Number++ {
			if !r.isAlone && !e.begin() {
				break
			}
			if !yield(e.Number) {
				e.noteBreak()
				e.Number++
				break
			}
		}
		if !r.isAlone && !r.hasEnded {
			r.Fail(e.endLoop())
		}
	}
}

// An epoch is the place of this process in a loop over Epochs.
type epoch struct {
	ring *Ring
	epochID
	// count is the argument of Epochs.
	count int

	// start and kept are from the start of the epoch, and keptAtCall from that of its last call of Batches.
	start            epochStart
	kept, keptAtCall []savedKept

	// isLast is set if the run's body has left this loop in this epoch; see breakRecord.
	isLast bool
	// hasSkipped is set from leaving out epochs until the run's state is installed.
	hasSkipped bool
	// draws and hasShuffled describe the use of Ring.Rand since the last call; see shuffles.go.
	draws       int
	hasShuffled bool
}

// begin moves on to the next epoch that this process must run, and notes how that starts. It returns false if there is none.
func (e *epoch) begin() (goesOn bool) {
	r := e.ring
	err := r.enterEarly()
	if goesOn = err == nil; goesOn && r.state.pending != nil {
		goesOn, err = e.catchUp(r.state.pending)
	}
	if goesOn && err == nil {
		e.start = r.epochStart()
		e.kept, err = r.state.kept.capture()
		e.keptAtCall = e.kept
		r.state.variables.moveTo(r.origin())
	}

	r.Fail(err)
	return goesOn && err == nil
}

func (r *Ring) epochStart() epochStart {
	random, _ := r.source.MarshalBinary() // that of a PCG cannot fail
	return epochStart{Calls: r.calls, Random: random}
}

// catchUp leaves out the epochs that a state does not need. It returns false if that is the rest of the loop.
func (e *epoch) catchUp(saved *savedState) (goesOn bool, err error) {
	r := e.ring

	// What a replayed epoch has concluded from the weights of another time must not add up to an early stop.
	if r.isBehind && e.Number > 0 && len(saved.Loops) >= e.Loop {
		if err := r.state.kept.restore(e.kept); err != nil {
			return false, err
		}
	}
	r.isBehind = true

	switch {
	case len(saved.Loops) < e.Loop: // the run has counted its epochs itself, and so must this process
		return true, nil
	case saved.Epoch.Loop == e.Loop && (saved.Epoch.Number >= e.count || saved.Epoch.Number < e.Number):
		return false, errNeverCurrent
	}

	end := saved.Loops[e.Loop-1].Epochs
	if saved.Epoch.Loop == e.Loop {
		end = saved.Epoch.Number
	}
	if number, isNeeded := saved.nextReplay(e.epochID, end); isNeeded {
		e.Number = number
		return number < e.count, nil
	}
	if saved.Epoch.Loop != e.Loop {
		return false, nil
	}
	return true, e.skipTo(saved)
}

// skipTo puts this process at the start of the epoch of a state.
func (e *epoch) skipTo(saved *savedState) error {
	r := e.ring
	e.hasSkipped = saved.Epoch.Number > e.Number
	e.Number = saved.Epoch.Number
	if err := r.moveBehind(saved.Start, saved); err != nil {
		return err
	}
	if err := r.state.kept.restore(saved.keptAtEpoch); err != nil {
		return err
	}
	if e.hasSkipped {
		r.state.solvers.noteSkip()
	}

	isSpeaker := r.admission.admitIn > 0 || r.group.Rank() == 0
	keeps := slices.ContainsFunc(saved.kept, func(k savedKept) bool { return !k.IsTotal })
	if e.hasSkipped && isSpeaker && !keeps {
		fmt.Fprintf(os.Stderr, "bridge: this process begins at epoch %d. Variables such as a best loss have their initial values, unless they are given to Ring.Keep\n", e.Number)
	}
	return nil
}

// moveBehind gives the program what it would have after some epochs, as far as a later state knows that.
func (r *Ring) moveBehind(start epochStart, saved *savedState) error {
	r.calls = start.Calls
	if err := r.source.UnmarshalBinary(start.Random); err != nil {
		return fmt.Errorf("%w: its random numbers: %v", graph.ErrState, err)
	}
	if err := r.state.kept.restore(saved.kept); err != nil {
		return err
	}
	return r.state.variables.lend(saved.variables)
}

// noteBreak is called when the program leaves the loop over Epochs.
func (e *epoch) noteBreak() {
	if s := &e.ring.state; s.Break != nil && s.Epoch == e.epochID {
		s.Break.EndsEpochs = true
	}
}

// endLoop records how the loop has ended, or takes that from a state that is beyond it.
func (e *epoch) endLoop() error {
	r := e.ring

	// A peer that has missed no step may have got the state of the next call already. Its own values are right until then.
	saved := r.state.pending
	if saved == nil || !r.isBehind {
		record := r.state.loopRecord(e.Loop)
		record.End, record.Epochs = new(r.epochStart()), e.Number
		return nil
	}

	if len(saved.Loops) >= e.Loop && saved.Loops[e.Loop-1].End != nil {
		return r.moveBehind(*saved.Loops[e.Loop-1].End, saved)
	}
	return nil
}

// loopRecord returns that of a loop over Epochs, which may be new.
func (s *ringState) loopRecord(loop int) *loopRecord {
	for len(s.Loops) < loop {
		s.Loops = append(s.Loops, loopRecord{})
	}
	return &s.Loops[loop-1]
}

// origin returns where the program is.
func (r *Ring) origin() origin {
	at := origin{isSolo: r.solo != nil}
	if c := r.call; c != nil && c.step != nil {
		at.InBody, at.Call, at.Batch = true, c.name, c.step.batch
	}
	if r.epoch != nil {
		at.Epoch = r.epoch.epochID
	}
	return at
}

// checkCatchingUp is called when the code after a finished call of Batches has run. A program that has asked Current
// by then, or has used Save, is prepared for that.
func (r *Ring) checkCatchingUp() {
	if r.asksIfCurrent {
		return
	}

	remedy := "count the epochs with Ring.Epochs"
	if r.epochLoops > 0 {
		remedy = "Epochs cannot leave these calls out, so evaluate only if Ring.Current is true"
	}
	shuffles := func(record loopRecord) bool { return record.Shuffles }
	if saved := r.state.pending; r.epoch != nil && saved != nil && slices.ContainsFunc(saved.Loops, shuffles) {
		remedy = "Epochs leaves these calls out if each epoch's order comes from Ring.Rand().Perm, or if the slice of Shuffle is kept"
	}
	r.warnOnce("this process passes through calls of Batches that the run has finished. The code between them sees the weights of another time, "+
		"and may overwrite a saved model or stop early: %s; give Ring.Keep the variables that you decide by, and write files in Ring.Save", remedy)
}
