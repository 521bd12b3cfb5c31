package graphs

import (
	"os"
	"slices"
	"strings"
	"testing"

	"gorgonia.org/gorgonia"
)

// A trap is a case in which plain Gorgonia is wrong or fails. It excuses only Gorgonia: our machines must be right.
//
// The manual has further traps, in which both machines are wrong, and which the ops avoid. Views need no entry either: see
// the machineKind plain.
type trap struct {
	// row is the beginning of the trap's row in the manual.
	row string

	effect effect

	// strikes reports whether the trap applies to a value.
	strikes func(g *graph, v *value) bool
}

// An effect is what a trap may do. A wrong value or gradient also excuses those that are computed from it.
type effect int

const (
	wrongValue effect = 1 << iota
	wrongGradient
	failure
)

var traps = []trap{
	{"`Dropout(x, p)`", wrongGradient, func(_ *graph, v *value) bool { return v.function == "Dropout" && !v.isRandom }},
	{"`Sum`, `Mean` or `Max` of four axes", wrongValue | failure, func(_ *graph, v *value) bool {
		return slices.Contains([]string{"Sum", "Mean", "Max"}, v.function) && beginsAtThirdOfFour(v.operands[0], v.options[0].([]int))
	}},
	{"a broadcast of four axes", wrongGradient | failure, func(g *graph, v *value) bool {
		return g.loss != nil && len(v.shape) == 4 && slices.Max(append(repeatedAxes(v), 0)) == 2
	}},
	{"`ByIndices` of a vector", wrongGradient | failure, func(g *graph, v *value) bool {
		return g.loss != nil && v.function == "ByIndices" && (len(v.shape) == 1 || v.options[0].(int) > 0)
	}},
	{"`ByIndices` on an inner axis", wrongValue | failure, func(_ *graph, v *value) bool {
		return v.function == "ByIndices" && v.options[0].(int) > 0 && v.options[0].(int) < len(v.shape)-1
	}},
	{"`Max` of equal elements", wrongGradient, func(_ *graph, v *value) bool { return v.function == "Max" && hasTies(v) }},
	{"`InverseSqrt` or `Log2`", wrongGradient, func(_ *graph, v *value) bool { return v.function == "InverseSqrt" || v.function == "Log2" }},
	{"`CTCLoss`", wrongGradient, func(_ *graph, v *value) bool {
		return v.function == "CTCLoss" && v.options[0] == gorgonia.ReductionMean
	}},
	{"`BatchNorm` of images in evaluation mode", wrongGradient, func(_ *graph, v *value) bool {
		return v.function == "BatchNorm" && v.options[0] == "evaluating" && sizeOf(v.shape[2:]) > 1
	}},
	{"an elementwise operation after `Reshape(x)`", wrongValue, func(g *graph, v *value) bool {
		sharing := where(g.values, func(x *value) bool { return x.owner() == v.owner() })
		isOverwritten := func(x *value) bool {
			return slices.ContainsFunc(g.readersOf(x), isElementwise) || (g.loss != nil && isElementwise(x))
		}
		isReshaped := len(sharing) > 1 || (len(g.readersOf(v)) > 1 && slices.ContainsFunc(g.readersOf(v), v.isRepeatedBy))
		return isReshaped && slices.ContainsFunc(sharing, isOverwritten)
	}},
	{"two broadcast additions in a row", wrongGradient, func(g *graph, v *value) bool {
		isSum := func(x *value) bool { return addsBroadcast(x) || x.function == "Add" || x.function == "Sub" }
		return addsBroadcast(v) && g.anySource(v, isSum, func(x *value) bool { return x != v && addsBroadcast(x) })
	}},
	{"a vector with a matrix of one row or column", wrongValue | wrongGradient | failure, func(_ *graph, v *value) bool {
		isMixed := len(v.operands) == 2 && len(v.operands[0].shape)*len(v.operands[1].shape) == 2
		return isMixed && v.isElementwise && !strings.HasPrefix(v.function, "Broadcast")
	}},
	{"a `Slice` with one element", failure, func(_ *graph, v *value) bool {
		return v.function == "Slice" && len(v.shape) > 0 && sizeOf(v.shape) == 1
	}},
}

func TestTrapsAreInTheManual(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/go/gorgonia.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, trap := range traps {
		if !strings.Contains(string(page), "\n| "+trap.row) {
			t.Errorf("no row of the table of traps begins with %q", trap.row)
		}
	}
}

// beginsAtThirdOfFour reports whether Gorgonia reduces x with a loop that is right only for the second axis.
func beginsAtThirdOfFour(x *value, axes []int) bool { return len(x.shape) == 4 && axes[0] == 2 }

// repeatedAxes returns the axes along which a call broadcasts. Its gradient sums over them, from the last one on.
func repeatedAxes(v *value) []int {
	var axes []int
	switch {
	case strings.HasPrefix(v.function, "Broadcast"):
		for _, axis := range slices.Concat(v.options[0].([]byte), v.options[1].([]byte)) {
			axes = append(axes, int(axis))
		}
	case v.function == "BatchNorm" || v.function == "GroupNorm":
		axes = where(otherAxes(v.shape), func(axis int) bool { return v.shape[axis] > 1 })
	}
	return axes
}

// isRepeatedBy reports whether v is the smaller operand of a broadcast, which first reshapes it.
func (v *value) isRepeatedBy(reader *value) bool {
	for i, operand := range reader.operands {
		if operand == v && strings.HasPrefix(reader.function, "Broadcast") && reader.options[i].([]byte) != nil {
			return true
		}
	}
	return false
}

func addsBroadcast(v *value) bool {
	return slices.Contains([]string{"BroadcastAdd", "BroadcastSub", "BatchNorm", "GroupNorm"}, v.function)
}

// owner returns the value whose memory v has on the plain machine.
func (v *value) owner() *value {
	for v.function == "Reshape" || v.function == "Iop" || (v.function == "Dropout" && !v.isRandom) {
		v = v.operands[0]
	}
	return v
}

func isElementwise(v *value) bool { return v.isElementwise }

// trapOf returns the row of a trap that explains why the plain machine has got an observation wrong, or "".
func (g *graph) trapOf(o observation) string {
	switch o.kind {
	case gradientValue, innerGradient:
		return g.findTrap(wrongValue|wrongGradient, g.sourcesOf(g.loss, isAny))
	case leafChange:
		return g.findTrap(wrongValue, map[*value]bool{o.value: true})
	}
	return g.findTrap(wrongValue, g.sourcesOf(o.value, isAny))
}

// trapOfFailure returns the row of a trap that explains why the plain machine has failed, or "".
func (g *graph) trapOfFailure() string {
	all := make(map[*value]bool)
	for _, v := range g.values {
		all[v] = true
	}
	return g.findTrap(failure, all)
}

func (g *graph) findTrap(effects effect, among map[*value]bool) string {
	for _, t := range traps {
		isStruck := func(v *value) bool { return among[v] && t.strikes(g, v) }
		if t.effect&effects != 0 && slices.ContainsFunc(g.values, isStruck) {
			return t.row
		}
	}
	return ""
}
