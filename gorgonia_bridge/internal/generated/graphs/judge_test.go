package graphs

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"gorgonia.org/tensor"
)

// A verdict is the outcome of the two runs of a graph.
type verdict struct {
	// fault describes the first thing that Ring.VM has got wrong, or is empty.
	fault string

	// plainFault is the same for Gorgonia, apart from what the traps explain.
	plainFault string

	// traps has the rows of the traps that Gorgonia has fallen into.
	traps map[string]bool

	// discard is Gorgonia's error if both runs have failed.
	discard error
}

// judge runs a graph on both machines. Where they differ, Ring.VM must agree with the reference.
func judge(g *graph) verdict {
	plain, ours := runPlain(g), runWithRing(g)

	v := verdict{traps: make(map[string]bool)}
	switch {
	case ours.err != nil && plain.err != nil:
		return verdict{discard: plain.err}
	case ours.err != nil:
		return verdict{fault: ours.err.Error()}
	case plain.err != nil:
		v.blamePlain(g.trapOfFailure(), plain.err.Error())
	}

	for _, o := range observationsOf(g, ours) {
		if plain.err == nil {
			v.fault = v.compare(g, o, plain, ours)
		} else if o.kind != innerGradient && !ours.isOverwritten[o] {
			v.fault = g.checkWithReference(o, ours.seen[o], array{})
		}

		if v.fault != "" {
			v.fault = fmt.Sprintf("%v: %s", o, v.fault)
			break
		}
	}
	return v
}

// compare decides which machine is right if they differ in an observation. It describes a fault of Ring.VM, or returns "".
func (v *verdict) compare(g *graph, o observation, plain, ours record) string {
	if plain.isOverwritten[o] {
		return "" // no program can use this value
	}

	got, theirs := ours.seen[o], plain.seen[o]
	problem := g.mismatch(got, theirs)

	// Finite differences cannot decide for a result: its elements may be tied, and Gorgonia may have merged its node with another.
	if o.kind == innerGradient {
		if g.trapOf(o) != "" {
			return ""
		}
		return problem
	}

	// Machines that agree can both be wrong. One pass is enough to see that, or a mistake in the reference.
	if problem == "" && (o.pass > 0 || !g.isRefitted()) {
		return ""
	}

	wrong := g.checkWithReference(o, got, theirs)
	switch {
	case wrong != "" && problem == "":
		return wrong + ", on both machines"
	case wrong == "" && problem != "":
		v.blamePlain(g.trapOf(o), fmt.Sprintf("%v: %s", o, g.mismatch(theirs, got)))
	}
	return wrong
}

// blamePlain notes a problem of Gorgonia's machine, and the trap that explains it, or "".
func (v *verdict) blamePlain(trap, problem string) {
	if trap != "" {
		v.traps[trap] = true
	} else if v.plainFault == "" {
		v.plainFault = problem
	}
}

// observationsOf returns the observations of a run, with causes before their effects.
func observationsOf(g *graph, r record) []observation {
	var all []observation
	for _, kind := range []observationKind{leafChange, nodeValue, readValue, gradientValue, innerGradient, keptChange, keptGradientChange} {
		for pass := range g.passes {
			for _, v := range g.values {
				o := observation{kind, v, pass}
				if _, isSeen := r.seen[o]; isSeen {
					all = append(all, o)
				}
			}
		}
	}
	return all
}

// checkWithReference describes how got differs from the reference, or returns "". other is the result of the other machine.
func (g *graph) checkWithReference(o observation, got, other array) string {
	switch o.kind {
	case nodeValue, readValue:
		return g.mismatch(got, o.value.want[o.pass])
	case gradientValue:
		return g.checkGradient(o.value, o.pass, got, other)
	}
	if got.data == nil || got.norm() != 0 {
		return "there should be none"
	}
	return ""
}

// tolerance returns the error that rounding may cause in an element of an array, relative to scaleOf.
func (g *graph) tolerance() float64 {
	if g.dtype == tensor.Float32 {
		return 2e-4
	}
	return 1e-10
}

// scaleOf is finite, so that an infinity does not excuse itself.
func scaleOf(a array) float64 { return 1 + min(a.norm(), 1e6) }

// mismatch describes the largest difference between two arrays, or returns "" if they agree.
func (g *graph) mismatch(got, want array) string {
	if len(got.data) != len(want.data) {
		return fmt.Sprintf("it has %d elements, want %d", len(got.data), len(want.data))
	}
	if got.data == nil {
		return ""
	}
	if len(got.data) > 1 && !slices.Equal(got.shape, want.shape) {
		return fmt.Sprintf("it has the shape %v, want %v", got.shape, want.shape)
	}

	i := farthest(got, want)
	if math.Abs(got.data[i]-want.data[i]) <= g.tolerance()*scaleOf(want) {
		return ""
	}
	return fmt.Sprintf("element %d is %v, want %v", i, got.data[i], want.data[i])
}

// farthest returns the index at which two arrays differ most. A NaN is farther than any number.
func farthest(a, b array) int {
	distances := difference(a, b).each(math.Abs)
	largest := distances.norm()
	return max(0, slices.IndexFunc(distances.data, func(x float64) bool { return x == largest || math.IsNaN(x) }))
}

// checkGradient compares a gradient with central differences of the loss. One for each element would take too long, so it
// takes the element in which the machines differ most, and random directions, which involve all elements.
func (g *graph) checkGradient(w *value, pass int, got, other array) string {
	const step, stepError = 1e-7, 1e-6
	if len(got.data) != sizeOf(w.shape) {
		return fmt.Sprintf("it has %d elements, want %d", len(got.data), sizeOf(w.shape))
	}

	i := farthest(got, other)
	unit := zeros(w.shape)
	unit.data[i] = 1
	random := rand.New(rand.NewPCG(uint64(pass), 0))
	randomDirection := func() array {
		return unit.each(func(float64) float64 { return random.NormFloat64() / math.Sqrt(float64(len(unit.data))) })
	}

	for k, direction := range []array{unit, randomDirection(), randomDirection()} {
		lossAt := func(distance float64) float64 {
			return g.lossWith(pass, w, w.want[pass].with(direction, func(x, d float64) float64 { return x + distance*d }))
		}
		want := (lossAt(step) - lossAt(-step)) / (2 * step)
		slope := got.reshaped(w.shape).with(direction, multiply).sum(axesOf(w.shape)...).data[0]

		if math.Abs(slope-want) <= max(g.tolerance(), stepError)*scaleOf(got) {
			continue
		}
		if k == 0 {
			return fmt.Sprintf("element %d is %v, want %v", i, slope, want)
		}
		return fmt.Sprintf("in a random direction it is %v, want %v", slope, want)
	}
	return ""
}
