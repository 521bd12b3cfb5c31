package loops

import (
	"fmt"
	"maps"
	"math"
	"slices"
)

// A Result has what a process has printed and saved, by the names of the lines.
type Result map[string]Line

// A Line has the numbers in one line of output, or in one file.
type Line struct {
	Numbers []float64
	// Step is that of the Moment.
	Step int
	// MayBeLost is set if a fault may keep all processes from printing it.
	MayBeLost bool
	IsFile    bool
}

// Tolerance is the largest difference that rounding explains.
func (h Habits) Tolerance() float64 {
	if h.Has("floats", "32") {
		return 2e-4
	}
	return 1e-8
}

// Difference describes the first number in which the result of a process differs from the wanted one, or returns "".
func (want Result) Difference(got Result, tolerance float64) string {
	for _, name := range slices.Sorted(maps.Keys(got)) {
		wanted, isWanted := want[name]
		numbers := got[name].Numbers
		switch {
		case !isWanted:
			return name + ": the plain program does not print that"
		case len(numbers) != len(wanted.Numbers):
			return fmt.Sprintf("%s: %d numbers, want %d", name, len(numbers), len(wanted.Numbers))
		}

		for i, x := range numbers {
			y := wanted.Numbers[i]
			if isEqual := math.Abs(x-y) <= tolerance || (math.IsNaN(x) && math.IsNaN(y)); !isEqual {
				return fmt.Sprintf("%s: number %d is %v, want %v", name, i, x, y)
			}
		}
	}
	return ""
}

// Missing names the first line that no process has printed, or returns "". With hadFault it passes over those that may be lost.
func (want Result) Missing(hadFault bool, all ...Result) string {
	for _, name := range slices.Sorted(maps.Keys(want)) {
		hasLine := func(got Result) bool {
			_, has := got[name]
			return has
		}
		if !slices.ContainsFunc(all, hasLine) && !(hadFault && want[name].MayBeLost) {
			return name + ": no process has printed it"
		}
	}
	return ""
}
