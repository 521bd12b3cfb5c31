// Package recorder writes a peer's events and log lines to its black box, the file that survives a crash
// for "ringrun autopsy" (see package blackbox). It also replicates the box to a neighbouring peer
// (record.go), and keeps the copies that neighbours send (copies.go).
package recorder

import (
	"cmp"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// Config describes the peer of a Recorder.
type Config struct {
	PID     int // of the worker; default: this process
	Run, ID string
	About   string        // text of the first event
	Dir     string        // of the files; "": boxes are in memory
	Silence time.Duration // heartbeat timeout
	Logger  *zap.Logger
}

// A Recorder keeps the black box of this peer, and copies of other peers' boxes. It is safe for concurrent
// use. Hear, Committed, Pulse and Close do nothing on a nil Recorder.
type Recorder struct {
	box        *blackbox.Box
	epoch      atomic.Uint64 // the view of the last committed step
	memory     atomic.Uint64
	ended      atomic.Bool // the final event is recorded; later notices are ignored
	heldCopies heldCopies
	news       atomic.Uint64 // counts the events that are not periodic

	mu    sync.Mutex // guards the fields below
	lines int        // log lines in the current second
	since time.Time  // start of that second
}

// New creates the box of a peer: in a file if possible, otherwise in memory.
func New(cfg Config) *Recorder {
	h := blackbox.Header{
		Run: cfg.Run, ID: cfg.ID, Boot: blackbox.Boot(), PID: cmp.Or(cfg.PID, os.Getpid()),
		Began: time.Now().UnixNano(), Limit: blackbox.Limit(os.Getpid()), Silent: int64(cfg.Silence),
	}
	h.Host, _ = os.Hostname()
	h.Start, _, _ = blackbox.StartOf(h.PID)
	r := &Recorder{}
	if cfg.Dir != "" {
		var err error
		if r.box, err = blackbox.Create(cfg.Dir, h); err != nil {
			cfg.Logger.Warn("cannot keep the black box on disk", zap.Error(err))
			cfg.Dir = ""
		}
	}
	if r.box == nil {
		r.box = blackbox.New(h)
	}
	r.heldCopies = heldCopies{run: h.Run, holder: h.ID, dir: cfg.Dir}
	r.Hear(&event.Event{Kind: event.Began, For: cfg.About})
	return r
}

// Hear records an event in the box.
func (r *Recorder) Hear(e *event.Event) {
	if r == nil {
		return
	}
	r.box.Note(e.Entry())
	switch e.Kind {
	case event.Steps, event.Memory, event.Clock:
	default:
		r.news.Add(1)
	}
	if e.Kind.Ends() {
		r.ended.Store(true)
	}
}

// Logger returns a logger that also writes lines of level info and above to the box.
func (r *Recorder) Logger(l *zap.Logger) *zap.Logger {
	lines := zapcore.NewConsoleEncoder(zapcore.EncoderConfig{MessageKey: "m", EncodeDuration: zapcore.StringDurationEncoder, SkipLineEnding: true})
	box := zapcore.NewCore(lines, zapcore.AddSync((*logWriter)(r)), zapcore.InfoLevel)
	return l.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core { return zapcore.NewTee(c, box) }))
}

const logsPerSecond = 20 // limit, so that a flood of log lines does not overwrite the box

// A logWriter is a Recorder as the destination of a log; each Write is a line.
type logWriter Recorder

func (r *logWriter) Write(line []byte) (int, error) {
	r.mu.Lock()
	if time.Since(r.since) > time.Second {
		r.lines, r.since = 0, time.Now()
	}
	r.lines++
	noted := r.lines <= logsPerSecond
	r.mu.Unlock()
	if noted {
		(*Recorder)(r).Hear(&event.Event{Kind: event.Logged, Error: string(line)})
	}
	return len(line), nil
}

// Noticed records a notice of the membership node. Views are not among them: the group reports those.
func (r *Recorder) Noticed(n membership.Notice) {
	e := event.Event{Kind: event.Kind(n.What), Epoch: n.Epoch, Error: n.Text}
	if n.Peer != "" {
		e.Peers = []string{n.Peer}
	}
	if e.Kind.Row().Box != "" && !r.ended.Load() {
		r.Hear(&e)
	}
}

// Committed is called after each step, and records the first step of each view.
func (r *Recorder) Committed(epoch, steps uint64) {
	if r == nil || r.epoch.Load() == epoch {
		return
	}
	r.epoch.Store(epoch)
	r.Hear(&event.Event{Kind: event.WentOn, Epoch: epoch, Steps: steps})
}

// Pulse records the peer's current activity.
func (r *Recorder) Pulse(g blackbox.Gauge) {
	if r != nil {
		g.Epoch, g.Memory = r.epoch.Load(), r.memory.Load()
		r.box.Pulse(g)
	}
}

// Panicked is deferred around the user's code. It records a panic, and panics again.
func (r *Recorder) Panicked() {
	if e := recover(); e != nil {
		r.Hear(&event.Event{Kind: event.Panicked, Error: fmt.Sprint(e)})
		panic(e)
	}
}

// Close closes all boxes.
func (r *Recorder) Close() {
	if r != nil {
		r.heldCopies.close()
		_ = r.box.Close() // the data is already in the file
	}
}
