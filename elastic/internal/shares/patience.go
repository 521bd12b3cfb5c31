package shares

import (
	"math"
	"slices"
	"time"
)

// A Timeout says how long the others wait for a peer that may be late, by how late it has come before.
type Timeout struct{ late []time.Duration }

const lateKept = 64 // steps

// Record takes how long after the others the peer has come, whether they have waited or not; 0: it was
// there before them.
func (p *Timeout) Record(late time.Duration) {
	if len(p.late) == lateKept {
		p.late = p.late[1:]
	}
	p.late = append(p.late, late)
}

// Wait returns after how long the others should go on without it: with that they would have got
// furthest so far. There are so many peers, a step takes so long, and so long to have the late one
// back.
func (p *Timeout) Wait(peers int, step, back time.Duration) time.Duration {
	c := costModel{float64(peers), step.Seconds(), back.Seconds()}
	// To wait on then costs as much as to go on at once does, whenever it comes.
	best := time.Duration((c.back + c.step/c.peers + c.alone() - c.step) * float64(time.Second))
	most := c.rate(p.late, best)
	for _, w := range slices.Compact(slices.Sorted(slices.Values(p.late))) {
		w = max(w+w/4, step/16) // nobody is always in time
		if r := c.rate(p.late, w); r > most {
			best, most = w, r
		}
	}
	return best
}

// A costModel takes steps together. Times are in seconds.
type costModel struct{ peers, step, back float64 }

// alone returns what a step takes without one of them.
func (c costModel) alone() float64 { return c.step * c.peers / max(c.peers-1, 1) }

// rate returns how many steps a second they make if they wait so long for one that is as late as that,
// time after time. Without it they lose what it has in hand, and then do its part until it is back,
// which it is between two steps.
func (c costModel) rate(late []time.Duration, wait time.Duration) float64 {
	steps, time := 0.0, 0.0
	for _, d := range late {
		steps++
		time += c.step + min(d, wait).Seconds()
		if d > wait {
			n := math.Ceil((d - wait).Seconds() / c.alone())
			steps += n - 1/c.peers
			time += n*c.alone() + c.back
		}
	}
	return steps / max(time, 1e-9)
}
