// Package stats measures what a peer does, and distributes its events. [Stats.Emit] routes each event to the
// launcher, the black box, and the counters and history that Prometheus and the web page read. A [Meter]
// times the phases of a step, and [Stats.CompareSpeed] detects slow peers.
package stats

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/allreduce/sparse"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/metrics"
	"github.com/ringrun/ringrun/elastic/internal/recorder"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// Config says where events go.
type Config struct {
	ID       string // of this peer, until a Listening event replaces it
	Launcher io.Writer
	Steps    bool // send every step to the launcher
	Box      *recorder.Recorder
	Logger   *zap.Logger
}

// A Stats holds the measurements of one peer, and routes its events. It is safe for concurrent use.
type Stats struct {
	*Meter
	eventCounts  eventCounts
	processStats *processStats
	slowDetector slowDetector                     // used only by the training goroutine
	slow         atomic.Pointer[[]event.SlowPeer] // its latest result
	cfg          Config
	position     atomic.Pointer[position]

	mu       sync.Mutex
	launcher *json.Encoder // one JSON object per line
}

// A position is this peer's identity and place in the group.
type position struct {
	id    string
	epoch uint64 // of the view; 0: in none yet
	rank  int    // -1: likewise
}

// New returns the Stats for a starting peer.
func New(cfg Config) *Stats {
	w := &Stats{cfg: cfg, launcher: json.NewEncoder(cfg.Launcher), Meter: newMeter(cfg.Box)}
	w.eventCounts.Observed = map[string]float64{}
	w.eventCounts.Bounded = map[string]uint64{}
	w.eventCounts.Outliers = map[string]uint64{}
	w.eventCounts.lastExcess = map[string]uint64{}
	w.slow.Store(new([]event.SlowPeer))
	w.processStats = &processStats{
		now: time.Now, read: func() counters { return readCounters("/") },
		computing: func() time.Duration { return w.Read().Spent[Computing] },
	}
	w.position.Store(&position{id: cfg.ID, rank: -1})
	return w
}

// Emit sends an event to the consumers that event.Row lists for its kind. It does not block for long.
func (w *Stats) Emit(e event.Event) {
	at := w.position.Load()
	switch e.Kind {
	case event.Listening:
		at = &position{e.ID, at.epoch, at.rank}
		w.position.Store(at)
	case event.Entered:
		at = &position{at.id, e.Epoch, e.Rank}
		w.position.Store(at)
	case event.Step:
		w.cfg.Box.Committed(e.Epoch, e.Steps)
		now, took := w.Meter.committed(&e)
		w.eventCounts.committed(now, took, e.Steps, len(e.Taken))
		if !w.cfg.Steps {
			return
		}
	}
	e.ID = at.id
	row := e.Kind.Row()
	if row.Box != "" {
		w.cfg.Box.Hear(&e)
	}
	if row.Page {
		w.eventCounts.record(&e)
	}
	w.Report(e)
}

// Report sends an event to the launcher only, if it is of a kind that launchers get.
func (w *Stats) Report(e event.Event) {
	if e.Kind.Row().Line {
		w.mu.Lock()
		defer w.mu.Unlock()
		_ = w.launcher.Encode(e) // the run continues without a launcher
	}
}

// Warn logs a warning that is also emitted as an event. With a launcher it logs at level info, since the
// launcher prints the event, once for all peers.
func (w *Stats) Warn(what string, fields ...zap.Field) {
	if w.cfg.Launcher == io.Discard {
		w.cfg.Logger.Warn(what, fields...)
	} else {
		w.cfg.Logger.Info(what, fields...)
	}
}

// eventCounts are the counters, recent events and history for Prometheus and the page. A step costs them a
// lock and some additions.
type eventCounts struct {
	mu              sync.Mutex        // guards all below
	metrics.Reading                   // Sent and Received cover only past views
	peers           []string          // of the newest view in use
	lastExcess      map[string]uint64 // the last step that CountExcess has counted for each peer
	times           [len(stepBounds) + 1]uint64
	recentEvents    recentEvents
	history         history
}

// stepBounds are the upper bounds of the step-time histogram, in seconds.
var stepBounds = [...]float64{.0005, .001, .002, .005, .01, .02, .05, .1, .2, .5, 1, 2, 5, 10, 30, 60}

// committed counts a step and the samples of all peers in it. took is in seconds, 0 if unknown.
func (t *eventCounts) committed(now time.Time, took float64, step uint64, samples int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if took > 0 {
		i, _ := slices.BinarySearch(stepBounds[:], took)
		t.times[i]++
		t.StepTimes.Sum += took
	}
	t.Step = step
	t.Samples += uint64(samples)
	t.history.step(now, t)
}

// record keeps an event for the page, and counts it for Prometheus.
func (t *eventCounts) record(e *event.Event) {
	note := event.Note{Kind: string(e.Kind), Epoch: e.Epoch, Step: e.Steps, Peers: e.Peers, Text: e.For + e.File + e.Error}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch e.Kind {
	case event.Entered:
		note.Kind = "view"
		if t.Views++; t.peers != nil {
			note.Compare(t.peers, e.Left)
		}
		t.peers, t.Size = e.Peers, len(e.Peers)
		t.Joined += uint64(len(note.Joined))
		t.Lost += uint64(len(note.Lost))
		t.Sent += e.Sent
		t.Received += e.Received
	case event.Few:
		note.Text = fmt.Sprintf("at least %d are needed", e.Count)
	case event.Slow:
		note.Peers, note.Text = []string{e.Slow.ID}, e.Slow.String()
	case event.Recovered:
		note.Peers = []string{e.Slow.ID}
	case event.Saved:
		t.Checkpoints++
	case event.Broken:
		t.Breaks++
	case event.Retried:
		t.Retries++
	}
	t.recentEvents.add(note)
}

// Missed counts steps that the others made without this peer.
func (w *Stats) Missed(steps uint64) {
	w.eventCounts.mu.Lock()
	defer w.eventCounts.mu.Unlock()
	w.eventCounts.Missed += steps
}

// CountExcess counts a step in which a peer's contribution was far larger than the others', and returns the count.
// kind is event.Bounded or event.Outlier. It returns 0 if that step was counted already, as it may be with several
// models.
func (w *Stats) CountExcess(kind event.Kind, id string, step uint64) int {
	t := &w.eventCounts
	t.mu.Lock()
	defer t.mu.Unlock()
	if last, ok := t.lastExcess[id]; ok && last == step {
		return 0
	}
	t.lastExcess[id] = step

	counts := t.Bounded
	if kind == event.Outlier {
		counts = t.Outliers
	}
	counts[id]++
	return int(counts[id])
}

// Rows counts the rows that have travelled in a step. With several models it is called for each.
func (w *Stats) Rows(step uint64, n sparse.Counts) {
	t := &w.eventCounts
	t.mu.Lock()
	defer t.mu.Unlock()
	r := &t.Rows
	if r.Step != step {
		*r = metrics.Rows{Steps: r.Steps + 1, Total: r.Total, Step: step}
	}
	r.Width = (r.Width*r.Of + uint64(n.Elements)) / (r.Of + uint64(n.Of))
	r.Total, r.Sent, r.Summed, r.Of = r.Total+uint64(n.Sent), r.Sent+uint64(n.Sent), r.Summed+uint64(n.Summed), r.Of+uint64(n.Of)
}

// Counted returns the metrics for Prometheus, without the bytes of the current ring.
func (w *Stats) Counted() metrics.Reading {
	now, at, t := w.Read(), w.position.Load(), &w.eventCounts
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.Reading
	r.ID, r.Epoch, r.Rank, r.Step = at.id, at.epoch, at.rank, now.Step
	r.Observed, r.Phases, r.StepTimes.Counts = maps.Clone(t.Observed), map[string]float64{}, map[float64]uint64{}
	r.Bounded = maps.Clone(t.Bounded)
	r.Outliers = maps.Clone(t.Outliers)
	for p, d := range now.Spent {
		r.Phases[string(p)] = d.Seconds()
	}
	for i, n := range t.times {
		r.StepTimes.Count += n
		if i < len(stepBounds) {
			r.StepTimes.Counts[stepBounds[i]] = r.StepTimes.Count
		}
	}
	return r
}

// maxObserved is how many names a program may observe: each is a chart and a time series.
const maxObserved = 16

// Observe records the latest value of a user metric, such as the loss. Names beyond maxObserved are dropped.
func (w *Stats) Observe(name string, value float64) {
	name = strings.ToValidUTF8(name, "\uFFFD") // Prometheus' package would panic
	t := &w.eventCounts
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, known := t.Observed[name]; known || len(t.Observed) < maxObserved {
		t.Observed[name] = value
	}
}

// Since returns the events with a sequence number above number, and the latest sequence number. If points
// is set, it also returns the chart points after ms, in Unix milliseconds.
func (w *Stats) Since(number uint64, points bool, ms int64) (events []event.Note, last uint64, history []event.Point) {
	t := &w.eventCounts
	t.mu.Lock()
	defer t.mu.Unlock()
	t.history.addIfIdle(time.Now(), w.StepTime(), t)
	if points {
		history = t.history.after(ms)
	}
	return t.recentEvents.after(number), t.recentEvents.number, history
}

const (
	historyEvery = time.Second
	historySize  = 600
	historyCalm  = 3 // step times without a step, after which a point is added anyway
)

// A history holds the latest chart points. Callers of its methods hold eventCounts.mu.
type history struct {
	points  []event.Point
	at      time.Time // time of the last point, or of the first step
	steps   uint64    // since then
	samples uint64    // total at that time
}

// step is called after each step.
func (h *history) step(now time.Time, t *eventCounts) {
	if h.at.IsZero() { // start-up time must not count toward the rate
		h.at, h.samples = now, t.Samples
		return
	}
	h.steps++
	if now.Sub(h.at) >= historyEvery {
		h.add(now, t)
	}
}

// addIfIdle is called when a client asks, so that a pause in training shows as a point, too.
func (h *history) addIfIdle(now time.Time, pace time.Duration, t *eventCounts) {
	if !h.at.IsZero() && now.Sub(h.at) >= max(historyEvery, historyCalm*pace) {
		h.add(now, t)
	}
}

func (h *history) add(now time.Time, t *eventCounts) {
	took := now.Sub(h.at).Seconds()
	h.points = append(h.points[max(0, len(h.points)-historySize+1):], event.Point{
		Time: now.UnixMilli(), Step: t.Step, Steps: float64(h.steps) / took,
		Samples: float64(t.Samples-h.samples) / took, Observed: numbers(t.Observed),
	})
	h.at, h.steps, h.samples = now, 0, t.Samples
}

// after returns the points that are later than a time.
func (h *history) after(ms int64) []event.Point {
	i := slices.IndexFunc(h.points, func(p event.Point) bool { return p.Time > ms })
	if i < 0 {
		return nil
	}
	return slices.Clone(h.points[i:])
}

func numbers(m map[string]float64) map[string]*float64 {
	if len(m) == 0 {
		return nil
	}
	out := make(map[string]*float64, len(m))
	for name, v := range m {
		if out[name] = &v; math.IsNaN(v) || math.IsInf(v, 0) {
			out[name] = nil
		}
	}
	return out
}

// recentSize is how many events a peer remembers.
const recentSize = 256

// recentEvents are the latest events for the page.
type recentEvents struct {
	events []event.Note
	number uint64
}

func (d *recentEvents) add(e event.Note) {
	d.number++
	e.Number, e.Time = d.number, time.Now().UnixMilli()
	d.events = append(d.events[max(0, len(d.events)-recentSize+1):], e)
}

// after returns the events with a sequence number above number.
func (d *recentEvents) after(number uint64) []event.Note {
	i, _ := slices.BinarySearchFunc(d.events, number+1, func(e event.Note, n uint64) int { return int(int64(e.Number) - int64(n)) })
	return slices.Clone(d.events[i:])
}

// Logger returns the logger for Config.Log and Config.LogFormat, which have been checked. In JSON each line is
// an object with ts, level, logger and msg, and after Annotate with peer, rank, epoch and step.
func Logger(level, format string, out zapcore.WriteSyncer) *zap.Logger {
	l, _ := zapcore.ParseLevel(cmp.Or(level, "warn"))
	if format != "json" {
		enc := zap.NewDevelopmentEncoderConfig()
		enc.EncodeTime = zapcore.TimeEncoderOfLayout("15:04:05.000")
		return zap.New(zapcore.NewCore(zapcore.NewConsoleEncoder(enc), out, l))
	}
	enc := zap.NewProductionEncoderConfig()
	enc.EncodeTime = zapcore.RFC3339NanoTimeEncoder
	enc.EncodeDuration = zapcore.SecondsDurationEncoder
	return zap.New(&locatedLogger{zapcore.NewCore(zapcore.NewJSONEncoder(enc), out, l), &atomic.Pointer[Stats]{}})
}

// locatedLogger is a zap core that adds the peer's ID, rank, view and step to each line.
type locatedLogger struct {
	zapcore.Core
	watch *atomic.Pointer[Stats] // nil until Annotate
}

// Annotate makes a JSON logger from Logger add this peer's position to each line.
func (w *Stats) Annotate(l *zap.Logger) {
	if p, ok := l.Core().(*locatedLogger); ok {
		p.watch.Store(w)
	}
}

func (p *locatedLogger) With(fields []zapcore.Field) zapcore.Core {
	return &locatedLogger{p.Core.With(fields), p.watch}
}

func (p *locatedLogger) Check(e zapcore.Entry, c *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if p.Enabled(e.Level) {
		return c.AddCore(e, p)
	}
	return c
}

func (p *locatedLogger) Write(e zapcore.Entry, fields []zapcore.Field) error {
	if w := p.watch.Load(); w != nil {
		fields = append(w.fields(), fields...)
	}
	return p.Core.Write(e, fields)
}

func (w *Stats) fields() []zapcore.Field {
	at, fields := w.position.Load(), []zapcore.Field{zap.Uint64("step", w.Committed())}
	if at.id != "" {
		fields = append(fields, zap.String("peer", at.id))
	}
	if at.epoch > 0 {
		fields = append(fields, zap.Int("rank", at.rank), zap.Uint64("epoch", at.epoch))
	}
	return fields
}
