package batches

import (
	"bytes"
	"os"
	"slices"
	"strings"
)

// This file has what ringrun check needs of a Ring; see elastic/trials.go.

// trialVariant is how ringrun check wants this run to differ from an ordinary one.
var trialVariant = os.Getenv("RINGRUN_TRIAL_VARIANT")

// ReplaceValues overwrites some tensors, by their numbers.
func (s *ringState) ReplaceValues(values map[int][]byte, isStart bool) error {
	for number, elements := range values {
		if number >= len(s.tensors) {
			s.watchlist.replaceExtra(number-len(s.tensors), elements)
			continue
		}

		t := s.tensors[number]
		if t.kind == constantTensor && !isStart { // it may be an input
			continue
		}
		if err := t.elements().Read(bytes.NewReader(elements)); err != nil {
			return err
		}
		t.noteStart()
		if w := t.watched; w != nil && w.start.isTaken {
			w.takeStart()
		}
	}
	return nil
}

// replaceExtra overwrites one of the variables in the state that are not among its tensors.
func (l watchlist) replaceExtra(number int, elements []byte) {
	records, _ := l.records()
	records = slices.DeleteFunc(records, func(r writeRecord) bool { return !strings.HasPrefix(r.Label, "the variable") || r.Tensor != nil })
	if w := l.withID(records[number].ID); w.set(elements, false) {
		w.takeStart()
	}
}

// trialSeed is added to the seed of Rand within the body, in the run that shows whether training depends on it.
func trialSeed(batch int) int64 {
	if trialVariant == "seeds" && batch >= 0 {
		return 1
	}
	return 0
}

// becomeTrialAlone makes a new Ring act as without a launcher, if the check asks for that.
func (r *Ring) becomeTrialAlone() {
	if trialVariant == "alone" {
		r.isAlone = true
	}
}

// setStateAlone gives the group of such a Ring a state.
func (r *Ring) setStateAlone() {
	if trialVariant == "alone" {
		r.group.SetState(&r.state)
	}
}

// showWeightsAlone puts weights into that state, before the first batch. Without probes, only the arguments of VM are known.
func (r *Ring) showWeightsAlone() error {
	if trialVariant != "alone" || r.calls > 0 {
		return nil
	}

	// With PerStep and no BatchSize a step has several batches without a launcher too, so there is nothing to compare.
	if r.state.PerStep > 1 {
		r.firstMachines = nil
	}
	for _, params := range r.firstMachines {
		if err := r.state.tensors.addFrozen(params); err != nil {
			return err
		}
	}
	return r.connect()
}
