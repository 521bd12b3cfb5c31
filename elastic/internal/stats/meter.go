package stats

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/recorder"
	"github.com/ringrun/ringrun/elastic/internal/trace"
)

// A Meter measures how a peer spends its time. The training loop reports each change of phase and each
// committed step. The Meter derives the time per phase, per step and per pass (one forward and backward
// pass), for status pages and load balancing, and forwards the phases to the tracer and the black box.
// It is safe for concurrent use.
type Meter struct {
	Trace *trace.Tracer

	mu       sync.Mutex
	now      Phase
	since    time.Time
	spent    map[Phase]time.Duration
	steps    uint64
	last     time.Time // when the last step was committed
	stepTime float64   // seconds, a moving average

	longestStep time.Duration

	overlapping time.Duration // see Reading

	lived time.Time // the last sign of life
	due   time.Time // when the next Look should come; zero: none will

	computeTime computeTime
	paused      time.Duration // the total of computeTime.lost
	part        float64       // this peer's fraction of the last step's samples
	gain        float64       // see event.Commit

	box      *recorder.Recorder
	computed time.Duration   // spent[Computing] when the last step was committed
	passes   []time.Duration // time per pass in the last steps, newest last
	counted  counted
}

// A Phase is the part of a step that a peer is in.
type Phase string

const (
	Computing Phase = "computing"  // in the program's loop: forward and backward passes
	Waiting   Phase = "waiting"    // for the group to agree, or for state
	Reducing  Phase = "reducing"   // all-reduce of the gradients
	Applying  Phase = "applying"   // the solver changes the parameters
	Reserve   Phase = "in reserve" // idle for lack of processors; takes over when a peer is lost
)

const (
	lapseTime = 750 * time.Millisecond // a gap between signs of life counts as a lapse if it is longer than this…
	lateTime  = 100 * time.Millisecond // …and the next sign was overdue by this much
)

func newMeter(box *recorder.Recorder) *Meter {
	return &Meter{box: box, now: Waiting, since: time.Now(), spent: map[Phase]time.Duration{}, Trace: trace.New()}
}

// Enter changes the phase and returns the previous one.
func (m *Meter) Enter(p Phase) Phase {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	m.markAlive(now)
	was := m.now
	m.spent[was] += now.Sub(m.since)
	if was == Computing && p != Computing {
		m.overlapping += min(now.Sub(m.since), m.Trace.SinceFirstBucket(now))
	}
	m.Trace.Tell(trace.Span{Track: trace.Phases, Name: string(was), Step: m.steps}, m.since, now)
	m.now, m.since = p, now
	m.recordActivity()
	return was
}

// Look records a sign of life in the black box. The next one is due after the given time, never if 0.
func (m *Meter) Look(after time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	m.markAlive(now)
	if m.due = now.Add(after); after == 0 {
		m.due = time.Time{}
	}
	m.recordActivity()
}

// markAlive notes a sign of life. If it is long overdue, the process did not run, which is recorded in
// the black box as a lapse. The caller holds m.mu.
func (m *Meter) markAlive(now time.Time) {
	if !m.due.IsZero() && between(m.due, now) > lateTime {
		if d := between(m.lived, now); d > lapseTime {
			m.box.Hear(&event.Event{Kind: event.Lapse, Value: int64(d)})
		}
	}
	m.lived = now
}

// between returns the time from a to b, including any time in which the host was suspended.
func between(a, b time.Time) time.Duration { return max(b.Sub(a), b.Round(0).Sub(a.Round(0))) }

// Inside traces a span nested in the current phase, from began until now.
func (m *Meter) Inside(name string, began time.Time) {
	if m.Trace.On() {
		m.Trace.Tell(trace.Span{Track: trace.Inside, Name: name, Step: m.Committed()}, began, time.Now())
	}
}

// paceWeight is the weight of the newest step in the moving averages. passesKept is the number of steps
// from which usualPass is computed.
const (
	paceWeight = 0.2
	passesKept = 8
)

// committed records the end of a step. It returns the time, and the step's duration in seconds, 0 if unknown.
func (m *Meter) committed(e *event.Event) (now time.Time, took float64) {
	steps, passes := e.Steps, e.Passes
	m.Enter(Computing)
	m.Trace.Step(true)
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.last.IsZero() && steps == m.steps+1 {
		took = m.since.Sub(m.last).Seconds()
		if m.stepTime == 0 {
			m.stepTime = took
		}
		m.stepTime += paceWeight * (took - m.stepTime)
		m.longestStep = max(m.longestStep, m.since.Sub(m.last))
	}
	if m.steps > 0 && steps == m.steps+1 {
		m.addPasses(passes)
	}
	m.part, m.gain = e.Part, e.Gain
	m.computed = m.spent[Computing]
	m.steps, m.last = steps, m.since
	return m.since, took
}

// Wasted records passes that this peer computed for a step that the others committed without it.
func (m *Meter) Wasted(passes float64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.addPasses(passes)
	m.computed = m.spent[Computing]
}

// addPasses records the computing time of a step's passes. It is called with m.mu held.
func (m *Meter) addPasses(passes float64) {
	took := m.spent[Computing] - m.computed
	if passes > 0 {
		if len(m.passes) == passesKept {
			m.passes = append(m.passes[:0], m.passes[1:]...)
		}
		m.passes = append(m.passes, time.Duration(float64(took)/passes))
	}
	if len(m.passes) >= passesKept/2 {
		before := m.computeTime.lost
		m.computeTime.add(took, passes, time.Duration(float64(usualPass(m.passes))*passes))
		m.paused += m.computeTime.lost - before
	}
}

// usualPass estimates the time of a pass without stalls: the lower quartile, which ignores even frequent
// stalls, or the least of the last three, since three long passes in a row mean that the peer has slowed.
func usualPass(passes []time.Duration) time.Duration {
	return max(slices.Sorted(slices.Values(passes))[len(passes)/4], slices.Min(passes[len(passes)-3:]))
}

// A computeTime accumulates this peer's passes since the last call of takeComputeTime.
type computeTime struct {
	time   time.Duration
	passes float64
	lost   time.Duration // excess time of steps much longer than usual
	asked  time.Time     // time of that call
	took   int64         // the last known mean time of a pass, in ns
}

// longPause is how much longer than usual a step must be to count as late. It exceeds the time for which
// a cgroup's CPU quota suspends a process in each 100 ms period: such a peer is slow, not late.
const longPause = 98 * time.Millisecond

// add adds a step whose passes took d, and usually take usual.
func (w *computeTime) add(d time.Duration, passes float64, usual time.Duration) {
	if late := d - usual; late > max(usual/2, longPause) { // a stall says nothing about the peer's speed
		w.lost += late
		d = usual
	}
	w.time += d
	w.passes += passes
}

// MaxPassTime is the largest pass time that a Speed can hold, in ns: 9 minutes.
const MaxPassTime = 1<<39 - 1

// takeComputeTime returns the mean time of a full pass since the last call, in ns, or 0; and the per mille
// of that interval lost in late steps.
func (m *Meter) takeComputeTime() (took int64, lost int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	w, now := &m.computeTime, time.Now()
	if w.passes > 0 {
		took = int64(min(max(float64(w.time)/w.passes, 1), MaxPassTime))
		w.took = took
	}
	lost = int(min(1000*w.lost.Seconds()/max(now.Sub(w.asked), w.lost, 1).Seconds(), 1000))
	*w = computeTime{took: w.took, asked: now}
	return took, lost
}

// TakePassTime returns the mean time of a pass, in ns, since the last call of TakePassTime or Stats.Speed.
// If there was no pass since, it returns the previous mean.
func (m *Meter) TakePassTime() int64 {
	m.takeComputeTime()
	return int64(m.PassTime())
}

// PassTime returns the last computed mean time of a pass, or 0.
func (m *Meter) PassTime() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Duration(m.computeTime.took)
}

// Committed returns the number of committed steps.
func (m *Meter) Committed() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.steps
}

// SetSteps sets the number of committed steps after a state was loaded.
func (m *Meter) SetSteps(steps uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.steps, m.last, m.computed = steps, time.Time{}, m.spent[Computing]
}

// StepTime returns the moving average of the step time, or 0.
func (m *Meter) StepTime() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Duration(m.stepTime * float64(time.Second))
}

// LongestStep returns the longest time from one committed step to the next, or 0.
func (m *Meter) LongestStep() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.longestStep
}

// Await waits for a collective, in the phase Waiting unless it is done already.
func (m *Meter) Await(ctx context.Context, w *allreduce.Work) error {
	select {
	case <-w.Done():
	default:
		defer m.Enter(m.Enter(Waiting))
	}
	return w.Wait(ctx)
}

// Count traces the bytes sent and received in the last step, given the view's totals.
func (m *Meter) Count(epoch uint64, now allreduce.Stats) {
	if !m.Trace.On() {
		return
	}
	m.mu.Lock()
	was, step, at := m.counted, m.steps, m.last
	if was.epoch != epoch {
		was.Stats = allreduce.Stats{}
	}
	m.counted = counted{now, epoch}
	m.mu.Unlock()
	m.Trace.Tell(trace.Span{Track: trace.Counts, Name: "bytes", Step: step, Epoch: epoch, Sent: now.Sent - was.Sent, Received: now.Received - was.Received}, at, at)
}

// counted holds a view's totals at the last call of Count.
type counted struct {
	allreduce.Stats
	epoch uint64
}

// Activity returns the current activity, for a heartbeat. It also counts as a sign of life.
func (m *Meter) Activity() Activity {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.markAlive(time.Now())
	m.recordActivity()
	return m.activity()
}

// recordActivity writes the current activity to the black box. The caller holds m.mu.
func (m *Meter) recordActivity() {
	d := m.activity()
	m.box.Pulse(blackbox.Gauge{Phase: string(d.Phase), Since: m.since.UnixNano(), Step: d.Step, Bucket: uint32(d.Bucket), Buckets: uint32(d.Buckets)})
}

// activity is called with m.mu held.
func (m *Meter) activity() Activity {
	begun, last := m.Trace.Buckets()
	return Activity{m.now, m.steps, begun, last}
}

// A Reading is a snapshot of a Meter.
type Reading struct {
	Activity
	Since    time.Time
	Spent    map[Phase]time.Duration // total time in each phase
	StepTime float64                 // seconds per step
	Part     float64                 // this peer's fraction of the last step's samples
	Gain     float64                 // see event.Commit

	// Overlapping is the part of Computing that came after the first all-reduce of its step had begun.
	Overlapping time.Duration
}

// Read returns a snapshot of the meter.
func (m *Meter) Read() Reading {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	r := Reading{Activity: m.activity(), Since: m.since, Spent: maps.Clone(m.spent), StepTime: m.stepTime, Part: m.part, Gain: m.gain}
	r.Spent[m.now] += now.Sub(m.since)
	r.Overlapping = m.overlapping
	return r
}

// An Activity is a peer's progress within a step. Heartbeats carry it, so that peers know what a peer that
// they wait for is doing.
type Activity struct {
	Phase   Phase
	Step    uint64 // committed before
	Bucket  int    // all-reduces begun in this step
	Buckets int    // in the step before; 0: unknown
}

// phaseCodes numbers the phases for Word, in their order within a step.
var phaseCodes = []Phase{"", Waiting, Computing, Reducing, Applying, Reserve}

// Word packs the activity into the 64 bits of a heartbeat:
//
//	+------+--------+---------+-------+
//	| step | bucket | buckets | phase |
//	+------+--------+---------+-------+
//	  32     12       12        8       bits
//
// The step is in the highest bits, so that later words are larger; see ring.Pulse.
func (d Activity) Word() uint64 {
	code := max(slices.Index(phaseCodes, d.Phase), 0)
	return d.Step&(1<<32-1)<<32 | uint64(min(d.Bucket, 1<<12-1))<<20 | uint64(min(d.Buckets, 1<<12-1))<<8 | uint64(code)
}

// ParseActivity is the inverse of Word.
func ParseActivity(word uint64) Activity {
	d := Activity{Step: word >> 32, Bucket: int(word >> 20 & (1<<12 - 1)), Buckets: int(word >> 8 & (1<<12 - 1))}
	if code := int(word & 255); code < len(phaseCodes) {
		d.Phase = phaseCodes[code]
	}
	return d
}

// String returns a text such as "computing, step 17, last bucket 3 of 7".
func (d Activity) String() string {
	parts := []string{string(d.Phase), fmt.Sprintf("step %d", d.Step), d.Progress()}
	if d.Phase == "" {
		parts = parts[1:]
	}
	return strings.TrimSuffix(strings.Join(parts, ", "), ", ")
}

// Progress returns a text such as "last bucket 3 of 7", or "" if no buckets are known.
func (d Activity) Progress() string {
	switch {
	case d.Buckets > 0 && d.Bucket == 0:
		return fmt.Sprintf("no bucket of %d", d.Buckets)
	case d.Bucket > d.Buckets: // the first step: it is not known how many there are
		return fmt.Sprintf("last bucket %d", d.Bucket)
	case d.Bucket > 0:
		return fmt.Sprintf("last bucket %d of %d", d.Bucket, d.Buckets)
	}
	return ""
}
