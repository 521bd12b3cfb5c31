package elastic

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/pages"
	"github.com/ringrun/ringrun/elastic/internal/recorder"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/elastic/internal/session"
	"github.com/ringrun/ringrun/elastic/internal/stats"
	"github.com/ringrun/ringrun/elastic/internal/trace"
	"github.com/ringrun/ringrun/membership"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// This file is the telemetry of a peer: the public types for its phases, events and trace spans, and the
// monitor, which passes them to the launcher, the log and the black box (a record of the peer's last minutes
// that can outlive it). The rest of the package calls emit and setPhase; inspect.go serves the data over HTTP.

// A Phase is a peer's current activity.
type Phase string

// These are the phases of a peer.
const (
	Computing = Phase(stats.Computing) // in the program's loop: forward and backward passes
	Waiting   = Phase(stats.Waiting)   // for the next view, or for the state
	Reducing  = Phase(stats.Reducing)  // in the all-reduce of the gradients
	Applying  = Phase(stats.Applying)  // the optimizer updates the parameters
	Reserve   = Phase(stats.Reserve)   // idle, because its host has more peers than CPUs
)

// OutputEnv is for the launcher: it is the environment variable that names the file in which the output of this
// process is logged.
const OutputEnv = pages.OutputEnv

// A Slow describes, in a Status, a peer that computes more slowly than the other peers.
type Slow event.SlowPeer

// String names the peer, how much slower it is, and the likely cause.
func (s Slow) String() string { return event.SlowPeer(s).String() }

// These are the kinds of Event. Each comment lists the fields that such an event has.
const (
	EventView       = "view"       // Epoch, Peers, Joined, Lost, Left: the peers form a ring
	EventBroken     = "broken"     // Epoch, Text: a ring broke
	EventRetry      = "retry"      // Step: it is reduced again
	EventStalled    = "stalled"    // Step, Peers, Text: the peers that the step waits for
	EventSilent     = "silent"     // Peers, Text: a peer whose silence broke the ring
	EventFew        = "few"        // Epoch, Peers, Text: the run waits for more peers
	EventSlow       = "slow"       // Step, Peers, Text: a peer computes slower than the others
	EventRecovered  = "recovered"  // Step, Peers: a slow peer has recovered
	EventBehind     = "behind"     // Step, Text: the peers are slower together than the fastest would be alone
	EventCheckpoint = "checkpoint" // Step, Text: the file
	EventRestored   = "restored"   // Step, Text: the file
	EventDiverged   = "diverged"   // Step, Peers, Text: peers whose hashes differed
	EventDrained    = "drained"    // Step: this peer has left between two steps
)

// An Event is for monitoring tools: it is one change of the group, as a peer saw it.
type Event event.Note

// A Point is for monitoring tools: it is the run's throughput over about a second, or over one step if that took
// longer.
type Point struct {
	// Time is the end of the interval, in Unix milliseconds by the peer's clock.
	Time int64 `json:"time"`
	// Step is the number of steps committed by then.
	Step uint64 `json:"step"`
	// Steps is the number of steps per second.
	Steps float64 `json:"steps"`
	// Samples is the number of samples per second, over all peers. After Guide.CountBatches it counts batches.
	Samples float64 `json:"samples"`
	// Observed has the metrics passed to Group.Observe, by name.
	Observed map[string]Number `json:"observed,omitempty"`
}

// A Number is a float64 that JSON encodes as null if it is NaN or infinite.
type Number float64

// MarshalJSON implements [json.Marshaler].
func (n Number) MarshalJSON() ([]byte, error) {
	if f := float64(n); math.IsNaN(f) || math.IsInf(f, 0) {
		return []byte("null"), nil
	}
	return json.Marshal(float64(n))
}

// UnmarshalJSON implements [json.Unmarshaler].
func (n *Number) UnmarshalJSON(b []byte) error {
	if string(b) == "null" {
		*n = Number(math.NaN())
		return nil
	}
	return json.Unmarshal(b, (*float64)(n))
}

// Observe publishes the latest value of a metric of the program, such as its loss: ringrun ui plots it, and
// Prometheus gets it as ringrun_observed. It is cheap enough to call after each step. Only the first 16 names
// are kept. It may be called from any goroutine.
//
// A run with local steps or a lossy codec warns if the metric named "loss" diverges.
func (g *Group) Observe(name string, value float64) {
	g.monitor.Observe(name, value)
	if name == "loss" {
		g.monitor.loss.Store(math.Float64bits(value))
	}
}

// A Glance is for monitoring tools: it is the response to GET /glance, with a peer's status and the events and
// points since the client's last request.
type Glance struct {
	// Now is the time of the response, in Unix milliseconds by the peer's clock.
	Now int64 `json:"now"`
	// Status is the peer's current status.
	Status Status `json:"status"`
	// Ended reports whether the run is over.
	Ended bool `json:"ended"`
	// Last is the number of the latest event.
	Last uint64 `json:"last"`
	// Events are the events after the number in the query parameter "events".
	Events []Event `json:"events"`
	// Points are the points after the time in the query parameter "points". Without that parameter there are none.
	Points []Point `json:"points"`
}

// glance serves a Glance: with ?events=N&points=MS, the events after that number
// and the points after that time; without points there are none.
func (in *inspector) glance(g *Group, w http.ResponseWriter, r *http.Request) {
	number, _ := strconv.ParseUint(r.FormValue("events"), 10, 64) // 0: all
	after, err := strconv.ParseInt(r.FormValue("points"), 10, 64)
	out := struct {
		Glance
		Events []event.Note  `json:"events"`
		Points []event.Point `json:"points"`
	}{Glance: Glance{Now: time.Now().UnixMilli(), Status: g.inspect(), Ended: g.ending.Over()}}
	out.Status.Uptime = time.Since(in.began).Seconds()
	out.Events, out.Last, out.Points = g.monitor.Since(number, err == nil, after)
	if in.withholds(r) {
		out.Status.Observed = nil
		out.Points = slices.Clone(out.Points)
		for i := range out.Points {
			out.Points[i].Observed = nil
		}
	}
	answerJSON(w, out)
}

// A Track is the row of a peer's trace in which a span is drawn.
type Track uint8

const (
	// Phases follow each other without a gap. Spans on the track Inside are nested in a phase.
	Phases = Track(trace.Phases)
	Inside = Track(trace.Inside)
	// Views are changes of the group; they do not overlap.
	Views = Track(trace.Views)
	// Collectives may overlap each other.
	Collectives = Track(trace.Collectives)
	// Counts have no duration: they are the bytes sent and received in a step.
	Counts = Track(trace.Counts)
)

// A Span is for monitoring tools: it is an interval in the trace of a peer.
type Span struct {
	// Track is the row in which the span is drawn.
	Track Track
	// Name is the name of the phase, the nested activity or the gradient bucket.
	Name string
	// Begin is the start time, in Unix nanoseconds by the peer's clock.
	Begin int64
	// End is the end time, in the same unit.
	End int64
	// Step is the number of steps committed before the span.
	Step uint64
	// Epoch is the number of the view.
	Epoch uint64
	// Lost counts the spans before this one that were dropped because they came too fast.
	Lost uint64

	// Seq is the sequence number of a collective, which is equal on all peers of the view.
	Seq uint64
	// Bytes is the size of the collective's data.
	Bytes uint64
	// Algorithm names the algorithm that the collective used.
	Algorithm string
	// Failed reports whether the collective ended with an error.
	Failed bool

	// Sent and Received are the bytes since the previous span on the track Counts. Only that track has them.
	Sent, Received uint64
}

// SpanType is the content type of GET /trace.
const SpanType = trace.Type

// ErrSpan reports bytes that are not an encoded span.
var ErrSpan = trace.ErrSpan

// AppendTo appends the wire encoding of the span to b.
func (s Span) AppendTo(b []byte) []byte {
	return trace.Span{
		Track: trace.Track(s.Track), Name: s.Name, Begin: s.Begin, End: s.End, Step: s.Step, Epoch: s.Epoch, Lost: s.Lost,
		Seq: s.Seq, Bytes: s.Bytes, Algorithm: s.Algorithm, Failed: s.Failed, Sent: s.Sent, Received: s.Received,
	}.AppendTo(b)
}

// A SpanReader is for monitoring tools: it decodes the spans in a response to GET /trace.
type SpanReader struct{ r *trace.Reader }

// NewSpanReader returns a reader of spans.
func NewSpanReader(r io.Reader) *SpanReader { return &SpanReader{trace.NewReader(r)} }

// Next returns the next span, and io.EOF after the last one.
func (r *SpanReader) Next() (Span, error) {
	s, err := r.r.Next()
	return Span{
		Track: Track(s.Track), Name: s.Name, Begin: s.Begin, End: s.End, Step: s.Step, Epoch: s.Epoch, Lost: s.Lost,
		Seq: s.Seq, Bytes: s.Bytes, Algorithm: s.Algorithm, Failed: s.Failed, Sent: s.Sent, Received: s.Received,
	}, err
}

// WaitedForData is for adapters that load data, such as package data: it records that the loop has waited for
// samples since began. ringrun trace draws the wait inside the pass.
func WaitedForData(g *Group, began time.Time) { g.monitor.Inside("wait for data", began) }

// DescribeData is for adapters that load data, such as package data: it logs a description of the data set, unless
// the previous call had the same text. The peer that started the group logs it at the default log level too, so
// that the output of every run has the line once.
func DescribeData(g *Group, text string) {
	if g.dataDescription == text {
		return
	}
	g.dataDescription = text
	g.cfg.Logger.Info(text)
	if log := g.monitor.log; log.Level() == zap.WarnLevel && g.cfg.Membership.Found {
		_ = log.Core().Write(zapcore.Entry{Level: zap.InfoLevel, Time: time.Now(), Message: text}, nil) // there is no other log to tell
	}
}

// A monitor passes what happens in this peer to the launcher, the pages, the log and the black box.
type monitor struct {
	*stats.Stats
	box        *recorder.Recorder
	log        *zap.Logger                  // that of Config, without the box
	assignment atomic.Pointer[assignment]   // of the last step
	sets       atomic.Pointer[[]Set]        // nil without named sets
	privacy    atomic.Pointer[PrivacySpent] // nil without Samples.Private
	loss       atomic.Uint64                // the bits of the metric "loss"; 0 once it was read

	work         workCounter  // see work.go
	confidential atomic.Bool  // see confidential.go
	leastSets    atomic.Int64 // generation.leastSets of the last masked sums
	guest        string       // whose peer this is; "": the owner's
}

// knownSets returns the named sets of the run. Any goroutine may call it.
func (mon *monitor) knownSets() []Set {
	if sets := mon.sets.Load(); sets != nil {
		return *sets
	}
	return nil
}

// An assignment is how the steps of a view are divided. It is the same on all peers.
type assignment struct {
	view  membership.View
	parts []int // samples of a full step, by rank; nil: even
	late  int   // the rank of a peer that the others do not wait for; -1: none
}

// shares returns each peer's fraction of a step, by ID. It omits a peer that is being skipped.
func (d *assignment) shares() map[string]float64 {
	if d == nil {
		return nil
	}
	total, all := 0, make(map[string]float64, len(d.view.Peers))
	for r, p := range d.view.Peers {
		if r != d.late {
			part := 1
			if d.parts != nil {
				part = d.parts[r]
			}
			total += part
			all[p.ID] = float64(part)
		}
	}
	for id := range all {
		all[id] /= float64(max(total, 1))
	}
	return all
}

// scratchPrefix begins the name of the directory that the launcher makes for the checkpoints of a measured run.
const scratchPrefix = ".ringbench-"

// newMonitor starts the monitor. It changes cfg so that log lines and notices of the node also reach the
// black box, and so that a measured run neither resumes nor replaces the checkpoints of a real one.
func newMonitor(cfg *Config) *monitor {
	m, raw := &cfg.Membership, cfg.Logger
	box := recorder.New(recorder.Config{
		PID: cfg.partner.worker(), Run: m.Run, ID: m.ID, About: "transport " + cfg.Transport + ", codec " + cfg.Codec, Dir: cfg.BlackBox, Silence: cfg.Silence, Logger: raw,
	})
	cfg.Logger = box.Logger(raw)
	if m.Logger == raw {
		m.Logger = cfg.Logger
	}
	w := stats.New(stats.Config{ID: m.ID, Launcher: cfg.Report, Steps: cfg.ReportSteps, Box: box, Logger: cfg.Logger})
	m.Notice = func(n membership.Notice) {
		box.Noticed(n)
		w.Report(event.Event{Kind: event.Kind(n.What), Epoch: n.Epoch, Error: n.Text})
	}
	w.Annotate(raw)
	if cfg.Trace {
		w.Trace.Record()
	}
	if cfg.measured {
		if !strings.Contains(cfg.Checkpoint.Dir, scratchPrefix) { // the program or its wrapper has chosen it
			cfg.Checkpoint.Dir = ""
		}
		w.Emit(event.Event{Kind: event.Measured, Totals: new(event.Totals)})
	}

	made := &monitor{Stats: w, box: box, log: raw, guest: membership.GuestOf(m.ID)}
	made.confidential.Store(cfg.isConfidential())
	return made
}

// warnOfTradeoff reports news of -local or -codec: to the launcher, or to the log if there is none.
func (mon *monitor) warnOfTradeoff(text string) {
	mon.Emit(event.Event{Kind: event.Travels, For: text})
	mon.Warn(text)
}

// divergenceAdvice returns a sentence to append to a report of divergence, or "" if the run has no inexactOptions.
func (m *member) divergenceAdvice() string {
	options := m.inexactOptions()
	if options == "" {
		return ""
	}
	return fmt.Sprintf(". The cause may be %s: compare with a run without that", options)
}

// inexactOptions returns the options of the run that trade accuracy for traffic, as on the command line.
func (m *member) inexactOptions() string {
	if choice := m.replica.choice; choice == nil || choice.Exact() {
		return m.localOption()
	}
	return strings.TrimSpace(m.localOption() + " -codec " + m.cfg.Codec)
}

// localOption returns the option -local with its value, or "" without local steps.
func (m *member) localOption() string {
	steps := localSteps(m.cfg.Local)
	if st := m.sampler.State; st != nil {
		steps = localSteps(st.Samples.Local)
	}
	if steps == 0 || steps == 1 {
		return ""
	}
	return "-local " + steps.String()
}

func (m *member) emit(e event.Event) { m.monitor.Emit(e) }

// warnOfSets reports news of the named sets, such as an absence: to the launcher, or to the log if there is none.
func (m *member) warnOfSets(text string) {
	m.emit(event.Event{Kind: event.Absent, Steps: m.sampler.Steps, For: text})
	m.monitor.Warn(text)
}

// setPhase sets this peer's phase, and returns the previous one.
func (m *member) setPhase(p Phase) Phase { return Phase(m.monitor.Enter(stats.Phase(p))) }

// emitStep emits and returns the event of a committed step: its epoch, the positions that it used and, with
// Config.ReportSteps, the hash of the state before and after. All peers emit the same for the same step.
func (m *member) emitStep(gen *generation, epoch int, done sampler.Step) (*event.Event, error) {
	l := &m.sampler
	e := event.Event{Kind: event.Step, Epoch: gen.view.Epoch, Steps: l.Steps, Commit: event.Commit{
		Walk: epoch, Taken: done.All, Hands: done.Parts, Asked: done.Guided.Size, Missed: done.Missed,
		Passes: done.Weights.Mine, Part: done.Weights.Mine / cmp.Or(done.Weights.Total, 1), Gain: max(l.Parts.Gain, 1),
	}}
	d := &assignment{view: gen.view, late: l.Absent()}
	if l.State != nil {
		e.Count, e.Shares = l.State.Count(), l.State.Shares
		d.parts = l.Parts.OfRound(l.State, len(gen.view.Peers))
	}
	if l.HasSets() {
		for rank, part := range done.Parts {
			d.parts[rank] = len(part)
		}
	}
	m.monitor.assignment.Store(d)
	if m.cfg.ReportSteps {
		was := m.replica.sum
		if err := m.hashState(); err != nil {
			return nil, err
		}
		e.Was, e.Sum = sumText(was), sumText(m.replica.sum)
	}
	if !gen.stepped {
		gen.stepped = true
		m.emit(event.Event{Kind: event.AllHaveState, Epoch: gen.view.Epoch})
	}
	m.emit(e)

	m.countWork(done)
	if m.cfg.measured {
		m.reportTotals(gen, epoch)
	}
	return &e, nil
}

func sumText(sum uint64) string { return fmt.Sprintf("%016x", sum) }

// hashState hashes the state for emitStep, if Config.ReportSteps is set.
func (m *member) hashState() error {
	if !m.cfg.ReportSteps {
		return nil
	}
	sum := xxhash.New()
	err := m.replica.save(sum)
	m.replica.sum = sum.Sum64()
	return err
}

// reportChange hashes the state before it goes to another peer, or at the end, if Config.ReportSteps is set. It
// reports if the program has changed the state since the last step, as it does with a best result that it keeps.
func (m *member) reportChange() error {
	was := m.replica.sum
	if err := m.hashState(); err != nil {
		return err
	}
	if was != 0 && m.replica.sum != was {
		m.emit(event.Event{Kind: event.Changed, Steps: m.sampler.Steps, Commit: event.Commit{Was: sumText(was), Sum: sumText(m.replica.sum)}})
	}
	return nil
}

// record keeps the black box of a peer up to date until stop is called.
func record(ctx context.Context, m *member) (stop func()) {
	return m.monitor.box.Record(ctx, recorder.Peer{
		Meter: m.monitor.Meter, Logger: m.cfg.Logger, Leaves: m.emit, Memory: m.cfg.partner.withOwn,
		Client: func() (*http.Client, error) { return m.node().ControlClient() },
		Neighbour: func() (membership.Peer, bool) {
			gen := m.current()
			if gen == nil {
				return membership.Peer{}, false
			}
			if m.monitor.confidential.Load() {
				return copyHolder(ownSite(gen.view, gen.rank))
			}
			return copyHolder(gen.view, gen.rank)
		},
	}, m.drained.Done())
}

// copyHolder returns the peer that keeps a copy of a rank's black box: the next one in the ring on another
// host, so that the copy outlives this host, or else simply the next one. A guest gets no boxes but its own.
func copyHolder(v membership.View, rank int) (holder membership.Peer, ok bool) {
	own := v.Peers[rank]
	here := session.Near(own.Meta)
	for i := 1; i < len(v.Peers); i++ {
		switch p := v.Peers[(rank+i)%len(v.Peers)]; {
		case membership.GuestOf(p.ID) != "" && membership.GuestOf(p.ID) != membership.GuestOf(own.ID):
		case session.Near(p.Meta) != here:
			return p, true
		case !ok:
			holder, ok = p, true
		}
	}
	return holder, ok
}
