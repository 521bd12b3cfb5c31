package runs

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/elastic"
)

// A timeline writes a Recorder's spans to a file in Chrome's Trace Event Format, a JSON array with one
// event per line. Each peer appears as a process. Its first thread shows the phases of a step and the spans
// nested in them, the second the view changes, and the others the collectives, spread so that none overlap.
type timeline struct {
	name  string
	limit int64 // file size at which to rotate; one older file is kept
	began int64 // time zero of the file, in Unix nanoseconds

	mu      sync.Mutex
	f       *os.File
	w       *bufio.Writer
	size    int64
	err     error // the first write error
	line    eventLine
	peers   []*tracedPeer
	spans   int
	lost    uint64
	pending map[collective][]part
	order   []collective // keys of pending, oldest first
	spare   [][]part     // emptied values of pending, for reuse
}

// The threads of a peer.
const (
	phaseThread = iota
	viewThread
	wireThread // the first of those for collectives
)

// A tracedPeer is one process of a timeline.
type tracedPeer struct {
	pid       int
	id        string
	names     []string          // of its threads
	until     [wireThread]int64 // end of the last span on each
	busyUntil []int64           // the same for the collectives' threads
}

// A collective identifies one collective operation across all peers.
type collective struct{ epoch, seq uint64 }

// A part is one peer's span of a collective.
type part struct {
	peer *tracedPeer
	span elastic.Span
	came time.Time
}

func newTimeline(name string, limit int64, now time.Time) (*timeline, error) {
	t := &timeline{name: name, limit: limit, began: now.UnixNano(), pending: map[collective][]part{}}
	return t, t.open()
}

func (t *timeline) open() error {
	f, err := os.OpenFile(t.name, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	t.f, t.w, t.size = f, bufio.NewWriterSize(f, 64<<10), 0
	return nil
}

// peer returns the process for a new peer.
func (t *timeline) peer(id string) *tracedPeer {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := &tracedPeer{pid: len(t.peers), id: id, names: []string{"phases", "views"}}
	t.peers = append(t.peers, p)
	t.writeNames(p)
	return p
}

// writeNames writes the metadata events that name a process and its threads.
func (t *timeline) writeNames(p *tracedPeer) {
	t.meta("process_name", p.pid, 0, p.id)
	for tid, name := range p.names {
		t.meta("thread_name", p.pid, tid, name)
	}
}

func (t *timeline) meta(what string, pid, tid int, name string) {
	t.begin(what, "M", pid, tid)
	t.line.quoted(`,"args":{"name":`, name)
	t.write("}}")
}

// add records a span whose times are already converted to the local clock.
func (t *timeline) add(p *tracedPeer, s elastic.Span, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.spans++
	t.lost += s.Lost
	s.Begin, s.End = max(s.Begin-t.began, 0), max(s.End-t.began, 0)
	switch s.Track {
	case elastic.Phases:
		t.writeSequential(p, phaseThread, "phase", s)
	case elastic.Views:
		t.writeSequential(p, viewThread, "view", s)
	case elastic.Inside:
		t.event(p, phaseThread, "inside", s)
		t.write("}}")
	case elastic.Counts:
		t.begin("bytes per step", "C", p.pid, 0)
		t.line.micros(`,"ts":`, s.End)
		t.line.number(`,"args":{"sent":`, s.Sent)
		t.line.number(`,"received":`, s.Received)
		t.write("}}")
	case elastic.Collectives:
		t.hold(p, s, now)
	}
}

// writeSequential writes a span on a thread whose spans follow each other. It keeps them from overlapping
// when the estimate of the peer's clock has changed.
func (t *timeline) writeSequential(p *tracedPeer, tid int, cat string, s elastic.Span) {
	s.Begin = max(s.Begin, p.until[tid])
	s.End = max(s.End, s.Begin)
	p.until[tid] = s.End
	t.event(p, tid, cat, s)
	t.write("}}")
}

// hold buffers a peer's part of a collective until the parts of all peers have arrived.
func (t *timeline) hold(p *tracedPeer, s elastic.Span, now time.Time) {
	key := collective{s.Epoch, s.Seq}
	parts, known := t.pending[key]
	if !known {
		t.order = append(t.order, key)
		if last := len(t.spare) - 1; last >= 0 {
			parts = t.spare[last]
			t.spare = t.spare[:last]
		}
	}
	t.pending[key] = append(parts, part{p, s, now})
	if len(t.order) > maxPending {
		t.release(t.order[0])
		t.order = t.order[1:]
	}
}

const (
	maxPending  = 4096
	pendingTime = time.Second
)

// flush writes the collectives that have a part from every peer or are older than pendingTime, and
// flushes the file.
func (t *timeline) flush(peers int, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	waiting := t.order[:0]
	for _, key := range t.order {
		if parts := t.pending[key]; len(parts) >= peers || now.Sub(parts[0].came) > pendingTime {
			t.release(key)
		} else {
			waiting = append(waiting, key)
		}
	}
	t.order = waiting

	t.keepError(t.w.Flush())
}

// release writes a collective, noting that the other peers waited for the one that began it last. The caller
// removes it from order.
func (t *timeline) release(key collective) {
	parts := t.pending[key]
	delete(t.pending, key)
	t.spare = append(t.spare, parts[:0])

	last := slices.MaxFunc(parts, func(a, b part) int { return int(a.span.Begin - b.span.Begin) })
	for _, p := range parts {
		t.event(p.peer, p.peer.freeThread(t, p.span), "collective", p.span)
		t.line.number(`,"bytes":`, p.span.Bytes)
		t.line.quoted(`,"algorithm":`, p.span.Algorithm)
		t.line.number(`,"collective":`, p.span.Seq)
		if late := last.span.Begin - p.span.Begin; late > 0 {
			t.line.quoted(`,"waited for":`, last.peer.id)
			t.line.micros(`,"for µs":`, late)
		}
		if p.span.Failed {
			t.line.literal(`,"failed":true`)
		}
		t.write("}}")
	}
}

// freeThread returns a thread on which nothing overlaps the span, adding one if necessary.
func (p *tracedPeer) freeThread(t *timeline, s elastic.Span) int {
	i := slices.IndexFunc(p.busyUntil, func(until int64) bool { return until <= s.Begin })
	if i < 0 {
		i = len(p.busyUntil)
		p.busyUntil = append(p.busyUntil, 0)
		name := fmt.Sprintf("collectives %d", i+1)
		p.names = append(p.names, name)
		t.meta("thread_name", p.pid, wireThread+i, name)
	}
	p.busyUntil[i] = s.End
	return wireThread + i
}

// event starts the line of a span, leaving its "args" object open.
func (t *timeline) event(p *tracedPeer, tid int, cat string, s elastic.Span) {
	t.begin(s.Name, "X", p.pid, tid)
	t.line.quoted(`,"cat":`, cat)
	t.line.micros(`,"ts":`, s.Begin)
	t.line.micros(`,"dur":`, s.End-s.Begin)
	t.line.number(`,"args":{"step":`, s.Step)
	if s.Epoch > 0 {
		t.line.number(`,"epoch":`, s.Epoch)
	}
}

func (t *timeline) begin(name, ph string, pid, tid int) {
	t.line = t.line[:0]
	t.line.quoted(`{"name":`, name)
	t.line.quoted(`,"ph":`, ph)
	t.line.number(`,"pid":`, uint64(pid))
	t.line.number(`,"tid":`, uint64(tid))
}

// write appends end to the current line and writes the line.
func (t *timeline) write(end string) {
	t.line.literal(end)
	sep := ",\n"
	if t.size == 0 {
		sep = "[\n"
	}
	_, err := t.w.WriteString(sep)
	t.keepError(err)
	_, err = t.w.Write(t.line)
	t.keepError(err)
	t.size += int64(len(sep) + len(t.line))
	if t.limit > 0 && t.size > t.limit {
		t.rotate()
	}
}

// rotate renames the file and continues in a new one.
func (t *timeline) rotate() {
	t.finish()
	t.keepError(os.Rename(t.name, t.older()))
	if err := t.open(); err != nil {
		t.keepError(err)
		t.f, t.w = nil, bufio.NewWriter(io.Discard)
	}
	t.size = 0
	line := t.line
	t.line = nil
	for _, p := range t.peers {
		t.writeNames(p)
	}
	t.line = line
}

// older is "trace.1.json" for "trace.json".
func (t *timeline) older() string {
	ext := filepath.Ext(t.name)
	return strings.TrimSuffix(t.name, ext) + ".1" + ext
}

func (t *timeline) finish() {
	end := "\n]\n"
	if t.size == 0 {
		end = "[]\n"
	}
	_, err := t.w.WriteString(end)
	t.keepError(err)
	t.keepError(t.w.Flush())
	if t.f != nil {
		t.keepError(t.f.Close())
	}
}

// close writes the pending collectives and completes the file.
func (t *timeline) close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, key := range t.order {
		t.release(key)
	}
	t.order = nil
	t.finish()
	if t.err != nil {
		return fmt.Errorf("%s: %w", t.name, t.err)
	}
	return nil
}

func (t *timeline) keepError(err error) {
	if err != nil && t.err == nil && !errors.Is(err, os.ErrClosed) {
		t.err = err
	}
}
