package loops

import "math"

// A forgotten is a form of a habit that passes a variable from step to step, and does not give it to Keep. A process that begins
// late lacks its value. A peer that has the value notices that as soon as it matters. A checkpoint has less to go by.
type forgotten struct {
	habit, form string
	// isNoted is set if the variable affects the inputs or the rate of every step, and so the note beside a checkpoint.
	isNoted bool
	// showsAfter is the number of steps after which the state's marks show that it starts over.
	showsAfter int
}

const never = math.MaxInt

var forgottens = []forgotten{
	{"order", "by a forgotten generator", true, never},
	{"order", "by a forgotten cursor", true, 2 * Steps},
	{"order", "by a forgotten cursor for each epoch", true, 2 * Steps},
	{"recurrence", "in a forgotten slice", true, 2 * Steps},
	{"rate", "by a forgotten factor", true, 0},
	{"rate", "by a forgotten counter", true, 4},

	// These have no effect in most steps, so nothing shows that a resumed run lacks them.
	{"updates", "by a forgotten counter", false, never},
	{"target period", "by a forgotten counter", false, never},
	{"stopping", "by a forgotten patience", false, never},
	{"reset", "forgotten", false, never},
}

// Forgets reports whether the program has state that a late process lacks.
func (h Habits) Forgets() bool { return len(h.forgottens()) > 0 }

func (h Habits) forgottens() (all []forgotten) {
	for _, f := range forgottens {
		if h.Has(f.habit, f.form) {
			all = append(all, f)
		}
	}
	return all
}

// CanTell reports whether a process that begins after some steps of a training, and has no peer to be compared with, can be
// refused for whatever the program forgets.
func (h Habits) CanTell(steps int, hasNote bool) bool {
	hasNote = hasNote && h.Has("skipping", "never") && steps > 1 // a note describes a pass, and no new model

	for _, f := range h.forgottens() {
		switch {
		case f.habit == "rate" && h.Has("solver", "of the program", "by hand", "new in each epoch"):
			return false // the Ring cannot read such a rate, or has never seen it change
		case f.form == "by a forgotten factor" && h.Has("trainings", "after a pretraining"):
			return false // the second solver has never had the rate to which it goes back
		case f.isNoted && hasNote:
		case f.habit == "rate" && h.Has("trainings", "after a pretraining"), f.habit == "order" && h.altersRows():
			return false // what starts over is not what the marks have
		case f.habit == "recurrence" && h.replaysSteps(): // after these the slice is no longer empty
			return false
		case steps <= f.showsAfter:
			return false
		}
	}
	return true
}

func (h Habits) altersRows() bool {
	return h.Has("feeding", "with noise") || h.Has("model", "table outside the graph")
}

// replaysSteps reports whether a late process may run the body before it has the state.
func (h Habits) replaysSteps() bool {
	return h.buildsInTheBody() || h.Has("steps", "thawed in the body") || !h.Has("skipping", "never", "some steps", "first step", "a batch with a NaN")
}
