package shares

import "time"

const (
	minMeasurements = 1                // measurements of steps with all peers, before fewer are tried
	pays            = 10               // fewer peers must save 1/pays of the time
	periods         = 60               // periods with fewer peers, until steps with all are measured again
	firstPause      = 20 * time.Second // until the next trial after one that saved too little; it doubles
	mostPause       = 10 * time.Minute
)

// A Reserve decides, by trial, whether steps are faster if the surplus peers of a host with too few processors
// stay idle. elastic/reserve.go reports the step time with all peers (WithAll) and after each period of about
// a second with fewer peers (WithFew), and the Reserve answers whether the next period is to begin.
type Reserve struct {
	all     time.Duration // the shortest step time with all peers
	samples int           // measurements of that
	few     time.Duration // the step time in the first period with fewer peers; 0: there was none
	made    int           // such periods
	pause   time.Duration // until the next trial
	last    time.Duration // the length of the last pause
}

// WithAll takes the time of a step with all peers, and the time since the last call. It reports whether to
// begin a period with fewer peers.
func (r *Reserve) WithAll(step, passed time.Duration) bool {
	if r.pause = max(r.pause-passed, 0); r.samples == 0 || step < r.all {
		r.all = step
	}
	r.samples++
	return r.samples >= minMeasurements && r.pause == 0
}

// WithFew takes the time of a step in such a period. It reports whether to begin another.
func (r *Reserve) WithFew(step time.Duration) bool {
	r.made++
	switch {
	case step > r.all-r.all/pays:
		r.last = min(max(2*r.last, firstPause), mostPause)
		*r = Reserve{pause: r.last, last: r.last}
	case r.few > 0 && step > r.few+r.few/4, r.made%periods == 0: // conditions may have changed: measure again
		*r = Reserve{last: r.last}
	default:
		if r.few == 0 {
			r.few, r.last = step, 0
		}
		return true
	}
	return false
}

// Idle marks the ranks that would be in reserve: the highest ranks of each host with too few processors. It
// returns nil if there are none.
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
