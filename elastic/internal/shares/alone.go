package shares

import "time"

const (
	behindTime = 20 * time.Second // of steps that the fastest peer alone would make sooner, until that is said
	behindPart = 4                // by a quarter at least
)

// An Alone finds out whether peers together are slower than the fastest of them would be alone.
type Alone struct {
	lasts time.Duration // it is otherwise than was said last
	slow  bool          // was said last
}

// Update takes for how long steps were made since the last look, what each has taken, and what it would take
// the fastest peer alone. It reports whether to say that the run is slower: once, until that has changed.
func (a *Alone) Update(passed, step, alone time.Duration) bool {
	if slow := step > alone+alone/behindPart; slow == a.slow || alone <= 0 {
		a.lasts = 0
		return false
	}
	if a.lasts += passed; a.lasts < behindTime {
		return false
	}
	a.lasts, a.slow = 0, !a.slow
	return a.slow
}
