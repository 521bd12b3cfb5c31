package shares

import "time"

const (
	sureOf     = 1                // looks at steps that all peers make, before fewer are tried
	pays       = 10               // a tenth of the time is worth it
	periods    = 60               // without the reserve, until it is measured again what steps of all take
	firstPause = 20 * time.Second // until it is tried again when it did not pay; then twice as long
	mostPause  = 10 * time.Minute
)

// A Reserve says whether steps are made sooner if some peers of a host, which has fewer processors than
// peers, hold the state and do nothing else. Like a Balance it comes to the same on all peers.
type Reserve struct {
	all   time.Duration // what a step of all peers takes
	looks int           // at such steps
	few   time.Duration // what the first steps without the reserve have taken since; 0: there were none
	made  int           // periods without it
	pause time.Duration // until the next trial
	last  time.Duration // pause
}

// WithAll takes what a step of all peers takes, and for how long there were only such steps. It reports whether those that
// follow are to be made without the reserve.
func (r *Reserve) WithAll(step, passed time.Duration) bool {
	if r.pause = max(r.pause-passed, 0); r.looks == 0 || step < r.all {
		r.all = step
	}
	r.looks++
	return r.looks >= sureOf && r.pause == 0
}

// WithFew takes what a step has taken without the reserve. It reports whether to go on so.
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

// Idle says who is in reserve: on a host with fewer processors for its peers than peers, those of the highest ranks.
// It returns nil if nobody would be.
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
