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

// A Phase is what a peer does at the moment.
type Phase string

const (
	Computing Phase = "computing"  // in the program's loop: forward and backward passes
	Waiting   Phase = "waiting"    // for the group to agree, or for state
	Reducing  Phase = "reducing"   // gradients travel
	Applying  Phase = "applying"   // the solver changes the parameters
	Reserve   Phase = "in reserve" // others have all processors, and this peer takes over when one is lost
)

const (
	lapseTime = 750 * time.Millisecond // a process did not run if it gave no sign of life for so long…
	lateTime  = 100 * time.Millisecond // …and one was overdue by so much
)

// A Meter knows in which phase a peer is and how long it has spent in each. Any
// goroutine may read it.
type Meter struct {
	Trace *trace.Tracer

	mu       sync.Mutex
	now      Phase
	since    time.Time
	spent    map[Phase]time.Duration
	steps    uint64
	last     time.Time // when the last step was committed
	stepTime float64   // seconds, a moving average

	lived time.Time // the last sign of life
	due   time.Time // when the next Look should come; zero: none will

	computeTime computeTime
	part        float64 // of the last step that this peer had
	gain        float64 // see event.Commit

	box        *recorder.Recorder
	computed   time.Duration   // spent[Computing] when the last step was committed
	passes     []time.Duration // what a pass has taken in the last steps, newest last
	reduced    time.Duration   // spent[Reducing] when the last step was committed
	reduceTime float64         // seconds of that phase a step, a moving average
	counted    counted
}

func newMeter(box *recorder.Recorder) *Meter {
	return &Meter{box: box, now: Waiting, since: time.Now(), spent: map[Phase]time.Duration{}, Trace: trace.New()}
}

// Enter changes the phase and returns the one before.
func (m *Meter) Enter(p Phase) Phase {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	m.live(now)
	was := m.now
	m.spent[was] += now.Sub(m.since)
	m.Trace.Tell(trace.Span{Track: trace.Phases, Name: string(was), Step: m.steps}, m.since, now)
	m.now, m.since = p, now
	m.recordActivity()
	return was
}

// Look is a sign of life for the black box. The next one is due after this time; 0: none is.
func (m *Meter) Look(after time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	m.live(now)
	if m.due = now.Add(after); after == 0 {
		m.due = time.Time{}
	}
	m.recordActivity()
}

// live notes a sign of life. If one was long overdue the process did not run, which goes into the black box.
// It is called with m.mu held.
func (m *Meter) live(now time.Time) {
	if !m.due.IsZero() && between(m.due, now) > lateTime {
		if d := between(m.lived, now); d > lapseTime {
			m.box.Hear(&event.Event{Kind: event.Lapse, Value: int64(d)})
		}
	}
	m.lived = now
}

// between returns the time from a to b, including any time in which the host was suspended.
func between(a, b time.Time) time.Duration { return max(b.Sub(a), b.Round(0).Sub(a.Round(0))) }

// Inside notes what was done within a phase, since a time.
func (m *Meter) Inside(name string, began time.Time) {
	if m.Trace.On() {
		m.Trace.Tell(trace.Span{Track: trace.Inside, Name: name, Step: m.Committed()}, began, time.Now())
	}
}

// paceWeight is the weight of the newest step in the moving averages. passesKept is over how many steps the
// usual time of a pass is taken.
const (
	paceWeight = 0.2
	passesKept = 8
)

// committed notes the end of a step. It returns the time, and how many seconds the step took; 0: unknown.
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
		m.reduceTime += paceWeight * ((m.spent[Reducing] - m.reduced).Seconds() - m.reduceTime)
	}
	if m.steps > 0 && steps == m.steps+1 {
		m.addPasses(passes)
	}
	m.part, m.gain = e.Part, e.Gain
	m.computed, m.reduced = m.spent[Computing], m.spent[Reducing]
	m.steps, m.last = steps, m.since
	return m.since, took
}

// Wasted notes that so many passes were made for a step that the others have committed without them.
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
		m.computeTime.add(took, passes, time.Duration(float64(usually(m.passes))*passes))
	}
}

// usually returns the time of a pass without stalls. Up to two stalls in a row do not count, nor do stalls in
// most steps; three long passes in a row mean that the peer has become slower.
func usually(passes []time.Duration) time.Duration {
	return max(slices.Sorted(slices.Values(passes))[len(passes)/4], slices.Min(passes[len(passes)-3:]))
}

// A computeTime is what this peer has computed since the last call of worked.
type computeTime struct {
	time   time.Duration
	passes float64
	lost   time.Duration // in steps that were much longer than usual
	asked  time.Time
	took   int64 // the last known mean time of a pass, in ns
}

// longPause is by how much a step must be longer than usual to count as late. It is above the time for which
// a control group's quota stops a process, within each 100 ms: that peer is slow, not late.
const longPause = 98 * time.Millisecond

// add takes the time of a step's passes, and their usual time.
func (w *computeTime) add(d time.Duration, passes float64, usual time.Duration) {
	if late := d - usual; late > max(usual/2, longPause) { // it says nothing of how fast this peer is
		w.lost += late
		d = usual
	}
	w.time += d
	w.passes += passes
}

// MaxPassTime bounds what a pass is said to take, in ns: 9 minutes.
const MaxPassTime = 1<<39 - 1

// worked returns the mean time of a full pass since the last call, in ns, or 0; and the time lost in late
// steps, per mille.
func (m *Meter) worked() (took int64, lost int) {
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

// TakePassTime returns the mean time of a pass since the last call of it or of Speed, in ns. If there was no
// pass since, it returns the mean before that.
func (m *Meter) TakePassTime() int64 {
	m.worked()
	return int64(m.PassTime())
}

// PassTime returns what a pass of this peer has taken lately; 0: unknown.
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

// SetSteps sets that number after a state was loaded.
func (m *Meter) SetSteps(steps uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.steps, m.last, m.computed = steps, time.Time{}, m.spent[Computing]
}

// StepTime returns how long the last few steps took, 0 if there were none.
func (m *Meter) StepTime() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Duration(m.stepTime * float64(time.Second))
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

// Count traces the bytes that have travelled in the last step.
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

// counted is the bytes of a view up to the last Count.
type counted struct {
	allreduce.Stats
	epoch uint64
}

// Activity returns what a heartbeat carries. It is also a sign of life for the black box.
func (m *Meter) Activity() Activity {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.live(time.Now())
	m.recordActivity()
	return m.activity()
}

// recordActivity notes in the black box what this peer does. It is called with m.mu held.
func (m *Meter) recordActivity() {
	d := m.activity()
	m.box.Pulse(blackbox.Gauge{Phase: string(d.Phase), Since: m.since.UnixNano(), Step: d.Step, Bucket: uint32(d.Bucket), Buckets: uint32(d.Buckets)})
}

// activity is called with m.mu held.
func (m *Meter) activity() Activity {
	begun, last := m.Trace.Buckets()
	return Activity{m.now, m.steps, begun, last}
}

// A Reading is what a meter says at one moment.
type Reading struct {
	Activity
	Since      time.Time
	Spent      map[Phase]time.Duration // in all, until now
	StepTime   float64                 // seconds a step
	ReduceTime float64                 // seconds a step of reducing
	Part       float64                 // of the last step that this peer had
	Gain       float64                 // how many times as long it would have taken with even shares
}

// Read returns what the meter says now.
func (m *Meter) Read() Reading {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	r := Reading{Activity: m.activity(), Since: m.since, Spent: maps.Clone(m.spent), StepTime: m.stepTime, ReduceTime: m.reduceTime, Part: m.part, Gain: m.gain}
	r.Spent[m.now] += now.Sub(m.since)
	return r
}

// An Activity is what a peer does at one moment, as far as others need to know when
// they wait for it.
type Activity struct {
	Phase   Phase
	Step    uint64 // committed before
	Bucket  int    // all-reduces begun in this step
	Buckets int    // in the step before; 0: unknown
}

// phaseCodes are the phases in the order in which a step has them.
var phaseCodes = []Phase{"", Waiting, Computing, Reducing, Applying, Reserve}

// Word packs what fits a heartbeat:
//
//	+------+--------+---------+-------+
//	| step | bucket | buckets | phase |
//	+------+--------+---------+-------+
//	  32     12       12        8       bits
//
// The step stands first, so that words grow; see ring.Pulse.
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

// String is "computing, step 17, last bucket 3 of 7".
func (d Activity) String() string {
	parts := []string{string(d.Phase), fmt.Sprintf("step %d", d.Step), d.Progress()}
	if d.Phase == "" {
		parts = parts[1:]
	}
	return strings.TrimSuffix(strings.Join(parts, ", "), ", ")
}

// Progress is how far the step has come: "last bucket 3 of 7", or "" if nothing is
// to be said.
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
