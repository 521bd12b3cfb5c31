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
	Computing Phase = "computing"  // the loop has the word: forward and backward passes
	Waiting   Phase = "waiting"    // for the group to agree, or for state
	Reducing  Phase = "reducing"   // gradients travel
	Applying  Phase = "applying"   // the solver changes the parameters
	Reserve   Phase = "in reserve" // others have all processors, and this peer takes over when one is lost
)

const (
	lapseTime = 750 * time.Millisecond // without a sign of life…
	lateTime  = 100 * time.Millisecond // …and when one was due: it did not run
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
	stepTime float64   // seconds a step, of the last few

	lived time.Time // the last sign of life
	due   time.Time // when the next look at this process should come; zero: nobody looks

	computeTime computeTime
	part        float64 // of the last step that this peer had
	gain        float64 // see event.Commit

	box        *recorder.Recorder
	computed   time.Duration   // spent[Computing] when the last step was committed
	passes     []time.Duration // what a pass has taken in the last steps, newest last
	reduced    time.Duration   // spent[Reducing] when the last step was committed
	reduceTime float64         // seconds a step of that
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

// Look is a sign of life for the black box; another one will follow after a time, or none
// if that is 0.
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

// live notes a sign of life, and if this process did not run before: a look is late
// then, or there may just have been nothing to do. It is called with m.mu held.
func (m *Meter) live(now time.Time) {
	if !m.due.IsZero() && between(m.due, now) > lateTime {
		if d := between(m.lived, now); d > lapseTime {
			m.box.Hear(&event.Event{Kind: event.Lapse, Value: int64(d)})
		}
	}
	m.lived = now
}

// between is the time from one moment to another, with that in which the whole host slept.
func between(a, b time.Time) time.Duration { return max(b.Sub(a), b.Round(0).Sub(a.Round(0))) }

// Inside notes what was done within a phase, since a time.
func (m *Meter) Inside(name string, began time.Time) {
	if m.Trace.On() {
		m.Trace.Tell(trace.Span{Track: trace.Inside, Name: name, Step: m.Committed()}, began, time.Now())
	}
}

// paceWeight is how much the newest step counts in the pace, and passesKept of how
// many the typical pass is taken.
const (
	paceWeight = 0.2
	passesKept = 8
)

// committed notes the end of a step.
func (m *Meter) committed(e *event.Event) {
	steps, passes := e.Steps, e.Passes
	m.Enter(Computing)
	m.Trace.Step(true)
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.last.IsZero() && steps == m.steps+1 {
		took := m.since.Sub(m.last).Seconds()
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
}

// Wasted notes that so many passes were made for a step that the others have committed without them.
func (m *Meter) Wasted(passes float64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.addPasses(passes)
	m.computed = m.spent[Computing]
}

// addPasses takes up what the passes of a step have taken. It is called with m.mu held.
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

// usually returns what a pass takes a peer that does not stop. Up to two stops in a row do not count,
// nor do those in most steps; three passes that take long say that it has become slower.
func usually(passes []time.Duration) time.Duration {
	return max(slices.Sorted(slices.Values(passes))[len(passes)/4], slices.Min(passes[len(passes)-3:]))
}

// computeTime is what this peer has computed since somebody has asked.
type computeTime struct {
	time   time.Duration
	passes float64
	lost   time.Duration // in steps that were much longer than usual
	asked  time.Time
	took   int64 // ns for a pass, on average, when that was known last
}

// longPause is by how much a step must be longer than usual for its peer to be late. A control group
// with a quota is held back for most of each 100 ms, and that makes it slow.
const longPause = 98 * time.Millisecond

// add takes up what the passes of a step have taken, and what they usually do.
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

// worked returns what a full pass has taken this peer since the last call, on average, in ns, 0 if there
// was none; and how much of the time was lost in steps that took much longer than they usually do, per
// mille.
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

// TakePassTime returns what a pass has taken on average since the last call of Speed or, if there was none
// since, what was said last; 0: it never was. It begins anew, as Speed does.
func (m *Meter) TakePassTime() int64 {
	m.worked()
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.computeTime.took
}

// PassTime returns what a pass of this peer has taken lately; 0: unknown.
func (m *Meter) PassTime() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Duration(m.computeTime.took)
}

// Committed returns how many steps are.
func (m *Meter) Committed() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.steps
}

// SetSteps says that so many steps have been committed, by others or in an earlier run:
// their state was loaded.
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

// Await waits for a work, and says so if it has to.
func (m *Meter) Await(ctx context.Context, w *allreduce.Work) error {
	select {
	case <-w.Done():
	default:
		defer m.Enter(m.Enter(Waiting))
	}
	return w.Wait(ctx)
}

// Count passes on how much has travelled with the last step.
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

// counted is what had travelled in an epoch after a step.
type counted struct {
	allreduce.Stats
	epoch uint64
}

// Activity is what a heartbeat tells. It is a sign of life for the black box as well.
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
