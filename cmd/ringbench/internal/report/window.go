package report

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
)

// A measurement has usualSteps steps. It may have as few as fewestSteps if they take more than slowTime, or if the
// program ends. The warm-up before it is a quarter as long.
const (
	usualSteps  = 20
	fewestSteps = 3
	slowTime    = 5 * time.Second
)

// A history holds the totals that the peers of one run have reported.
type history struct {
	peers     int
	leastTime time.Duration

	byPeer map[string][]event.Totals
	// steps is the last step that was made with all peers.
	steps uint64
}

// add records the totals of a step, unless peers were missing in it.
func (h *history) add(t event.Totals) error {
	if t.Size > h.peers {
		return fmt.Errorf("the run has %d peers: set the number of peers only with ringbench's -n", t.Size)
	}
	if t.Size < h.peers {
		return nil
	}

	// A new view interrupts the training, so the warm-up starts again.
	earlier := h.byPeer[t.ID]
	if len(earlier) > 0 && earlier[0].View != t.View {
		earlier = nil
	}
	h.byPeer[t.ID] = append(earlier, t)
	h.steps = max(h.steps, t.Steps)

	// A peer that rejoins has a new ID.
	if len(h.byPeer) > h.peers {
		return errors.New("a peer was lost during the measurement: on a busy host, give ringrun a longer -silence")
	}
	return nil
}

// isComplete reports whether all peers have been measured for long enough.
func (h *history) isComplete() bool {
	for _, totals := range h.byPeer {
		if _, _, complete := h.window(totals); !complete {
			return false
		}
	}
	return len(h.byPeer) == h.peers
}

// window returns the totals of one peer between which it is measured. If they are not complete, the warm-up is the
// first fifth of the steps.
func (h *history) window(totals []event.Totals) (from, to event.Totals, complete bool) {
	first, last := totals[0], totals[len(totals)-1]

	warm := slices.IndexFunc(totals, func(t event.Totals) bool { return h.spans(first, t, 0.25) })
	if warm >= 0 && h.spans(totals[warm], last, 1) {
		return totals[warm], last, true
	}

	warm = slices.IndexFunc(totals, func(t event.Totals) bool { return t.Steps-first.Steps >= (last.Steps-first.Steps)/5 })
	return totals[warm], last, false
}

// spans reports whether two totals are at least that fraction of a measurement apart.
func (h *history) spans(from, to event.Totals, fraction float64) bool {
	steps := float64(to.Steps-from.Steps) / fraction
	seconds := (to.Elapsed - from.Elapsed) / fraction

	enoughSteps := steps >= usualSteps || (steps >= fewestSteps && seconds >= slowTime.Seconds())
	return enoughSteps && seconds >= h.leastTime.Seconds()
}

// measurement returns the means over the peers. It does not set Scaling.
func (h *history) measurement() (Measurement, error) {
	m := Measurement{Peers: h.peers, Short: !h.isComplete()}
	if len(h.byPeer) < h.peers {
		return m, errors.New("the program has ended without a training step of all peers: check that its loop uses ringrun")
	}

	hosts := map[string]bool{}
	var trained, commits float64
	for _, totals := range h.byPeer {
		from, to, _ := h.window(totals)
		if to.Steps-from.Steps < fewestSteps {
			return m, fmt.Errorf("the program has ended after step %d, too soon to be measured: let it train longer", h.steps)
		}

		weight := 1 / float64(to.Steps-from.Steps) / float64(h.peers)
		m.StepMS += 1e3 * weight * (to.Elapsed - from.Elapsed)
		m.ComputingMS += 1e3 * weight * (to.Computing - from.Computing)
		m.ReducingMS += 1e3 * weight * (to.Reducing - from.Reducing)
		m.ApplyingMS += 1e3 * weight * (to.Applying - from.Applying)
		m.Sent += weight * float64(to.Sent-from.Sent)
		m.sentWithin += weight * float64(to.SentWithin-from.SentWithin)
		m.overlappingMS += 1e3 * weight * (to.Overlapping - from.Overlapping)
		if to.Overlapping < 0 {
			m.overlappingMS = -1
		}

		// A peer in reserve skips steps, and counts only the work of those that it commits.
		trained += to.Trained - from.Trained
		commits += float64(to.Commits - from.Commits)

		m.Unit = to.Unit
		m.isWrapped = to.CallBatches > 0
		m.Slowed = cmp.Or(m.Slowed, to.Why)
		m.Batch = max(m.Batch, to.Batch)
		m.Link = cmp.Or(m.Link, (*elastic.StatusLink)(to.Link))
		hosts[to.Host] = true
	}

	if trained == 0 {
		return m, errors.New("the program's steps have no samples that ringrun can count: let it take its batches from ringrun")
	}
	m.PerStep = trained / commits
	m.Hosts = len(hosts)

	idleMS := max(0, m.StepMS-m.ComputingMS-m.ApplyingMS)
	m.CommunicatingMS = min(idleMS, 1e3*h.commonIdleTime())
	m.WaitingMS = idleMS - m.CommunicatingMS
	return m, nil
}

// commonIdleTime returns the seconds of a step in which no peer computes: the idle time of the peer that is idle least,
// since that one has waited for nobody. It may be another peer in each step, so each step has its own minimum.
func (h *history) commonIdleTime() float64 {
	first, last := uint64(0), uint64(math.MaxUint64)
	for _, totals := range h.byPeer {
		from, to, _ := h.window(totals)
		first, last = max(first, from.Steps), min(last, to.Steps)
	}
	if first >= last { // one peer's reports are late, so take the last step that all have reported
		first = last - 1
	}

	least := slices.Repeat([]float64{math.Inf(1)}, int(last-first))
	for _, totals := range h.byPeer {
		// Fast steps are reported several at a time, and then each gets their mean.
		for i, to := range totals[1:] {
			from := totals[i]
			idle := (idleTime(to) - idleTime(from)) / float64(to.Steps-from.Steps)
			for step := max(from.Steps, first); step < min(to.Steps, last); step++ {
				least[step-first] = min(least[step-first], idle)
			}
		}
	}

	sum := 0.0
	for _, idle := range least {
		sum += idle
	}
	return max(0, sum/float64(len(least)))
}

func idleTime(t event.Totals) float64 { return t.Elapsed - t.Computing - t.Applying }
