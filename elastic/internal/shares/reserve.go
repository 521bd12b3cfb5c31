package shares

import "time"

const (
	sureOf     = 1                // measurements of steps with all peers, before fewer are tried
	pays       = 10               // fewer peers must save a tenth of the time
	periods    = 60               // with fewer peers, until steps with all are measured again
	firstPause = 20 * time.Second // until the next trial after one that did not pay; it doubles
	mostPause  = 10 * time.Minute
)

// A Reserve decides whether steps are faster if the surplus peers of a host with too few processors stay
// idle.
type Reserve struct {
	all   time.Duration // what a step of all peers takes
	looks int           // measurements of that
	few   time.Duration // what a step took in the first period with fewer peers; 0: there was none
	made  int           // such periods
	pause time.Duration // until the next trial
	last  time.Duration // the length of the last pause
}

// WithAll takes the time of a step with all peers, and the time since the last call. It reports whether to
// begin a period with fewer peers.
func (r *Reserve) WithAll(step, passed time.Duration) bool {
	if r.pause = max(r.pause-passed, 0); r.looks == 0 || step < r.all {
		r.all = step
	}
	r.looks++
	return r.looks >= sureOf && r.pause == 0
}

// WithFew takes the time of a step in such a period. It reports whether to begin another.
func (r *Reserve) WithFew(step time.Duration) bool {
	r.made++
	switch {
	case step > r.all-r.all/pays:
		r.last = min(max(2*r.last, firstPause), mostPause)
		*r = Reserve{pause: r.last, last: r.last}
	case r.few > 0 && step > r.few+r.few/4, r.made%periods == 0: // something has changed, maybe
		*r = Reserve{last: r.last}
	default:
		if r.few == 0 {
			r.few, r.last = step, 0
		}
		return true
	}
	return false
}

// Idle returns the ranks that would be in reserve, the highest of each host with too few processors; nil:
// none.
func Idle(hosts []string, processors []int) []bool {
	out, here, some := make([]bool, len(hosts)), map[string]int{}, false
	for r, h := range hosts {
		here[h]++
		out[r] = processors[r] > 0 && here[h] > processors[r]
		some = some || out[r]
	}
	if !some {
		return nil
	}
	return out
}
