package batches

import "slices"

// This file follows the writes of the body through one attempt at a step; see watchlist.go.

// stepWrites is the part of a step for that.
type stepWrites struct {
	// window selects the parts that fingerprints cover.
	window uint64
	// runs counts the runs of the body so far.
	runs     int
	standing standing

	// earlier has the entries as they were at the Step of this peer's previous batch in the turn.
	earlier map[*watched]reading
	// afterStep has those to which a run without the update has written after its last Step.
	afterStep []*watched
	// atStep has the hashes at that Step of the entries that are written and not trained, if the peer has several batches.
	atStep map[*watched]uint64
	// options has the options of each turn's solver when the running body has returned from its Step.
	options [][]float64
}

// A reading has a hash only if the entry was known to be written.
type reading struct {
	fingerprint, hash uint64
	hasHash           bool
}

// beginWrites copies the weights that may have to be restored. The other entries have their start already.
func (s *step) beginWrites() {
	r := s.call.ring
	s.writes.window = r.group.Steps()
	if s.call.hasLeft { // it will not run the body, but has that body's last writes, which an idle peer may lack
		s.writes.standing = outsideBody
	}

	mayRepeat := len(s.mine) > 1
	for w := range r.state.watchlist.all {
		switch {
		case !w.isTrained:
		case w.isWritten || mayRepeat:
			w.takeStart()
		case w.lateIn == 0:
			w.dropStart()
		}
	}
}

// beginRun undoes the earlier runs of the attempt.
func (s *step) beginRun() {
	if s.writes.runs > 0 {
		s.undoWrites()
	}
	s.showWeights(0)

	s.writes.runs++
	s.writes.standing = outsideBody
	s.writes.options = s.writes.options[:0]
	s.mark()
}

func (s *step) undoWrites() {
	r := s.call.ring
	r.noteKnowledge(func() {
		for w := range r.state.watchlist.all {
			switch {
			case w.solver != nil:
			case w.isTrained && s.updates > 0: // these are restored by replay, or with the state from before the step
			case w.isTrained && w.differs(), w.isWritten:
				w.isWritten = true
				w.restore(&w.start)
			}
		}
	})
}

// mark is called when the Ring itself has changed the model.
func (s *step) mark() {
	for w := range s.call.ring.state.watchlist.all {
		w.mark = fingerprint(w.elements().Bytes(), s.writes.window)
	}
}

// look finds the entries that the body has changed since the last mark. It is called at each Step, and at the end.
func (s *step) look() {
	r := s.call.ring
	r.noteKnowledge(func() {
		for w := range r.state.watchlist.all {
			now := fingerprint(w.elements().Bytes(), s.writes.window)
			w.isWritten = w.isWritten || now != w.mark
			w.noteRebinding()
			w.mark = now
		}
	})
}

// enterStep is called at the start of each call of Step.
func (s *step) enterStep(turn int) error {
	for w := range s.call.ring.state.watchlist.all {
		if w.lateIn == turn+1 && w.mustAgree && w.differs() {
			return refuse("the body of the loop over Batches (%s) changes %s before Step, and had done so once before that could be undone. "+
				"Give its machine the option Ring.VM, before the loop. If it has that, the first such write came with a failure: resume from a checkpoint, and delete the newest one if this error returns", s.call.site, w.name)
		}
	}
	s.look()

	// The state may be saved while this peer waits in Step. With several turns it has a copy from before the step.
	for w := range s.call.ring.state.watchlist.all {
		if w.isTrained && w.isWritten && !w.start.isTaken && len(s.turns) == 1 && s.round == nil {
			w.lateIn = 1
		}
	}
	return nil
}

// leaveStep is called at the end of each call of Step.
func (s *step) leaveStep(solver *ringSolver) {
	s.keepLate()
	s.mark()
	s.writes.options = append(s.writes.options, solver.inner.Tuning.Values())

	if len(s.mine) > 1 && s.call.steps == len(s.turns) {
		s.writes.atStep = map[*watched]uint64{}
		for w := range s.call.ring.state.watchlist.all {
			if !w.isTrained && w.isWritten {
				s.writes.atStep[w] = hashOf(w.elements().Bytes())
			}
		}
	}
}

// keepLate copies the weights that have no start if the step is lost, since the body goes on and then runs again. What it
// has written so far stays, which is right if writing it again changes nothing. enterStep checks that.
func (s *step) keepLate() {
	if !s.isLost || s.updates > 0 || s.writes.runs == 0 {
		return
	}
	for w := range s.call.ring.state.watchlist.all {
		if w.isTrained && !w.start.isTaken {
			w.takeStart()
			w.lateIn = 1
		}
	}
}

// compareBatches is called for each of this peer's batches in a turn.
func (s *step) compareBatches() {
	if len(s.mine) < 2 {
		return
	}

	readings := map[*watched]reading{}
	for w := range s.call.ring.state.watchlist.all {
		now := reading{fingerprint: w.mark, hasHash: w.isWritten}
		if now.hasHash {
			now.hash = hashOf(w.elements().Bytes())
		}
		readings[w] = now

		before, hasEarlier := s.writes.earlier[w]
		differs := now.fingerprint != before.fingerprint || (now.hasHash && before.hasHash && now.hash != before.hash)
		w.isContested = w.isContested || (hasEarlier && differs && s.round == nil)
	}
	s.writes.earlier = readings
}

// endRun is called when the body has returned. hasUpdated is set if the step's last update was in this run.
func (s *step) endRun(hasUpdated bool) {
	l := s.call.ring.state.watchlist
	changedOptions := s.endOptions(hasUpdated)

	var afterStep []*watched
	if len(s.mine) > 1 && s.call.steps == len(s.turns) {
		afterStep = append(changedOptions, s.changedSinceStep()...)
	}
	s.look()
	if !hasUpdated {
		s.writes.afterStep = append(s.writes.afterStep, afterStep...)
		return
	}

	// After an update the same code may write other values, or write at all. But it has no reason to write less.
	for _, w := range s.writes.afterStep {
		w.isContested = w.isContested || (!slices.Contains(afterStep, w) && s.round == nil)
	}
	s.call.ring.noteKnowledge(l.keepWrites)
}

// changedSinceStep returns the entries that are not trained, and that the body has changed after its last Step.
func (s *step) changedSinceStep() (changed []*watched) {
	for w := range s.call.ring.state.watchlist.all {
		if w.isTrained || w.solver != nil {
			continue
		}

		memory := w.elements().Bytes()
		hash, hasHash := s.writes.atStep[w]
		if fingerprint(memory, s.writes.window) != w.mark || (hasHash && hashOf(memory) != hash) {
			changed = append(changed, w)
		}
	}
	return changed
}

// endOptions deals with the options that the body has set after Step, for the next step, and returns their entries.
func (s *step) endOptions(hasUpdated bool) (changed []*watched) {
	l := s.call.ring.state.watchlist
	for i, atStep := range s.writes.options {
		solver := s.turns[i].solver
		isUsedLater := slices.ContainsFunc(s.turns[i+1:len(s.writes.options)], func(t *turn) bool { return t.solver == solver })
		now := solver.inner.Tuning.Values()
		if isUsedLater || slices.Equal(bitsOfAll(now), bitsOfAll(atStep)) {
			continue
		}

		w := l.withID(optionsID(solver))
		switch {
		case !hasUpdated:
			solver.inner.Tuning.Set(atStep)
		case !w.isInput && s.round == nil:
			solver.agreed = now
		}
		if !w.isInput {
			changed = append(changed, w)
		}
	}
	return changed
}

// keepWrites makes the present values those of the state, and the start of the next step.
func (l watchlist) keepWrites() {
	for w := range l.all {
		w.lateIn = 0
		switch {
		case w.isTrained:
			w.start.isTaken = false // the next step may use its memory again
		case w.isWritten && w.solver == nil && w.differs():
			w.hasChanged = true
			w.takeStart()
		}
	}
}
