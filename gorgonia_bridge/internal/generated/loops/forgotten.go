package loops

import "math"

// A forgotten is a form of a habit that passes a variable from step to step, and does not give it to Keep. A process that begins
// late lacks its value.
type forgotten struct {
	habit, form string
	// showsAfter is the number of steps after which the inputs or the rates so far show that the program has such a variable.
	showsAfter int
}

// never is for a variable that has no effect in most steps. Only a peer that has its value can notice a process without it.
const never = math.MaxInt

var forgottens = []forgotten{
	{"order", "by a forgotten generator", 2 * Steps},
	{"order", "by a forgotten cursor", 2},
	{"order", "by a forgotten cursor for each epoch", 2},
	{"recurrence", "in a forgotten slice", 2},
	{"rate", "by a forgotten factor", 2 * Steps},
	{"rate", "by a forgotten counter", 2},

	{"updates", "by a forgotten counter", never},
	{"target period", "by a forgotten counter", never},
	{"stopping", "by a forgotten patience", never},
	{"reset", "forgotten", never},
}

// Forgets reports whether the program has state that a late process lacks. After showsAfter steps, such a process can be
// refused without a peer to compare it with.
func (h Habits) Forgets() (forgets bool, showsAfter int) {
	for _, f := range forgottens {
		if h.Has(f.habit, f.form) {
			forgets = true
			showsAfter = max(showsAfter, f.showsAfter)
		}
	}
	return forgets, showsAfter
}
