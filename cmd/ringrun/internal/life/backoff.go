package life

import (
	"math"
	"time"
)

const (
	scoreHalf   = 10 * time.Minute // the half-life of a Score
	First       = time.Second      // the backoff after the first failure
	longestRest = time.Minute      // the longest backoff
	rested      = 0.5              // a lower score counts as no failures
)

// A Score counts the failures of a slot or host, and forgets them with time: it halves every
// scoreHalf.
type Score struct {
	score float64
	at    time.Time // when score was last updated
	Since time.Time // the first failure since the score was last below rested
}

// Add counts a failure.
func (f *Score) Add(now time.Time) {
	if f.value(now) < rested {
		f.Since = now
	}
	f.score, f.at = f.value(now)+1, now
}

func (f Score) value(now time.Time) float64 {
	if f.at.IsZero() {
		return 0
	}
	return f.score * math.Exp2(-now.Sub(f.at).Hours()/scoreHalf.Hours())
}

// Count returns the score, rounded to a number of failures.
func (f Score) Count(now time.Time) int { return int(math.Round(f.value(now))) }

// Rest returns how long the score takes to decay to rested.
func (f Score) Rest(now time.Time) time.Duration {
	v := f.value(now)
	if v <= rested {
		return 0
	}
	return time.Duration(math.Log2(v/rested) * float64(scoreHalf))
}

// steadyBackoff keeps the backoff from growing if it is not empty. The soak test sets it with the linker's -X.
var steadyBackoff string

// Pause returns the backoff after a number of failures. It doubles with each, and has ±25 % of jitter from
// chance, in [0, 1), so that workers that fail together do not all restart together.
func Pause(failures int, chance float64) time.Duration {
	if steadyBackoff != "" {
		failures = 1
	}
	d := First << min(max(failures-1, 0), 10)
	return time.Duration(float64(min(d, longestRest)) * (0.75 + chance/2))
}
