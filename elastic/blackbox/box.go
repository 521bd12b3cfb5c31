// Package blackbox is a flight recorder: it keeps the last minutes of a peer's events in a file that
// outlives the process, however that ends.
//
// A [Box] is a ring buffer of events in a memory-mapped file, so SIGKILL loses nothing. A [Gauge] beside it
// says what the peer is doing. In case a whole host is lost, each peer also keeps a copy of a neighbour's
// box. [ReadFolder] reads what is left.
//
// Boxes hold names, addresses, numbers and messages of the group; no secrets, and no training data.
package blackbox

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"time"
)

// Size is the size of a box in bytes: a few thousand events, which is minutes even in a busy group.
const Size = 256 << 10

// recent is how many events Since can give.
const recent = 512

// A Box records what happens to a peer. Its methods may be called from any
// goroutine, and on nil, which records nothing. It never fails and never waits: if
// its file is truncated, it goes on in memory.
type Box struct {
	mu     sync.Mutex // guards all fields below but name
	data   []byte
	mapped bool
	header Header
	at     int // where the next record goes
	seq    uint64
	gauge  Gauge
	last   []Event // the newest ones
	buf    []byte

	name string
}

// New returns a box in memory: it dies with the process, but Since and Bytes can
// give it to others before.
func New(h Header) *Box {
	b := &Box{data: make([]byte, Size)}
	b.begin(h)
	return b
}

// Create makes a box in a file in dir, which is made, too. The file is named after
// the peer and, for a copy, the peer that keeps it.
func Create(dir string, h Header) (*Box, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("blackbox: %w", err)
	}
	name := url.PathEscape(h.ID)
	if h.Keeper != "" {
		name += "@" + url.PathEscape(h.Keeper)
	}
	b := &Box{name: filepath.Join(dir, name+Suffix)}
	if err := b.open(); err != nil {
		return nil, fmt.Errorf("blackbox: %w", err)
	}
	b.begin(h)
	return b, nil
}

// open maps a new file. All of it is written first: a hole that a full disk cannot
// fill would be a fault when it is written to.
func (b *Box) open() error {
	f, err := os.OpenFile(b.name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err = f.Write(make([]byte, Size)); err == nil {
		b.data, err = mapFile(f)
	}
	if err != nil {
		f.Close() // or some systems do not remove it
		return errors.Join(err, os.Remove(b.name))
	}
	b.mapped = true
	return nil
}

func (b *Box) begin(h Header) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.header, b.at = h, recordAt
	b.store(len(magic), appendRecord(nil, h))
	b.store(0, []byte(magic))
}

// Name returns the name of the file, "" if there is none.
func (b *Box) Name() string {
	if b == nil {
		return ""
	}
	return b.name
}

// Header returns whose box it is.
func (b *Box) Header() Header {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.header
}

// Note records an event. Seq and Time are set unless they are: a copy keeps those
// of the original.
func (b *Box) Note(e Event) {
	if b == nil {
		return
	}
	e = e.cut()
	e.Time = cmp.Or(e.Time, time.Now().UnixNano())
	b.mu.Lock()
	defer b.mu.Unlock()
	e.Seq = cmp.Or(e.Seq, b.seq+1)
	b.seq = max(b.seq, e.Seq)
	if len(b.last) == 2*recent {
		b.last = append(b.last[:0], b.last[recent:]...)
	}
	b.last = append(b.last, e)
	b.buf = appendRecord(b.buf[:0], e)
	if len(b.buf) > headLen+maxJSON {
		return // too long for a record, with texts that are all escapes
	}
	if b.at+len(b.buf) > len(b.data) {
		b.at = recordAt
	}
	b.store(b.at, b.buf)
	b.at += padded(len(b.buf))
}

// Pulse records what the peer does now. Time and Turn are set unless they are.
func (b *Box) Pulse(g Gauge) {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	g.Time, g.Turn = cmp.Or(g.Time, time.Now().UnixNano()), cmp.Or(g.Turn, b.gauge.Turn+1)
	g.Phase = shorten(g.Phase, 32)
	b.gauge = g
	b.buf = g.appendTo(b.buf[:0])
	b.store(gaugeAt+int(g.Turn%2)*gaugeTo, b.buf)
}

// store writes into the box.
func (b *Box) store(at int, p []byte) {
	defer b.recoverFault(debug.SetPanicOnFault(true))
	copy(b.data[at:], p)
}

// recoverFault is deferred where the mapping is touched. If the file was truncated that faults, which
// must not end a training run: the box goes on in memory.
func (b *Box) recoverFault(was bool) {
	debug.SetPanicOnFault(was)
	e := recover()
	if e == nil {
		return
	}
	if _, fault := e.(interface{ Addr() uintptr }); !fault {
		panic(e)
	}
	b.data, b.mapped = make([]byte, Size), false
}

// Since returns the recent events with a number above seq, and the gauge.
func (b *Box) Since(seq uint64) ([]Event, Gauge) {
	if b == nil {
		return nil, Gauge{}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	i := len(b.last)
	for i > 0 && b.last[i-1].Seq > seq {
		i--
	}
	return append([]Event(nil), b.last[i:]...), b.gauge
}

// Last returns the number of the newest event, 0 if there is none.
func (b *Box) Last() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.seq
}

// Bytes returns a copy of the whole box.
func (b *Box) Bytes() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.copied()
}

func (b *Box) copied() []byte {
	defer b.recoverFault(debug.SetPanicOnFault(true))
	return append([]byte(nil), b.data...)
}

// Close lets go of the file, which stays.
func (b *Box) Close() error {
	if b == nil {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.mapped {
		return nil
	}
	data := b.data
	b.data, b.mapped = b.copied(), false
	return unmap(data)
}

// A Kind says what an event is. Events of kinds that a reader does not know are
// as good as Log.
type Kind string

const (
	Began      Kind = "began"      // this process is a peer; Text says of what
	Named      Kind = "named"      // it is now Peer, at Text: it has joined again
	View       Kind = "view"       // Epoch begins, its peers are in Peers
	Wanted     Kind = "wanted"     // a change of view is wanted; Text says why
	Suspect    Kind = "suspect"    // Peer, who does not answer
	Dead       Kind = "dead"       // Peer, proven
	Proposed   Kind = "proposed"   // Epoch, by Peer
	Excluded   Kind = "excluded"   // the others went on without us
	Paused     Kind = "paused"     // we may not go on: too many are silent; Text
	Resumed    Kind = "resumed"    // after Value ns
	RingOpen   Kind = "ring"       // the ring of Epoch is open
	RingFailed Kind = "no ring"    // the ring of Epoch does not open; Text says why
	RingBroke  Kind = "broke"      // the ring of Epoch; Text says why
	WentOn     Kind = "went on"    // the first Step of Epoch is committed
	Retried    Kind = "retried"    // Step is reduced again, because of Text
	Steps      Kind = "steps"      // Step is committed: now and then
	Stalled    Kind = "stalled"    // Step waits for Text
	Lapse      Kind = "lapse"      // this process did not run for Value ns
	Diverged   Kind = "diverged"   // the state of Peers differs after Step; Text
	Checkpoint Kind = "checkpoint" // of Step is written, or not: then Text says why
	Draining   Kind = "draining"   // this peer is asked to leave
	Asked      Kind = "asked"      // …to end; Text says by what
	Silent     Kind = "silent"     // Peer; Text says since when
	Clock      Kind = "clock"      // Peer's is ahead of ours by Value ns, give or take Slack
	Memory     Kind = "memory"     // of this process, Value bytes
	Panicked   Kind = "panic"      // with Text, in the goroutine that trains
	Log        Kind = "log"        // a line of the log

	// The last event of a box whose peer has ended by itself.
	Done    Kind = "done"
	Drained Kind = "drained"
	Over    Kind = "over"   // it came back when the run had ended
	Failed  Kind = "failed" // Text says why
)

// An Event is one entry of a box.
type Event struct {
	Seq   uint64   `json:"q"` // counts the events of a box, from 1
	Time  int64    `json:"t"` // nanoseconds since 1970, by the clock of the peer
	Kind  Kind     `json:"k"`
	Peer  string   `json:"p,omitempty"`
	Epoch uint64   `json:"e,omitempty"`
	Step  uint64   `json:"s,omitempty"`
	Value int64    `json:"v,omitempty"`
	Slack int64    `json:"d,omitempty"`
	Peers []string `json:"ps,omitempty"`
	Text  string   `json:"x,omitempty"`
}

// maxText bounds the texts of an event, maxPeers its list.
const (
	maxText  = 400
	maxPeers = 40
)

// cut makes an event small enough for a record.
func (e Event) cut() Event {
	e.Text, e.Peer = shorten(e.Text, maxText), shorten(e.Peer, maxText)
	if len(e.Peers) > maxPeers {
		e.Peers = e.Peers[:maxPeers]
	}
	for i, p := range e.Peers {
		if len(p) > maxText/4 {
			e.Peers = append([]string(nil), e.Peers...)
			e.Peers[i] = shorten(p, maxText/4)
		}
	}
	return e
}

func shorten(s string, most int) string {
	if len(s) <= most {
		return s
	}
	return s[:most] + "…"
}

// A Header says whose box it is.
type Header struct {
	Run    string `json:"run"`
	ID     string `json:"id"`     // the first one, see Named
	Host   string `json:"host"`   // its name
	Boot   string `json:"boot"`   // names this start of its kernel, and so its clock
	PID    int    `json:"pid"`    // in its own namespace
	Start  uint64 `json:"start"`  // of the process, in the kernel's ticks: with PID, it names it
	Began  int64  `json:"began"`  // by the peer's clock
	Limit  uint64 `json:"limit"`  // bytes of memory that it may have; 0: not known
	Silent int64  `json:"silent"` // ns after which a neighbour is lost
	Keeper string `json:"keeper"` // the peer that keeps this copy; empty in the original
}

// A Gauge says what a peer does at a moment.
type Gauge struct {
	Turn    uint64 `json:"turn"`  // counts the readings
	Time    int64  `json:"time"`  // of the last sign of life, by the peer's clock
	Since   int64  `json:"since"` // …in this Phase
	Phase   string `json:"phase"`
	Step    uint64 `json:"step"` // committed
	Epoch   uint64 `json:"epoch"`
	Memory  uint64 `json:"memory"`  // bytes in use
	Bucket  uint32 `json:"bucket"`  // all-reduces begun in this step
	Buckets uint32 `json:"buckets"` // in the step before; 0: not known
}
