package check

import (
	"math/big"
	"slices"
)

// This file chooses the steps of the faults, from a run without any. They lie in the program's first training, since a
// later one has no replacements.

// firstTraining returns the number of steps in that training.
func (r *run) firstTraining() int {
	steps := len(r.Steps)
	for _, before := range r.trainings {
		if before > 0 {
			steps = min(steps, before)
		}
	}
	return steps
}

// chooseStops returns an early stop within an epoch, after which a forgotten schedule has time to show, and a late one. That
// is before the last epoch if possible, so that the best model has been saved, and an evaluation follows.
func (r *run) chooseStops() []int {
	steps := r.firstTraining()
	if steps < 2 {
		return nil
	}

	early := r.irregularStep(steps/3, steps)
	late := r.irregularStep(3*steps/4, steps)
	for _, end := range r.epochEnds {
		if end > early && end >= steps/2 && end < steps {
			late = end
		}
	}
	hasNoResults := r.isCut && len(r.files) == 0
	if late <= early || hasNoResults {
		return []int{early}
	}
	return []int{early, late}
}

// chooseKill returns the step in which a peer is killed, or 0 if there are too few.
func (r *run) chooseKill() int {
	steps := r.firstTraining()
	if steps < 2 {
		return 0
	}

	// The newcomer is to get the state after an irregular step; see endsKillAlone. The survivor of a kill in the first step
	// would report its start again.
	last := r.irregularStep(steps/2, steps)
	if r.isOfRing() {
		return max(last, 2)
	}
	return last + 1
}

// irregularStep returns a step soon after from, and before end. A counter that starts again at a multiple of its period does
// no harm, so the step is a prime that ends no epoch, if there is one.
func (r *run) irregularStep(from, end int) int {
	everyStepEnds := len(r.epochEnds) == len(r.Steps)
	for step := from; step < (from+end+1)/2; step++ {
		if big.NewInt(int64(step)).ProbablyPrime(0) && (everyStepEnds || !slices.Contains(r.epochEnds, step)) {
			return step
		}
	}
	return max(from, 1)
}
