package shares

import (
	"math"
	"slices"
	"time"
)

// This file is the policy for a straggler, a peer that is late again and again. A Detector finds it, and a
// Timeout computes how long the others wait before they skip it in a step; elastic/straggler.go calls both.
//
// A peer is suspected when its late steps cost a good part of the time, and much more than those of any other
// peer. The counts below are calls of Detector.Update.

const (
	lateLoss    = 150 // per mille of the time, on average over lateMean updates
	lateMean    = 4
	lateUpdates = 2   // updates with a late step until a peer is suspected
	calmUpdates = 25  // updates without one until it no longer is
	vainUpdates = 5   // updates that still lose time, until skipping is given up
	restUpdates = 150 // updates for which no peer is suspected then
)

// A Detector finds the straggler of a group, if there is one.
type Detector struct {
	suspect int       // the suspect's rank + 1; 0: none
	lost    []average // by each peer
	calm    int       // updates in a row without a late step of the suspect
	vain    int       // updates that lost time although the suspect could be skipped
	rest    int       // updates until a peer may be suspected again
}

// An average is the moving average of the time that a peer has lost.
type average struct {
	perMille int
	losses   int // updates with a loss since the average was last small
}

func (a *average) add(lost int) {
	if lost > 0 {
		a.losses++
	}
	if a.perMille += (lost - a.perMille) / lateMean; a.perMille < lateLoss/lateMean {
		*a = average{perMille: a.perMille}
	}
}

// Update takes the time that each peer has lost lately, per mille, and whether the suspect was skipped in a
// step. It returns the rank of the suspect from now on, or -1.
func (s *Detector) Update(lost []int, skipped bool) int {
	s.rest = max(s.rest-1, 0)
	if s.suspect > 0 {
		s.reviewSuspect(lost[s.suspect-1], skipped)
		return s.suspect - 1
	}
	if len(s.lost) != len(lost) {
		s.lost = make([]average, len(lost))
	}
	worst, second := 0, 0
	for i := range lost {
		s.lost[i].add(lost[i])
		if l := s.lost[i].perMille; l > s.lost[worst].perMille {
			worst, second = i, s.lost[worst].perMille
		} else if i != worst {
			second = max(second, l)
		}
	}
	// If all peers lose about as much, none is a straggler.
	if w := s.lost[worst]; w.perMille >= lateLoss && w.perMille >= 2*second && w.losses >= lateUpdates && s.rest == 0 {
		*s = Detector{suspect: worst + 1}
	}
	return s.suspect - 1
}

// reviewSuspect decides whether the suspect remains one.
func (s *Detector) reviewSuspect(lost int, skipped bool) {
	switch {
	case skipped:
		s.calm, s.vain = 0, 0
	case lost >= lateLoss:
		s.calm = 0
		s.vain++
	default:
		s.calm++
	}
	if s.vain >= vainUpdates {
		*s = Detector{rest: restUpdates}
	} else if s.calm >= calmUpdates {
		*s = Detector{}
	}
}

// A Timeout chooses how long to wait for a straggler, from its recent delays.
type Timeout struct{ late []time.Duration }

const lateKept = 64 // steps

// Record takes how long after the others the straggler arrived, whether they waited or not; 0: before them.
func (p *Timeout) Record(late time.Duration) {
	if len(p.late) == lateKept {
		p.late = p.late[1:]
	}
	p.late = append(p.late, late)
}

// Wait returns the timeout that would have given the most steps per second with the recorded delays. It takes
// the number of peers, the time of a step, and the time to bring a skipped peer back.
func (p *Timeout) Wait(peers int, step, back time.Duration) time.Duration {
	c := costModel{float64(peers), step.Seconds(), back.Seconds()}
	// The first candidate is the time after which waiting has cost as much as skipping would have.
	best := time.Duration((c.back + c.step/c.peers + c.alone() - c.step) * float64(time.Second))
	most := c.rate(p.late, best)
	for _, w := range slices.Compact(slices.Sorted(slices.Values(p.late))) {
		w = max(w+w/4, step/16) // a margin, since no peer is always on time
		if r := c.rate(p.late, w); r > most {
			best, most = w, r
		}
	}
	return best
}

// A costModel predicts the speed of a group with one straggler. Times are in seconds.
type costModel struct{ peers, step, back float64 }

// alone returns the time of a step without the straggler.
func (c costModel) alone() float64 { return c.step * c.peers / max(c.peers-1, 1) }

// rate returns the steps per second with this timeout, if the straggler has these delays in successive steps. When
// it is skipped its part of that step is lost, and the others do its part until it is back.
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
