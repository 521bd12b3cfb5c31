package loops

import (
	"slices"
	"strings"
)

// An exception is a form of a habit with which the peers may not train the plain program's model. The run must then fail
// with this text or, if it only warns, log it. docs/go/unusual-loops.md has each.
type exception struct {
	habit, form string
	text        string
	onlyWarns   bool
}

var exceptions = []exception{
	{"weights", "noisy", "write different values to the weight", false},
	{"target period", "by b", "write different values to the variable", false},
	{"target period", "by counter", "write different values to the variable", false},
	{"target period", "by counter", "has given batch norm other numbers", false},
	{"totals", "after Step", "has changed after Step", false},
	{"recurrence", "reset in each epoch", "carry no hidden state", false},
	{"machine", "plain", "Give its machine the option Ring.VM", false},
	{"weights", "shrunk before some steps", "the first such write came with a failure", false},

	// Released programs have these habits, and some of them are right with them.
	{"target period", "by counter", "in the same way when it ran again", true},
	{"rate", "by counter", "a schedule that follows a counter", true},
	{"recurrence", "reset in each epoch", "carry no hidden state", true},
	{"gradients", "clipped", "but not for clipping", true},
	{"skipping", "break after Step", "has left the loop", true},
	{"skipping", "end after Step", "has left the loop", true},
	{"machine", "plain", "lacks the option Ring.VM", true},
}

// exceptionFor returns the exception that explains the errors of a run or, if there are none, its difference; or nil.
func (o *outcome) exceptionFor(h Habits) *exception {
	at := slices.IndexFunc(exceptions, func(e exception) bool {
		switch {
		case h[e.habit] != e.form:
			return false
		case e.onlyWarns:
			return len(o.errors) == 0 && o.logs.FilterMessageSnippet(e.text).Len() > 0
		}
		return slices.ContainsFunc(o.errors, func(err error) bool { return strings.Contains(err.Error(), e.text) })
	})
	if at < 0 {
		return nil
	}
	return &exceptions[at]
}
