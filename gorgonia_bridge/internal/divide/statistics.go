package divide

import (
	"errors"
	"runtime"
	"sync"
	"weak"
)

// Gorgonia resets the running statistics of a batch norm in SetTraining(true), and so whenever a machine without EvalMode is
// created. That is right for a program that trains again, so it stays. But a pass must not evaluate with what is left.

var errLostStatistics = errors.New("batch norm would evaluate without its running statistics, which Gorgonia has reset in NewTapeMachine or " +
	"SetTraining(true): create that machine earlier or with gorgonia.EvalMode, or copy the op's Stats before, and call SetStats afterwards")

// hadStatistics has a weak pointer to each op that was seen with statistics. It is global, since the machine that has trained
// and the one that evaluates have only the op in common.
var hadStatistics sync.Map

// noteStatistics is called where they are about to be trained further, or to be reset.
func (g *graph) noteStatistics() {
	for _, op := range g.norms {
		if stateOf(op).isReset() {
			continue
		}

		var key any = weak.Make(op)
		if _, isKnown := hadStatistics.LoadOrStore(key, nil); !isKnown {
			runtime.AddCleanup(op, hadStatistics.Delete, key)
		}
	}
}

// checkStatistics is called before a pass.
func (g *graph) checkStatistics() error {
	for _, op := range g.norms {
		if state := stateOf(op); *state.training || !state.isReset() {
			continue
		}
		if _, isLost := hadStatistics.Load(weak.Make(op)); isLost {
			return errLostStatistics
		}
	}
	return nil
}

// isReset is also true for a new op, whose variances are 0.
func (s normState) isReset() bool {
	for i := range s.mean.Len() {
		if variance := s.variance.At(i); s.mean.At(i) != 0 || (variance != 0 && variance != 1) {
			return false
		}
	}
	return true
}
