// Package recorder keeps the black box of a peer, and copies of those of its neighbours.
package recorder

import (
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

// Config says whose box it is.
type Config struct {
	Run, ID string
	About   string        // what the peer is
	Dir     string        // of the files; "": boxes are in memory
	Silence time.Duration // after which a neighbour is lost
	Logger  *zap.Logger
}

// A Recorder keeps the black box of this peer, and copies of those of others. Its
// methods may be called from any goroutine, and on nil.
type Recorder struct {
	box        *blackbox.Box
	epoch      atomic.Uint64 // of the generation in use
	memory     atomic.Uint64
	ended      atomic.Bool // the last event is noted: notices after it are ignored
	heldCopies heldCopies
	news       atomic.Uint64 // counts the events that are not periodic

	mu    sync.Mutex // guards the fields below
	lines int        // of the log, in this second
	since time.Time  // when it began
}

// New begins the box of a peer. Where no file can be made for it, it is in memory.
func New(cfg Config) *Recorder {
	h := blackbox.Header{
		Run: cfg.Run, ID: cfg.ID, Boot: blackbox.Boot(), PID: os.Getpid(),
		Began: time.Now().UnixNano(), Limit: blackbox.Limit(os.Getpid()), Silent: int64(cfg.Silence),
	}
	h.Host, _ = os.Hostname()
	h.Start, _, _ = blackbox.StartOf(h.PID)
	r := &Recorder{}
	if cfg.Dir != "" {
		var err error
		if r.box, err = blackbox.Create(cfg.Dir, h); err != nil {
			cfg.Logger.Warn("no black box on disk", zap.Error(err))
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

// Hear notes an event in the box.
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

// Logger returns a logger that also writes to the box, from level info on.
func (r *Recorder) Logger(l *zap.Logger) *zap.Logger {
	lines := zapcore.NewConsoleEncoder(zapcore.EncoderConfig{MessageKey: "m", EncodeDuration: zapcore.StringDurationEncoder, SkipLineEnding: true})
	box := zapcore.NewCore(lines, zapcore.AddSync((*logWriter)(r)), zapcore.InfoLevel)
	return l.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core { return zapcore.NewTee(c, box) }))
}

const logsAtOnce = 20 // lines that are noted in a second: a flood of them must not fill the box

// A logWriter is a Recorder as the destination of a log; each Write is a line.
type logWriter Recorder

func (r *logWriter) Write(line []byte) (int, error) {
	r.mu.Lock()
	if time.Since(r.since) > time.Second {
		r.lines, r.since = 0, time.Now()
	}
	r.lines++
	noted := r.lines <= logsAtOnce
	r.mu.Unlock()
	if noted {
		(*Recorder)(r).Hear(&event.Event{Kind: event.Logged, Error: string(line)})
	}
	return len(line), nil
}

// Noticed notes a notice of the membership node. Views are not among them: the group reports those.
func (r *Recorder) Noticed(n membership.Notice) {
	e := event.Event{Kind: event.Kind(n.What), Epoch: n.Epoch, Error: n.Text}
	if n.Peer != "" {
		e.Peers = []string{n.Peer}
	}
	if e.Kind.Row().Box != "" && !r.ended.Load() {
		r.Hear(&e)
	}
}

// Committed notes the first step of a view: the group goes on.
func (r *Recorder) Committed(epoch, steps uint64) {
	if r == nil || r.epoch.Load() == epoch {
		return
	}
	r.epoch.Store(epoch)
	r.Hear(&event.Event{Kind: event.WentOn, Epoch: epoch, Steps: steps})
}

// Pulse notes what the peer does now.
func (r *Recorder) Pulse(g blackbox.Gauge) {
	if r != nil {
		g.Epoch, g.Memory = r.epoch.Load(), r.memory.Load()
		r.box.Pulse(g)
	}
}

// Panicked is deferred around the program's own code: it notes a panic, and lets it go on.
func (r *Recorder) Panicked() {
	if e := recover(); e != nil {
		r.Hear(&event.Event{Kind: event.Panicked, Error: fmt.Sprint(e)})
		panic(e)
	}
}

// Close lets go of all boxes.
func (r *Recorder) Close() {
	if r != nil {
		r.heldCopies.close()
		_ = r.box.Close() // what is in it is in the file
	}
}
