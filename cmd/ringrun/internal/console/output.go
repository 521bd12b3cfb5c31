// Package console prints the output of ringrun and its workers: lines prefixed with their origin, progress
// bars, JSON logs, and the final error. It merges a message that many workers print at once into one line.
package console

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/cmd/internal/outcome"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zapio"

	"golang.org/x/term"
)

// A Printer is the stdout and stderr of ringrun. It writes whole lines, each with its origin in front: the
// number of a worker, or "ringrun:". It may be used by many goroutines.
type Printer struct {
	mu         sync.Mutex
	out, err   stream
	live       bool   // err is a terminal
	statusLine string // the status line at the bottom of the terminal
	bars       bars
	sink       *sink // the writer behind out; may be nil

	people   bool                   // both streams are terminals
	outcome  atomic.Pointer[string] // the text of the workers' last summary; see package outcome
	progress progress
	Merger   logMerger
	Objects  *objects // nil unless the output is JSON
}

// palette has the ANSI colours of workers: cyan, green, yellow, magenta and blue, then their bright forms.
var palette = []int{36, 32, 33, 35, 34, 96, 92, 93, 95, 94}

const bold, notBold = 1, 22

type stream struct {
	w      io.Writer
	colour bool
}

// NewPrinter returns a printer for two streams, which need not be terminals.
func NewPrinter(out, err *os.File) *Printer {
	to := &sink{to: out}
	return &Printer{
		sink: to, out: stream{to, WantsColour(out)}, err: stream{err, WantsColour(err)},
		live: os.Getenv("TERM") != "dumb" && term.IsTerminal(int(err.Fd())), people: term.IsTerminal(int(out.Fd())) && term.IsTerminal(int(err.Fd())),
		bars: bars{size: screenSize(err)},
	}
}

// WantsColour reports whether f is a terminal, and neither NO_COLOR nor TERM forbids colours.
func WantsColour(f *os.File) bool {
	return os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb" && term.IsTerminal(int(f.Fd()))
}

// Line prints one line of a worker.
func (p *Printer) Line(worker int, stderr bool, text []byte) {
	defer p.ReportLost(false)
	if p.Objects != nil {
		p.Objects.line(worker, stderr, text)
		return
	}
	if stderr && warning.Match(text) {
		line := string(text)
		p.warn(worker, line, func() { p.write(worker, stderr, []byte(line)) })
		return
	}
	if !stderr && p.ForPeople() {
		if said, ok := outcome.Text(text); ok { // all workers print the same summary; show it once, at the end
			p.outcome.Store(&said)
			return
		}
	}
	p.write(worker, stderr, text)
}

func (p *Printer) write(worker int, stderr bool, text []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.underStatus()()
	p.bars.drop(worker, stderr)
	to := p.out
	if stderr {
		to = p.err
	}
	to.print(fmt.Sprintf("[%d]", worker), palette[worker%len(palette)], text)
}

// Note prints one line of ringrun itself.
func (p *Printer) Note(format string, args ...any) {
	text := withoutTickets(fmt.Sprintf(format, args...))
	if p.Objects != nil {
		p.Objects.err.Info(text)
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.underStatus()()
	p.err.print("ringrun:", bold, []byte(text))
}

func (s stream) origin(text string, attr int) string {
	if !s.colour {
		return text
	}
	end := 0
	if attr == bold {
		end = notBold
	}
	return fmt.Sprintf("\x1b[%dm%s\x1b[%dm", attr, text, end)
}

// print ignores errors: they could not be reported anywhere.
func (s stream) print(origin string, attr int, text []byte) {
	origin = s.origin(origin, attr)
	line := make([]byte, 0, len(origin)+len(text)+2)
	line = append(line, origin...)
	line = append(line, ' ')
	line = append(line, text...)
	_, _ = s.w.Write(append(line, '\n'))
}

// A sink wraps standard output, which may be a file on a full disk. It counts the bytes that it cannot
// write and drops them, so that training continues.
type sink struct {
	to io.Writer

	mu   sync.Mutex // guards the fields below, and orders writes
	lost int64
	err  error
	told bool
}

// Write implements [io.Writer]. It never fails; lossMessage reports what was dropped.
func (s *sink) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, err := s.to.Write(p)
	if err != nil {
		s.lost += int64(len(p) - n)
		s.err = err
	}
	return len(p), nil
}

// lossMessage returns a warning once after the first loss, the total if end is set, and otherwise "".
func (s *sink) lossMessage(end bool) string {
	if s == nil {
		return ""
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.err == nil || s.told && !end:
		return ""
	case end:
		return fmt.Sprintf("%s of the output are missing: %v", Size(s.lost), s.err)
	}
	s.told = true
	return fmt.Sprintf("the workers' output is discarded until it can be written again: %v; training continues", s.err)
}

// ReportLost warns once that output is being lost; with end set, it prints the total.
func (p *Printer) ReportLost(end bool) {
	if text := p.sink.lossMessage(end); text != "" {
		p.Note("%s", text)
	}
}

// How long a worker's message is held back to collect duplicates: at first, and at most if it keeps recurring.
const (
	mergeHold   = 500 * time.Millisecond
	longestHold = 8 * time.Second
)

// A logMerger prints one line for a message that many workers send at about the same time. Unless Many is
// set, it prints each message at once.
type logMerger struct {
	mu       sync.Mutex // guards the fields below
	Many     bool
	messages []*message
	timer    *time.Timer
}

// A message is one text, identified by key, with the workers that have sent it.
type message struct {
	key     string
	workers []int           // that sent it since it was last printed
	due     time.Time       // when it is printed, or forgotten if workers is empty
	hold    time.Duration   // the delay from the first worker until due
	alone   func()          // prints it if there is one worker
	all     func(all []int) // prints it if there are several
}

// Say queues a worker's message. It is printed by alone, or by all if other workers send the same key in time.
func (c *logMerger) Say(worker int, key string, alone func(), all func(all []int)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.Many {
		alone()
		return
	}
	i := slices.IndexFunc(c.messages, func(v *message) bool { return v.key == key })
	if i < 0 {
		i = len(c.messages)
		c.messages = append(c.messages, &message{key: key, hold: mergeHold})
	}
	v := c.messages[i]
	if len(v.workers) == 0 {
		v.due, v.alone, v.all = time.Now().Add(v.hold), alone, all
		c.resetTimer()
	}
	if !slices.Contains(v.workers, worker) {
		v.workers = append(v.workers, worker)
	}
}

// resetTimer sets the timer to the earliest due time.
func (c *logMerger) resetTimer() {
	if c.timer != nil {
		c.timer.Stop()
	}
	if len(c.messages) > 0 {
		next := slices.MinFunc(c.messages, func(a, b *message) int { return a.due.Compare(b.due) })
		c.timer = time.AfterFunc(time.Until(next.due), func() { c.print(time.Now()) })
	}
}

// Flush prints all messages that are held back.
func (c *logMerger) Flush() { c.print(time.Now().Add(2 * longestHold)) }

// print prints the messages that are due. One that has not come again during its hold is forgotten.
func (c *logMerger) print(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.messages = slices.DeleteFunc(c.messages, func(v *message) bool {
		if v.due.After(now) {
			return false
		}
		switch len(v.workers) {
		case 0:
			return true
		case 1:
			v.alone()
		default:
			slices.Sort(v.workers)
			v.all(v.workers)
		}
		v.workers, v.hold = nil, min(2*v.hold, longestHold)
		v.due = now.Add(v.hold)
		return false
	})
	c.resetTimer()
}

// Of prints something about a worker, merged with the same about others: "worker 3 was killed", "workers
// 3, 5-9 were killed".
func (p *Printer) Of(worker int, one, many string) {
	p.Merger.Say(worker, one,
		func() { p.Note("worker %d %s", worker, one) },
		func(all []int) { p.Note("%s %s", Workers(all), many) })
}

// warning matches the beginning of a warning or error in a worker's log.
var warning = regexp.MustCompile(`^\d\d:\d\d:\d\d\.\d+\t(WARN|ERROR)\t`)

// mergeKey returns a line without the words that contain digits: times, IDs and addresses differ between workers.
func mergeKey(line string) string {
	return strings.Join(slices.DeleteFunc(strings.Fields(line), func(w string) bool { return strings.ContainsAny(w, "0123456789") }), " ")
}

const longWarning = 240 // a merged warning is cut to this many characters

// warn prints a warning of a worker's log.
func (p *Printer) warn(worker int, line string, alone func()) {
	p.Merger.Say(worker, mergeKey(line), alone, func(all []int) {
		_, text, _ := strings.Cut(line, "\t")
		p.Note("%s: %s", Count(len(all), "worker"), strings.ReplaceAll(Cut(text, longWarning), "\t", " "))
	})
}

// ForPeople reports whether all that is printed is read on a terminal, and not by programs.
func (p *Printer) ForPeople() bool { return p.people && p.Objects == nil }

// Environ returns the environment variable that tells workers that their output goes to a terminal, if it does.
func (p *Printer) Environ() []string {
	if !p.ForPeople() {
		return nil
	}
	return []string{outcome.TerminalEnv + "=1"}
}

// Outcome returns the text of the workers' summary; "" if there is none.
func (p *Printer) Outcome() string {
	if text := p.outcome.Load(); text != nil {
		return *text
	}
	return ""
}

// Objects are the two streams of a printer with -log-format json: one object a line, in the format of the
// workers' own logs.
type objects struct {
	out, err *zap.Logger
}

// UseJSON switches the printer to JSON, one object a line.
func (p *Printer) UseJSON() { p.Objects, p.live = newObjects(p.sink, p.err.w), false }

func newObjects(out, err io.Writer) *objects {
	enc := zap.NewProductionEncoderConfig()
	enc.EncodeTime = zapcore.RFC3339NanoTimeEncoder
	to := func(w io.Writer) *zap.Logger {
		core := zapcore.NewCore(zapcore.NewJSONEncoder(enc), zapcore.Lock(zapcore.AddSync(w)), zap.InfoLevel)
		return zap.New(core).Named("ringrun")
	}
	return &objects{to(out), to(err)}
}

// line prints a line of a worker. A line that is a JSON object is embedded as one, so its fields can be searched.
func (o *objects) line(worker int, stderr bool, text []byte) {
	to, stream := o.out, "stdout"
	if stderr {
		to, stream = o.err, "stderr"
	}
	what := zap.ByteString("line", text)
	if len(text) > 0 && text[0] == '{' && json.Valid(text) {
		what = zap.Reflect("entry", json.RawMessage(text))
	}
	to.Info("output", zap.Int("worker", worker), zap.String("stream", stream), what)
}

// Raw returns a writer for the messages of a helper, such as the compiler.
func (p *Printer) Raw() io.Writer {
	if p.Objects != nil {
		return &zapio.Writer{Log: p.Objects.err}
	}
	return os.Stderr
}

// Ends logs ringrun's final error if the output is JSON, and returns an ExitStatus in its place.
// Otherwise it returns err for ExitCode to print.
func (p *Printer) Ends(err error) error {
	if err == nil || p.Objects == nil || errors.As(err, new(ExitStatus)) {
		return err
	}
	text, status := explain(err)
	p.Objects.err.Error(text)
	return ExitStatus(status)
}
