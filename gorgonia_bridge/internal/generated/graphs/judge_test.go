package graphs

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"

	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
)

// A verdict is the outcome of the runs of a graph.
type verdict struct {
	// fault describes the first thing that one of our machines has got wrong, or is empty.
	fault string

	// plainFault is the same for Gorgonia, apart from what the traps explain.
	plainFault string

	// traps has the rows of the traps that Gorgonia has fallen into.
	traps map[string]bool

	// discard is Gorgonia's error if our machine has failed too.
	discard error

	// These are those of a record of the divided run.
	plans      []*divide.Plan
	hasFactors bool
}

// judge runs a graph on Gorgonia's machine and on ours. Where they differ, ours must agree with the reference. The peers of a divided
// run must then agree with the machine that has computed alone.
func judge(g *graph) verdict {
	theirs, alone := runAlone(g, plain), runAlone(g, takenOver)
	if theirs.err != nil && alone.err != nil {
		return verdict{discard: theirs.err}
	}

	v := verdict{traps: make(map[string]bool)}
	if theirs.err != nil {
		v.blamePlain(g.trapOfFailure(), theirs.err.Error())
	}

	v.blame("alone", v.compareRuns(g, theirs, alone))
	if v.fault == "" && g.isAlsoRefitted {
		v.blame("refitted", v.compareRuns(g, theirs, runAlone(g, refitted)))
	}
	if v.fault == "" && g.loss != nil {
		peers := runDivided(g)
		v.plans, v.hasFactors = peers[0].plans, peers[0].hasFactors
		v.blame("divided", g.comparePeers(peers, alone))
	}
	if v.fault == "" && g.isAlsoSet {
		v.blame("with Set", checkSetIsRefused(g))
	}
	return v
}

// checkSetIsRefused describes a machine that runs the graph although it has a node of gorgonia.Set, or returns "".
func checkSetIsRefused(g *graph) string {
	g = g.clone()
	g.hasSet = true
	for _, r := range []record{runAlone(g, takenOver), runAlone(g, refitted), runDivided(g)[0]} {
		if r.err == nil || !strings.Contains(r.err.Error(), "gorgonia.Set of "+g.values[0].name) {
			return fmt.Sprintf("the error is %v, want one about gorgonia.Set", r.err)
		}
	}
	return ""
}

func (v *verdict) blame(run, fault string) {
	if fault != "" {
		v.fault = run + ": " + fault
	}
}

// compareRuns describes the first fault of one of our machines, or returns "".
func (v *verdict) compareRuns(g *graph, theirs, ours record) string {
	if ours.err != nil {
		return ours.err.Error()
	}

	for _, o := range observationsOf(g, ours) {
		_, hasTheirs := theirs.seen[o]
		fault := ""
		switch {
		case hasTheirs && !theirs.isOverwritten[o]:
			fault = v.compare(g, o, theirs.seen[o], ours.seen[o])
		case o.kind != innerGradient:
			fault = g.checkWithReference(o, ours.seen[o], array{})
		}

		if fault != "" {
			return fmt.Sprintf("%v: %s", o, fault)
		}
	}
	return ""
}

// compare decides which machine is right if they differ in an observation. It describes a fault of ours, or returns "".
func (v *verdict) compare(g *graph, o observation, theirs, got array) string {
	problem := g.mismatch(got, theirs)

	// Finite differences cannot decide for a result: its elements may be tied, and Gorgonia may have merged its node with another.
	if o.kind == innerGradient {
		if g.trapOf(o) != "" {
			return ""
		}
		return problem
	}

	// Machines that agree can both be wrong. One pass is enough to see that, or a mistake in the reference.
	if problem == "" && o.pass > 0 {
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

// comparePeers describes how the peers differ from a machine that has computed alone, or in any bit from each other.
func (g *graph) comparePeers(peers []record, alone record) string {
	if peers[0].err != nil {
		return peers[0].err.Error()
	}

	hasSameBits := func(x, y float64) bool { return math.Float64bits(x) == math.Float64bits(y) }
	for _, o := range observationsOf(g, alone) {
		got, isSeen := peers[0].seen[o]
		if !isSeen && o.kind == keptGradientChange { // rounding decides whether a gradient is zero
			continue
		}

		if problem := g.mismatch(got, alone.seen[o]); problem != "" {
			return fmt.Sprintf("%v: %s", o, problem)
		}
		for rank, peer := range peers {
			if !slices.EqualFunc(peer.seen[o].data, got.data, hasSameBits) {
				return fmt.Sprintf("%v: rank %d has other bits than rank 0", o, rank)
			}
		}
	}
	return ""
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
	for _, kind := range []observationKind{leafChange, nodeValue, readValue, statistics, gradientValue, innerGradient, keptChange, keptGradientChange} {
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
	case statistics:
		return g.mismatch(got, o.value.statistics(o.pass))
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
	const step = 1e-7
	if len(got.data) != sizeOf(w.shape) {
		return fmt.Sprintf("it has %d elements, want %d", len(got.data), sizeOf(w.shape))
	}

	// The differences magnify the rounding of the loss, which grows with the length of its sums.
	stepError := 1e-6
	for _, v := range g.values {
		stepError = max(stepError, 1e-6*math.Sqrt(float64(sizeOf(v.shape))/1000))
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
