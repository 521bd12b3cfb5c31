package compare

import (
	"math"
	"slices"
	"strings"
)

// A History is the states of one run.
type History struct {
	// Steps has the states of all peers after each step.
	Steps [][]Snapshot
	// Starts has the states with which the program has begun a loop, by the number of steps before it.
	Starts map[int]Snapshot
}

// before returns the state before a step, which counts from 1 on, or nil.
func (h *History) before(step int) Snapshot {
	if start, ok := h.Starts[step-1]; ok || step == 1 {
		return start
	}
	return h.Steps[step-2][0]
}

// A Gap is the difference in one entry.
type Gap struct {
	// Entry is Want or, if that is nil, Got.
	*Entry
	Want, Got *Entry
	Step      int

	// Size is their distance. It is infinite if they cannot be subtracted.
	Size       float64
	difference sketch
	// Whole is what Size is a part of: the length of the update for a weight, and otherwise that of the value.
	Whole float64

	// scale is Whole or, if that is unusually small, its usual size. Rounding errors do not shrink as training converges.
	scale float64
	// floor is the distance that the last bits of the elements make.
	floor float64
}

func newGap(step int, want, got *Entry) Gap {
	g := Gap{Entry: want, Want: want, Got: got, Step: step, Size: math.Inf(1)}
	if want == nil {
		g.Entry = got
		return g
	}

	if want.isComparable(got) {
		g.difference = got.sketch.minus(want.sketch)
		g.Size = g.difference.length()
	}
	g.Whole = want.sketch.length()
	g.scale = g.Whole

	// The last bit of a 16-bit weight is often larger than its update, and would hide any fault.
	g.floor = 4 * min(epsilons[want.Type], epsilons["F32"]) * g.Whole
	return g
}

// exceeds reports whether a distance is more than a fraction of the gap's scale.
func (g Gap) exceeds(distance, tolerance float64) bool { return distance > tolerance*g.scale+g.floor }

// Snapshots returns the gaps between two snapshots, such as the contents of two files.
func Snapshots(want, got Snapshot) []Gap {
	var gaps []Gap
	unmatched := got.byName()
	for _, e := range want {
		if other := unmatched[e.Name]; !e.equals(other) {
			gaps = append(gaps, newGap(0, e, other))
		}
	}
	for _, e := range want {
		delete(unmatched, e.Name)
	}
	for _, e := range got {
		if unmatched[e.Name] != nil {
			gaps = append(gaps, newGap(0, nil, e))
		}
	}

	if len(gaps) > 0 {
		usual := usualElements(want)
		for i, g := range gaps {
			gaps[i].scale = max(g.scale, usual[g.family()]*math.Sqrt(float64(g.Len()))/10)
		}
	}
	return gaps
}

// family returns the last part of a Tensor's name, such as "exp_avg".
func (e *Entry) family() string {
	if e.Kind != Tensor {
		return ""
	}
	return e.Name[strings.LastIndexByte(e.Name, '.')+1:] + " " + string(e.Type)
}

// usualElements returns the root mean square of the elements in each family. A gradient that is zero in theory, as that of
// a bias before a softmax, consists of rounding errors. So its moments have no scale of their own.
func usualElements(s Snapshot) map[string]float64 {
	lengths, counts := map[string]float64{}, map[string]int{}
	for _, e := range s {
		if family := e.family(); family != "" && e.Len() > 0 {
			lengths[family] = math.Hypot(lengths[family], e.sketch.length())
			counts[family] += e.Len()
		}
	}
	for family, count := range counts {
		lengths[family] /= math.Sqrt(float64(count))
	}
	return lengths
}

// A Comparison is the differences between two runs whose steps have all begun with the same weights.
type Comparison struct {
	// Gaps are in the order of the steps. Where peers differ, each is that of the peer that is furthest off.
	Gaps []Gap
	// Totals has an element for each step that both runs have made.
	Totals []Total
	// epsilon is that of the coarsest type among the trained weights.
	epsilon float64
}

// A Total sums up the weights in one step.
type Total struct {
	// Size is the distance between the runs, Scale the usual length of the update, and Length that of the weights.
	Size, Scale, Length float64
}

// Runs compares the steps of got with those of want. It leaves out the gaps for which ignores returns true.
func Runs(want, got *History, ignores func(Gap) bool) *Comparison {
	c := new(Comparison)
	means := map[string]*mean{}
	for i := range min(len(want.Steps), len(got.Steps)) {
		step := i + 1
		wanted := want.Steps[i][0]
		before := want.before(step).byName()

		var total Total
		wholes := map[string]float64{}
		for _, e := range wanted {
			whole := wholeOf(e, before[e.Name])
			wholes[e.Name] = whole
			if means[e.Name] == nil {
				means[e.Name] = new(mean)
			}
			means[e.Name].add(whole)

			if e.Kind.IsWeight() && e.IsFloat() && whole > 0 {
				c.epsilon = max(c.epsilon, epsilons[e.Type])
				total.Scale = math.Hypot(total.Scale, max(whole, means[e.Name].value()))
				total.Length = math.Hypot(total.Length, e.sketch.length())
			}
		}

		for _, g := range widestGaps(wanted, got.Steps[i]) {
			g.Step = step
			g.Whole = wholes[g.Name]
			isSetting := g.Kind == Variable && (g.Whole == 0 || !g.hasForm(g.Got))
			if isSetting || ignores(g) {
				continue
			}

			if g.Kind.IsWeight() {
				g.scale = g.Whole
				total.Size = math.Hypot(total.Size, g.Size)
			}
			g.scale = max(g.scale, means[g.Name].value())
			c.Gaps = append(c.Gaps, g)
		}
		c.Totals = append(c.Totals, total)
	}
	return c
}

// wholeOf returns Gap.Whole for an entry, given its value before the step.
func wholeOf(e, before *Entry) float64 {
	if e.Kind.IsWeight() && e.hasForm(before) {
		return e.sketch.minus(before.sketch).length()
	}
	return e.sketch.length()
}

func widestGaps(want Snapshot, peers []Snapshot) (gaps []Gap) {
	places := map[string]int{}
	for _, got := range peers {
		for _, g := range Snapshots(want, got) {
			at, isKnown := places[g.Name]
			if !isKnown {
				places[g.Name] = len(gaps)
				gaps = append(gaps, g)
			} else if g.Size > gaps[at].Size {
				gaps[at] = g
			}
		}
	}
	return gaps
}

// A mean is a running mean of the numbers other than 0. It may be nil.
type mean struct{ sum, count float64 }

func (m *mean) add(x float64) {
	if x > 0 {
		m.sum += x
		m.count++
	}
}

func (m *mean) value() float64 {
	if m == nil || m.count == 0 {
		return 0
	}
	return m.sum / m.count
}

// HasEqualWeights reports whether no weight differs at all, in any step.
func (c *Comparison) HasEqualWeights() bool {
	return !slices.ContainsFunc(c.Totals, func(t Total) bool { return t.Size > 0 })
}

// HasUpdates reports whether any step has changed a weight.
func (c *Comparison) HasUpdates() bool { return c.epsilon > 0 }

// Within returns the largest distance between the weights after any step, relative to their length.
func (c *Comparison) Within() (largest float64) {
	for _, t := range c.Totals {
		if t.Length > 0 && !math.IsInf(t.Size, 0) {
			largest = max(largest, t.Size/t.Length)
		}
	}
	return largest
}

// Typical returns the median distance between the updates, relative to their length, over the steps in which they differ.
func (c *Comparison) Typical() float64 { return median(c.fractions()) }

// Largest returns the largest such distance.
func (c *Comparison) Largest() float64 { return slices.Max(append(c.fractions(), 0)) }

func (c *Comparison) fractions() (all []float64) {
	for _, t := range c.Totals {
		if t.Size > 0 {
			all = append(all, t.Size/t.Scale)
		}
	}
	return all
}

func median(all []float64) float64 {
	if len(all) == 0 {
		return 0
	}
	slices.Sort(all)
	return all[len(all)/2]
}
