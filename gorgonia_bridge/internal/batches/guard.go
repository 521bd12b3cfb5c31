package batches

import (
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
)

// A pass delivers a gradient with a NaN or an infinity as it is, since the program may look for that itself. But if the step
// then makes a weight NaN or infinite, all peers undo it.

// A guard has the model from before such an update.
type guard struct {
	// why names the peer and the weight at which it began.
	why string
	// floats has the memory of the variables and of the kept slices, and values what that held.
	floats, values []array.Array
	solvers        []savedSolver
}

// guardAgainst is guardWith for what this peer has found itself. own names a gradient, or is "".
func (s *step) guardAgainst(own string) error {
	if own == "" {
		return s.guardWith("")
	}

	r := s.call.ring
	why, err := elastic.NotFinite(r.ctx, r.group, nil, own)
	if err != nil {
		return err
	}
	return s.guardWith(why)
}

// guardWith is called after each pass. why is "" if its gradients are finite.
func (s *step) guardWith(why string) (err error) {
	r := s.call.ring
	r.isSuspect = why != ""
	if why == "" || s.guard != nil {
		return nil
	}

	g := &guard{why: why}
	for _, v := range r.state.variables.list() {
		if v.Binding != newTensorInSteps || v.IsTrained {
			g.floats = append(g.floats, floatsOf(v.value()))
		}
	}
	for _, k := range r.state.kept.all {
		var a array.Array
		a.F32, _ = k.given.([]float32)
		a.F64, _ = k.given.([]float64)
		g.floats = append(g.floats, a)
	}
	for _, a := range g.floats {
		g.values = append(g.values, cloneArray(a))
	}

	for _, solver := range r.state.solvers.all {
		saved := savedSolver{solverRecord: solver.solverRecord, write: solver.inner.Saver()}
		if err := saved.encode(); err != nil {
			return err
		}
		g.solvers = append(g.solvers, saved)
	}
	s.guard = g
	return nil
}

// undoIfSpoiled is called after the body.
func (s *step) undoIfSpoiled() error {
	r := s.call.ring
	g := s.guard
	if g == nil {
		r.undone = 0
		return nil
	}

	weights := slices.DeleteFunc(r.state.variables.list(), func(v *variable) bool { return !v.IsTrained })
	if !slices.ContainsFunc(weights, func(v *variable) bool { return !isFinite(floatsOf(v.value())) }) {
		r.undone = 0
		return elastic.Spoiled(r.group, g.why, 0)
	}

	// A moving average has followed the weights. Whatever else the body has written since the pass stays.
	isWeight := map[*byte]bool{}
	for _, v := range weights {
		if memory := memoryOf(v.value()); len(memory) > 0 {
			isWeight[&memory[0]] = true
		}
		clear(v.accumulated())
	}
	for i, a := range g.floats {
		if a.Len() > 0 && (isWeight[&a.Bytes()[0]] || !isFinite(a)) {
			a.CopyFrom(g.values[i])
		}
	}

	for i, saved := range g.solvers {
		solver := r.state.solvers.all[i]
		options := solver.inner.Tuning.Values()
		if err := solver.restore(saved); err != nil {
			return err
		}
		solver.inner.Tuning.Set(options)
	}
	r.undone++
	return elastic.Spoiled(r.group, g.why, r.undone)
}

func cloneArray(a array.Array) array.Array {
	return array.Array{F32: slices.Clone(a.F32), F64: slices.Clone(a.F64)}
}

// statisticsOf returns the memory of the running means and variances.
func statisticsOf(norms []*gorgonia.BatchNormOp) (all []array.Array) {
	for _, op := range norms {
		mean, variance := op.Stats()
		all = append(all, floatsOf(mean), floatsOf(variance))
	}
	return all
}

// preserveStatistics returns a function that gives the running statistics their present values again.
func preserveStatistics(norms []*gorgonia.BatchNormOp) (restore func()) {
	statistics := statisticsOf(norms)
	values := make([]array.Array, len(statistics))
	for i, a := range statistics {
		values[i] = cloneArray(a)
	}

	return func() {
		for i, a := range statistics {
			a.CopyFrom(values[i])
		}
	}
}

func areStatisticsFinite(norms []*gorgonia.BatchNormOp) bool {
	return !slices.ContainsFunc(statisticsOf(norms), func(a array.Array) bool { return !a.Finite() })
}
