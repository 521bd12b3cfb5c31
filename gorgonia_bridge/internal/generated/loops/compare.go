package loops

import (
	"fmt"
	"maps"
	"math"
	"slices"
)

// Tolerance is the largest difference that rounding explains.
func (h Habits) Tolerance() float64 {
	if h["floats"] == "32" {
		return 5e-5
	}
	return 1e-9
}

// Difference describes the first number in which the results of some processes differ from the wanted one, or returns "".
// Each line must come from some process.
func (want Result) Difference(tolerance float64, all ...Result) string {
	for _, got := range all {
		for _, name := range slices.Sorted(maps.Keys(got)) {
			if len(got[name]) != len(want[name]) {
				return fmt.Sprintf("%s: %d numbers, want %d", name, len(got[name]), len(want[name]))
			}
			for i, x := range got[name] {
				if !(math.Abs(x-want[name][i]) <= tolerance) {
					return fmt.Sprintf("%s: number %d is %v, want %v", name, i, x, want[name][i])
				}
			}
		}
	}

	for _, name := range slices.Sorted(maps.Keys(want)) {
		if !slices.ContainsFunc(all, func(got Result) bool { return got[name] != nil }) {
			return name + ": no process has printed it"
		}
	}
	return ""
}
