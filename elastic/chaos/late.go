package chaos

import (
	"slices"
	"strings"
)

// TooLate reports whether the text of a peer's error is one that follows from the end of its run: the peer wanted to join,
// for the first time or again, and found nobody who could let it in. That excuses the peer only if the caller knows that
// the run has ended.
func TooLate(why string) bool {
	says := func(phrase string) bool { return strings.Contains(why, phrase) }

	// The run's peers are gone, and the only ones that answer have come too late as well.
	if says("is in no group itself") && says("no process listens there") {
		return true
	}
	return slices.ContainsFunc([]string{"nobody answers", "not let in", "nobody is left who could", "nobody has answered", "hung up"}, says)
}
