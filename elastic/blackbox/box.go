// Package blackbox is a flight recorder: it keeps the last minutes of a peer's events in a file that
// outlives the process, however that ends.
//
// This package serves ringrun itself. Training programs do not need to import it.
//
// A [Box] is a circular buffer of events in a memory-mapped file, so SIGKILL loses nothing. It also holds
// a [Gauge], the peer's current activity. In case a whole host is lost, each peer also keeps a copy of a
// neighbour's box. [ReadFolder] reads the files, for package autopsy. On a network file system the file is written
// in the background instead; see mirror.go.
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

// recent is the least number of latest events kept for Since.
const recent = 512

// A Box records the events of one peer. It is safe for concurrent use. Note and Pulse do nothing on a nil
// Box, and never fail or wait for I/O: if the file is truncated, the box continues in memory.
type Box struct {
	mu     sync.Mutex // guards all fields below but name
	data   []byte
	mapped bool
	mirror *mirror // nil unless the file is written in the background
	header Header
	at     int // offset of the next record
	seq    uint64
	gauge  Gauge
	last   []Event // the latest events, for Since
	buf    []byte

	name string
}

// New returns a box in memory. It is lost with the process, except for copies made with Since or Bytes.
func New(h Header) *Box {
	b := &Box{data: make([]byte, Size)}
	b.begin(h)
	return b
}

// Create creates a box in a file in dir, creating dir if necessary. The file is named after the peer
// and, for a copy, the peer that keeps it. Create fails if the file system does not answer for some seconds.
func Create(dir string, h Header) (*Box, error) { return createInTime(dir, h) }

func create(dir string, h Header) (*Box, error) {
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

// open creates and maps the file. It writes the whole file first: with a sparse file on a full disk,
// a store into the mapping would fault.
func (b *Box) open() error {
	f, err := os.OpenFile(b.name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, Size))
	if err == nil && !isLocal(f) {
		b.mirrorTo(f)
		return nil
	}

	defer f.Close()
	if err == nil {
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

// Header returns the header of the box.
func (b *Box) Header() Header {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.header
}

// Note records an event. It fills in Seq and Time if they are zero, so a copy keeps those of the original.
func (b *Box) Note(e Event) {
	if b == nil {
		return
	}
	e = e.truncated()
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
	if len(b.buf) > headLen+maxPayload {
		return // JSON escapes made it too long for a record
	}
	if b.at+len(b.buf) > len(b.data) {
		b.at = recordAt
	}
	b.store(b.at, b.buf)
	b.at += padded(len(b.buf))
}

// Pulse records the peer's current activity. It fills in Time and Turn if they are zero.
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
	b.store(gaugeAt+int(g.Turn%2)*gaugeSize, b.buf)
}

// store copies p into the box at an offset, surviving a memory fault.
func (b *Box) store(at int, p []byte) {
	defer b.recoverFault(debug.SetPanicOnFault(true))
	copy(b.data[at:], p)
	if b.mirror != nil {
		b.mirror.mark(at, len(p))
	}
}

// recoverFault is deferred around accesses to the mapping. These fault if the file was truncated, which
// must not end a training run, so the box continues in memory.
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

// Since returns the recent events with a sequence number above seq, and the gauge.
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

// Last returns the sequence number of the newest event, or 0.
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

// Close unmaps the file, which stays on disk. The box continues in memory.
func (b *Box) Close() error {
	if b == nil {
		return nil
	}
	if err := b.closeMirror(); err != nil {
		return err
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

// A Kind is the type of an event. Readers treat an unknown kind like Log.
type Kind string

const (
	Began      Kind = "began"      // the peer has started; Text describes it
	Named      Kind = "named"      // it listens at address Text with ID Peer, which is new after a rejoin
	View       Kind = "view"       // view Epoch begins, with Peers
	Wanted     Kind = "wanted"     // a view change is requested; Text is the reason
	Suspect    Kind = "suspect"    // Peer does not answer
	Dead       Kind = "dead"       // Peer is proven dead
	Proposed   Kind = "proposed"   // Peer has proposed the next view
	Excluded   Kind = "excluded"   // the others have continued without this peer
	Paused     Kind = "paused"     // no quorum: too many peers are silent; see Text
	Resumed    Kind = "resumed"    // the pause has ended
	RingOpen   Kind = "ring"       // the ring of Epoch is open
	RingFailed Kind = "no ring"    // the ring of Epoch failed to open; Text is the error
	RingBroke  Kind = "broke"      // the ring of Epoch broke; Text is the error
	WentOn     Kind = "went on"    // Step, the first of view Epoch, is committed
	Retried    Kind = "retried"    // Step is reduced again, because of Text
	Steps      Kind = "steps"      // periodic: Step steps are committed
	Stalled    Kind = "stalled"    // the step after Step waits for Peers; see Text
	Lapse      Kind = "lapse"      // this process did not run for Value ns
	Diverged   Kind = "diverged"   // the state of Peers differs after Step; Text
	Checkpoint Kind = "checkpoint" // written after Step; if that failed, Text is the error
	Draining   Kind = "draining"   // this peer is asked to leave
	Asked      Kind = "asked"      // this peer is asked to end; Text says by what
	Silent     Kind = "silent"     // no heartbeat came from Peer; see Text
	Clock      Kind = "clock"      // Peer's clock is ahead by Value ± Slack ns
	Memory     Kind = "memory"     // this process uses Value bytes
	Panicked   Kind = "panic"      // the training goroutine panicked with Text
	Log        Kind = "log"        // a line of the log

	// The last event of a peer that ended by itself.
	Done    Kind = "done"
	Drained Kind = "drained"
	Over    Kind = "over"   // it came back after the run had ended
	Failed  Kind = "failed" // Text says why
)

// An Event is one entry of a box.
type Event struct {
	Seq   uint64   `json:"q"` // sequence number within the box, from 1
	Time  int64    `json:"t"` // Unix nanoseconds, by the peer's clock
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

// truncated returns the event with its texts and list shortened to fit a record.
func (e Event) truncated() Event {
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

// A Header identifies the process that a box belongs to.
type Header struct {
	Run    string `json:"run"`
	ID     string `json:"id"`     // the peer's first ID; see Named
	Host   string `json:"host"`   // host name
	Boot   string `json:"boot"`   // boot ID of the host, which identifies its clock
	PID    int    `json:"pid"`    // in its own PID namespace
	Start  uint64 `json:"start"`  // process start in kernel ticks, against PID reuse
	Began  int64  `json:"began"`  // Unix nanoseconds, by the peer's clock
	Limit  uint64 `json:"limit"`  // memory limit in bytes; 0 if unknown
	Silent int64  `json:"silent"` // heartbeat timeout in ns
	Keeper string `json:"keeper"` // the peer that keeps this copy; empty in the original
}

// A Gauge is a snapshot of a peer's activity. A box keeps only the latest.
type Gauge struct {
	Turn    uint64 `json:"turn"`  // sequence number, from 1
	Time    int64  `json:"time"`  // of the last sign of life, by the peer's clock
	Since   int64  `json:"since"` // when Phase began
	Phase   string `json:"phase"`
	Step    uint64 `json:"step"` // committed
	Epoch   uint64 `json:"epoch"`
	Memory  uint64 `json:"memory"`  // bytes in use
	Bucket  uint32 `json:"bucket"`  // all-reduces begun in this step
	Buckets uint32 `json:"buckets"` // in the step before; 0: not known
}
