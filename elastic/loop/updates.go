package loop

import (
	"fmt"
	"math"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// The optimizer is the program's own code, and ringrun cannot see its variables. But it can see what each update does to a few
// weights. That reveals counters and moments that the program has not given to Keep, when they begin anew after a checkpoint.

// The rules of an elastic.Update. Each may have weight decay.
const (
	// byGradient is SGD, and the first step with momentum.
	byGradient = "gradient"
	// bySign is the first step of Adam, RMSProp and AdaGrad.
	bySign = "sign"
)

// An updateProbe has the first elements of one parameter, from before an update.
type updateProbe struct {
	param             *param
	weights, gradient []float64
}

// A probe reads at most mostProbed elements, and prefers a parameter with at least leastProbed.
const (
	leastProbed = 8
	mostProbed  = 64
)

// probedParam returns the smallest parameter that is large enough. That is usually a bias, whose gradient is never sparse.
func (m *model) probedParam() *param {
	best := &m.params[0]
	for i := range m.params {
		p := &m.params[i]
		size, bestSize := p.weights.Len(), best.weights.Len()
		if (bestSize < leastProbed && size > bestSize) || (size >= leastProbed && size < bestSize) {
			best = p
		}
	}
	return best
}

// probesUpdates reports whether each step is one update of one model, by the program's own optimizer.
func (t *Trainer) probesUpdates() bool {
	return len(t.nets) == 1 && len(t.model.learners) == 0 && t.group.Local() <= 1
}

// beginUpdate is called just before Step returns true.
func (t *Trainer) beginUpdate() {
	p := &t.probe
	if p.param == nil {
		p.param = t.model.probedParam()
	}
	p.weights = appendFirst(p.weights[:0], p.param.weights)
	p.gradient = appendFirst(p.gradient[:0], p.param.gradient)
}

func appendFirst(to []float64, x array.Array) []float64 {
	for i := range min(x.Len(), mostProbed) {
		to = append(to, x.At(i))
	}
	return to
}

// endUpdate is called when the program has made its update. It refuses a resumed run that has lost state.
func (t *Trainer) endUpdate() error {
	update, isKnown := t.probe.describe()
	isKnown = isKnown && t.probesUpdates()
	restart := elastic.NoRestart
	if isKnown {
		restart = elastic.NoteUpdate(t.group, update)
	}

	keepsNothing := len(t.model.items.Names()) == 0
	lost := ""
	switch {
	case restart == elastic.RuleRestart && !t.model.items.HasVector():
		lost = "the optimizer has lost its moments, or another state: give them to Keep before the loop"
	case restart == elastic.RateRestart && keepsNothing:
		lost = "the learning rate has gone back to its first value: compute it from Group().Steps(), or give its counter to Keep"
	}
	if lost != "" {
		return elastic.Refuse(t.group, fmt.Errorf("loop: the run cannot resume after step %d, because %s. Then start again with -checkpoint-anew", elastic.CommittedSteps(t.group), lost))
	}

	// Plain SGD has no moments to lose. Of any other update too little is known.
	if !t.hinted && keepsNothing && update.Rule != byGradient && elastic.Resumed(t.group) && elastic.Eldest(t.group) {
		t.group.Warn(fmt.Sprintf("loop: training resumes from a checkpoint after step %d, and the program has given nothing to Keep. "+
			"If its optimizer has moments or counts steps, these have begun anew", elastic.CommittedSteps(t.group)))
	}
	t.hinted = true
	return nil
}

// leastSignal is the ratio of a squared move to the squared rounding of the weights at which a rate has three digits.
const leastSignal = 2e6

// describe finds the rule of the update. isKnown is false if the weights have moved too little to tell.
func (p *updateProbe) describe() (u elastic.Update, isKnown bool) {
	precision := 0x1p-52
	if p.param.weights.Size() == 4 {
		precision = 0x1p-23
	}

	var moves, signs [mostProbed]float64
	var moved, rounding float64
	for i, before := range p.weights {
		after := p.param.weights.At(i)
		moves[i] = before - after
		if g := p.gradient[i]; g != 0 {
			signs[i] = math.Copysign(1, g)
		}

		moved += moves[i] * moves[i]
		rounding += precision * precision * max(before*before, after*after)
	}
	if !(moved > leastSignal*rounding) {
		return u, false
	}

	n := len(p.weights)
	for _, candidate := range []struct {
		rule      string
		direction []float64
	}{{byGradient, p.gradient}, {bySign, signs[:n]}} {
		rate, miss, explained := fit(moves[:n], candidate.direction, p.weights)
		if miss <= 4*rounding+1e-6*moved {
			return elastic.Update{Rule: candidate.rule, Rate: rate}, explained > leastSignal*rounding
		}
	}
	return u, true
}

// fit finds the rate with which moves is closest to rate·direction + decay·weights, and returns the squared distance.
// explained is the squared length of the part of moves that only the rate accounts for.
func fit(moves, direction, weights []float64) (rate, miss, explained float64) {
	dd, dw, ww := dot(direction, direction), dot(direction, weights), dot(weights, weights)
	md, mw := dot(moves, direction), dot(moves, weights)

	// Two unknowns would fit any two elements.
	rate = md / dd
	decay := 0.0
	if determinant := dd*ww - dw*dw; len(moves) > 2 && determinant > 1e-9*dd*ww {
		rate = (md*ww - mw*dw) / determinant
		decay = (mw*dd - md*dw) / determinant
		dd = determinant / ww
	}

	for i, move := range moves {
		rest := move - rate*direction[i] - decay*weights[i]
		miss += rest * rest
	}
	return rate, miss, rate * rate * dd
}

func dot(a, b []float64) (sum float64) {
	for i := range a {
		sum += a[i] * b[i]
	}
	return sum
}
