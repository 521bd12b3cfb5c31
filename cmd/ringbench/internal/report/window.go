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
	// longestEpoch is Run.LongestEpoch.
	longestEpoch time.Duration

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
		if from, to, complete := h.window(totals); !complete || h.awaitsEpoch(from, to) {
			return false
		}
	}
	return len(h.byPeer) == h.peers
}

// awaitsEpoch reports whether a window lacks the work between two epochs, although an epoch is short enough.
func (h *history) awaitsEpoch(from, to event.Totals) bool {
	if to.Epochs.Begun > from.Epochs.Begun || to.Course.PerEpoch == 0 {
		return false
	}

	rate := (to.Trained - from.Trained) / (to.Elapsed - from.Elapsed)
	return max(to.Course.PerEpoch, to.Epochs.Work)/rate <= h.longestEpoch.Seconds()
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
//
// A window has whole boundaries of epochs, but seldom whole epochs. So the steps within epochs are measured apart, and each
// then gets its share of the extra time that a boundary takes.
func (h *history) measurement() (Measurement, error) {
	m := Measurement{Peers: h.peers}
	if len(h.byPeer) < h.peers {
		return m, errors.New("the program has ended without a training step of all peers: check that its loop uses ringrun")
	}

	hosts := map[string]bool{}
	var windows [][]event.Totals
	var trained, commits, boundarySeconds float64
	for _, totals := range h.byPeer {
		from, to, isComplete := h.window(totals)
		if to.Steps-from.Steps < fewestSteps {
			return m, fmt.Errorf("the program has ended after step %d, too soon to be measured: let it train longer", h.steps)
		}

		// A program that has ended in its first epoch has no work between epochs.
		m.CoversEpoch = m.CoversEpoch || to.Epochs.Begun > from.Epochs.Begun || h.awaitsEpoch(from, to)
		m.Short = m.Short || !isComplete
		m.addPeer(from, to)

		steps, extra := withinEpochs(totals, from, to)
		m.addSteps(steps[0], steps[len(steps)-1])
		windows = append(windows, steps)
		boundarySeconds += extra / float64(h.peers)

		// A peer in reserve skips steps, and counts only the work of those that it commits.
		trained += to.Trained - from.Trained
		commits += float64(to.Commits - from.Commits)
		hosts[to.Host] = true
	}

	if trained == 0 {
		return m, errors.New("the program's steps have no samples that ringrun can count: let it take its batches from ringrun")
	}
	m.PerStep = trained / commits
	m.Hosts = len(hosts)

	idleMS := max(0, m.StepMS-m.ComputingMS-m.ApplyingMS)
	m.CommunicatingMS = min(idleMS, 1e3*commonIdleTime(windows))
	m.WaitingMS = idleMS - m.CommunicatingMS
	if m.course.PerEpoch > 0 {
		m.addBetweenEpochs(1e3 * boundarySeconds * m.PerStep / m.course.PerEpoch)
	}
	return m, nil
}

// withinEpochs returns a peer's totals in a window, without the steps at the boundaries of epochs. extra is the number of
// seconds by which the steps of one boundary are longer than usual. Epochs of one or two steps cannot be taken apart so, and
// their totals stay as they are.
func withinEpochs(totals []event.Totals, from, to event.Totals) (steps []event.Totals, extra float64) {
	steps = slices.DeleteFunc(slices.Clone(totals), func(t event.Totals) bool { return t.Steps < from.Steps })
	first, last := from.WithinEpochs(), to.WithinEpochs()
	boundaries := to.Epochs.Begun - from.Epochs.Begun
	if boundaries == 0 || last.Steps == first.Steps {
		return steps, 0
	}

	for i, t := range steps {
		steps[i] = t.WithinEpochs()
	}
	usualStep := (last.Elapsed - first.Elapsed) / float64(last.Steps-first.Steps)
	asUsual := usualStep * float64(to.Steps-from.Steps)
	return steps, max(0, to.Elapsed-from.Elapsed-asUsual) / float64(boundaries)
}

// addSteps adds one peer's part of the mean times.
func (m *Measurement) addSteps(from, to event.Totals) {
	weight := 1e3 / float64(to.Steps-from.Steps) / float64(m.Peers)
	m.StepMS += weight * (to.Elapsed - from.Elapsed)
	m.ComputingMS += weight * (to.Computing - from.Computing)
	m.ReducingMS += weight * (to.Reducing - from.Reducing)
	m.ApplyingMS += weight * (to.Applying - from.Applying)
	m.BeforePassMS += weight * (to.Course.BeforePass - from.Course.BeforePass)
	m.AfterPassMS += weight * (to.Course.AfterPass - from.Course.AfterPass)

	m.overlappingMS += weight * (to.Overlapping - from.Overlapping)
	if to.Overlapping < 0 {
		m.overlappingMS = -1
	}
}

// addPeer adds what one peer has reported besides its times.
func (m *Measurement) addPeer(from, to event.Totals) {
	weight := 1 / float64(to.Steps-from.Steps) / float64(m.Peers)
	m.Sent += weight * float64(to.Sent-from.Sent)
	m.sentWithin += weight * float64(to.SentWithin-from.SentWithin)

	m.Unit = to.Unit
	m.Batch = max(m.Batch, to.Batch)
	m.Threads = max(m.Threads, to.Course.Threads)
	m.Slowed = cmp.Or(m.Slowed, to.Why)
	m.Link = cmp.Or(m.Link, (*elastic.StatusLink)(to.Link))

	m.isWrapped = to.CallBatches > 0
	m.hasReserve = m.hasReserve || 2*(to.Commits-from.Commits) < to.Steps-from.Steps
	if to.Course.PerEpoch >= m.course.PerEpoch { // a peer in reserve has counted only a part of an epoch
		m.course = to.Course
	}
}

// commonIdleTime returns the seconds of a step in which no peer computes: the idle time of the peer that is idle least,
// since that one has waited for nobody. It may be another peer in each step, so each step has its own minimum.
func commonIdleTime(windows [][]event.Totals) float64 {
	first, last := uint64(0), uint64(math.MaxUint64)
	for _, totals := range windows {
		first, last = max(first, totals[0].Steps), min(last, totals[len(totals)-1].Steps)
	}
	if first >= last { // one peer's reports are late, so take the last step that all have reported
		first = last - 1
	}

	least := slices.Repeat([]float64{math.Inf(1)}, int(last-first))
	for _, totals := range windows {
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
