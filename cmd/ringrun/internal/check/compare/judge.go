package compare

import (
	"math"
	"slices"
	"strings"
)

// The type of the weights does not bound the rounding errors. Under autocast a float32 model rounds like bfloat16, Adam
// makes a whole update out of a gradient that is only rounding, and the last bit decides on which side of a ReLU a sample
// falls. So a gap beyond the type's tolerance is only a suspect. Both runs are then repeated with slightly other weights:
// a fault gives nearly the same gap again, while rounding gives an unrelated one.

// These are fractions of an update, or of a value that is not a weight.
const (
	float64Tolerance = 1e-9
	float32Tolerance = 1e-4
	// coarseTolerance is for 16 bits, in which the factor 1/n of a mean is up to 0.4 % off in every step alike.
	coarseTolerance = 2e-2
	// MostRounding is the largest typical gap that may pass for rounding.
	MostRounding = 0.25
)

const (
	// window is the number of steps before and after a gap from which its noise is taken.
	window = 8
	// margin is how many times larger than any noise a fault must be.
	margin = 3
	// typicalMargin is the same for the median noise.
	typicalMargin = 8
	// coarseSteps is how often a gap must repeat under coarse rounding, where one sign may well flip in both pairs of runs.
	coarseSteps = 3
	// similarity is the distance, relative to their size, up to which two gaps are similar. Unrelated ones have 1.4.
	similarity = 0.7
	// fewElements is the most for which unrelated gaps are often similar.
	fewElements = 8
)

// Tolerance returns the fraction up to which a gap needs no explanation.
func (c *Comparison) Tolerance() float64 {
	if c.epsilon == epsilons["F64"] {
		return float64Tolerance
	}
	return float32Tolerance
}

// Suspects returns the gaps beyond the Tolerance.
func (c *Comparison) Suspects() (suspects []Gap) {
	// Any rounding changes opaque bytes.
	hasRounding := !c.HasEqualWeights()

	// If the updates agree as a whole, single tensors and their moments may round more. That saves large models two runs.
	agrees := hasRounding && c.Typical() <= c.Tolerance() && c.Largest() <= typicalMargin*c.Tolerance()

	for _, g := range c.Gaps {
		tolerance := c.Tolerance()
		if agrees && (g.Kind.IsWeight() || (g.Kind == Tensor && strings.HasPrefix(g.Name, "optimizer"))) {
			tolerance = coarseTolerance
		}
		if g.exceeds(g.Size, tolerance) && !(g.Kind == Opaque && hasRounding) {
			suspects = append(suspects, g)
		}
	}
	return suspects
}

// A Repetition is what a second pair of runs has shown of the suspects.
type Repetition struct {
	// Faults have come again.
	Faults []Gap
	// Doubts have too, but are decisions such as the best epoch, which coarse rounding can tip twice alike.
	Doubts []Gap
	// Tolerance is the fraction below which a fault would not have been found.
	Tolerance float64
}

// IsCoarse reports whether the program rounds more than float32 usually does.
func (r Repetition) IsCoarse() bool { return r.Tolerance > typicalMargin*float32Tolerance }

type place struct {
	name string
	step int
}

func (g Gap) place() place { return place{g.Name, g.Step} }

func byPlace(gaps []Gap) map[place]Gap {
	all := make(map[place]Gap, len(gaps))
	for _, g := range gaps {
		all[g.place()] = g
	}
	return all
}

// Repeated judges the suspects by the comparison of the same two runs with slightly other weights. has16Bits is set if
// the runs are known to round differently in 16 bits, whatever the type of their weights.
func (c *Comparison) Repeated(again *Comparison, has16Bits bool) Repetition {
	first, second := byPlace(c.Gaps), byPlace(again.Gaps)
	steps := min(len(c.Totals), len(again.Totals))
	n := noise{at: map[place]float64{}, loudest: map[string]float64{}}
	for _, g := range slices.Concat(c.Gaps, again.Gaps) {
		if at := g.place(); g.Step <= steps {
			n.at[at] = first[at].difference.minus(second[at].difference).length()
			n.loudest[g.Name] = max(n.loudest[g.Name], n.at[at])
		}
	}
	r := Repetition{Tolerance: coarseTolerance}
	if !has16Bits && c.epsilon <= epsilons["F32"] {
		r.Tolerance = c.measureTolerance(n.at)
	}

	// A gap is distinct if it is the same in both pairs. A fault that selects rows, as the hardest of a batch, selects some
	// others with other weights. Its gaps are only similar, but in many steps.
	size := func(g Gap) float64 { return min(g.Size, second[g.place()].Size) }
	isDistinct := func(g Gap) bool { return size(g) > margin*n.around(g) }
	isSimilar := func(g Gap) bool {
		return g.Kind.IsWeight() && g.Len() > fewElements && n.at[g.place()] < similarity*size(g)
	}
	repeated := slices.DeleteFunc(c.Suspects(), func(g Gap) bool { return !g.exceeds(size(g), r.Tolerance) })
	distinct, similar := countByName(repeated, isDistinct), countByName(repeated, isSimilar)

	for _, g := range repeated {
		switch {
		case isSimilar(g) && similar[g.Name] > max(steps/3, coarseSteps):
			r.Faults = append(r.Faults, g)
		case !isDistinct(g):
		case !r.IsCoarse():
			r.Faults = append(r.Faults, g)
		case !g.IsFloat() || math.IsInf(g.Size, 0):
			r.Doubts = append(r.Doubts, g)
		case distinct[g.Name] >= min(coarseSteps, steps):
			r.Faults = append(r.Faults, g)
		}
	}
	return r
}

// noise has the distances between the gaps of two pairs of runs, and the largest for each name.
type noise struct {
	at      map[place]float64
	loudest map[string]float64
}

// around returns the largest noise near a gap. A few numbers may agree for a while by chance, so for them all steps count.
func (n noise) around(g Gap) (loudest float64) {
	if g.Len() <= fewElements {
		return n.loudest[g.Name]
	}
	for step := g.Step - window; step <= g.Step+window; step++ {
		loudest = max(loudest, n.at[place{g.Name, step}])
	}
	return loudest
}

func countByName(gaps []Gap, counts func(Gap) bool) map[string]int {
	all := map[string]int{}
	for _, g := range gaps {
		if counts(g) {
			all[g.Name]++
		}
	}
	return all
}

// measureTolerance derives a tolerance from the typical noise of the weights, in the first steps that have any.
func (c *Comparison) measureTolerance(noise map[place]float64) float64 {
	var fractions []float64
	for _, g := range c.Gaps {
		// The other weights also move a large fault, which says nothing about rounding. It may be the only gap.
		isLargeFault := g.Size > max(MostRounding*g.scale, margin*noise[g.place()])
		if g.Kind.IsWeight() && g.scale > 0 && g.Step <= c.Gaps[0].Step+2*window && !isLargeFault {
			fractions = append(fractions, max(noise[g.place()]-g.floor, 0)/g.scale)
		}
	}
	return min(max(typicalMargin*median(fractions), c.Tolerance()), coarseTolerance)
}

// ExceedsChance reports whether the updates from a step on differ by far more than random numbers explain. chance compares
// two runs that differ only in those. Later steps do not count, since chance may have changed a decision by then.
func (c *Comparison) ExceedsChance(chance *Comparison, from int) bool {
	last := min(from+coarseSteps-1, len(c.Totals), len(chance.Totals))
	if last < from {
		return false
	}

	loudest := 0.0
	begin := max(from-1-window, 0)
	for _, t := range slices.Concat(chance.Totals[begin:min(last+window, len(chance.Totals))], c.Totals[begin:from-1]) {
		loudest = max(loudest, t.Size)
	}
	isExplained := func(t Total) bool { return t.Size <= margin*loudest+MostRounding*t.Scale }
	return !slices.ContainsFunc(c.Totals[from-1:last], isExplained)
}

// Unexplained returns those gaps between two files that exceed a tolerance. If rounding is not nil, a gap must also exceed
// those of its tensors with as many elements, of which the file may have a copy.
func Unexplained(gaps []Gap, tolerance float64, rounding *Comparison) []Gap {
	loudest := map[int]float64{}
	if rounding != nil {
		for _, g := range rounding.Gaps {
			if g.IsFloat() && !math.IsInf(g.Size, 0) {
				loudest[g.Len()] = max(loudest[g.Len()], g.Size)
			}
		}
	}

	return slices.DeleteFunc(slices.Clone(gaps), func(g Gap) bool {
		lastBits := epsilons[g.Type] * g.Whole
		return !g.exceeds(g.Size-lastBits-margin*loudest[g.Len()], tolerance)
	})
}
