package stream

import (
	"bytes"
	"container/heap"
	"io"
	"math/rand/v2"
	"testing"
	"time"
)

// A simulation of streams on lines with rate, delay, a queue, loss, reordering, duplication and
// outages, in virtual time. Every byte that is read is compared with what was written.

const (
	ms   = time.Millisecond
	mbit = 1e6 / 8
)

// A world is a clock and what is to happen.
type world struct {
	t      testing.TB
	rand   *rand.Rand
	now    time.Duration
	events events
	count  int
}

type event struct {
	at    time.Duration
	order int
	do    func()
}

type events []event

func (e events) Len() int      { return len(e) }
func (e events) Swap(i, j int) { e[i], e[j] = e[j], e[i] }
func (e *events) Push(x any)   { *e = append(*e, x.(event)) }
func (e *events) Pop() any {
	last := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return last
}
func (e events) Less(i, j int) bool {
	return e[i].at < e[j].at || e[i].at == e[j].at && e[i].order < e[j].order
}

func newWorld(t testing.TB, seed uint64) *world {
	return &world{t: t, rand: rand.New(rand.NewPCG(seed, 0))}
}

func (w *world) at(when time.Duration, do func()) {
	w.count++
	heap.Push(&w.events, event{max(when, w.now), w.count, do})
}

// run lets time pass.
func (w *world) run(d time.Duration) { w.until(d, func() bool { return false }) }

// until lets at most d pass, and reports whether done came true.
func (w *world) until(d time.Duration, done func() bool) bool {
	end := w.now + d
	for !done() {
		if len(w.events) == 0 || w.events[0].at > end {
			w.now = end
			return false
		}
		e := heap.Pop(&w.events).(event)
		w.now = e.at
		e.do()
	}
	return true
}

func (w *world) upTo(d time.Duration) time.Duration {
	return time.Duration(w.rand.Int64N(int64(d) + 1))
}

// A path describes both directions of a line.
type path struct {
	rate      float64       // bytes a second
	rtt       time.Duration // without queueing
	queue     time.Duration // a packet that would wait longer is dropped
	loss      float64
	duplicate float64
	jitter    time.Duration // a random delay for each packet, which reorders them
	stall     time.Duration // each end is not scheduled for up to so long, ten times a second
}

// A line is one direction of a path.
type line struct {
	path
	w    *world
	free time.Duration // when its queue is empty
	cut  bool

	packets, dropped int           // offered, and dropped by the queue
	waited           time.Duration // in the queue, in sum
}

func (w *world) lines(p path) (there, back *line) { return &line{path: p, w: w}, &line{path: p, w: w} }

// carry calls arrive as often as a packet of this size does.
func (l *line) carry(size int, arrive func()) {
	w := l.w
	l.packets++
	l.free = max(l.free, w.now)
	if l.cut {
		return
	}
	if l.free-w.now > l.queue {
		l.dropped++
		return
	}
	l.waited += l.free - w.now
	l.free += time.Duration(float64(size+72) / l.rate * float64(time.Second))
	for again := w.rand.Float64() >= l.loss; again; again = w.rand.Float64() < l.duplicate {
		w.at(l.free+l.rtt/2+w.upTo(l.jitter), arrive)
	}
}

// An end is a stream with its owner, and an application that writes and reads.
type end struct {
	*Stream
	w      *world
	out    *line
	peer   *end
	clock  time.Duration // its clock minus the world's
	timer  time.Duration // when it is woken next
	asleep time.Duration // it is not scheduled before this time

	unwritten     int
	written, read int
	closing       bool // close when all is written
	paused        bool // do not read
	eof           bool
}

// connect returns the two ends of a new connection.
func (w *world) connect(there, back *line) (a, b *end) {
	a = &end{Stream: New(there.rtt), w: w, out: there, clock: w.upTo(time.Hour), timer: Never}
	b = &end{Stream: New(0), w: w, out: back, clock: w.upTo(time.Hour), timer: Never}
	a.peer, b.peer = b, a
	if there.stall > 0 {
		a.stall()
		b.stall()
	}
	return a, b
}

func (e *end) stall() {
	e.asleep = e.w.now + e.w.upTo(e.out.stall)
	e.w.at(e.asleep+e.w.upTo(200*ms), e.stall)
}

// content is what every stream carries, over and over. Its length is a prime.
var content = func() []byte {
	b := make([]byte, 65521)
	rand.NewChaCha8([32]byte{}).Read(b)
	return b
}()

// endless is more bytes than any simulation carries.
const endless = 1 << 30

func (e *end) send(n int) {
	e.unwritten += n
	e.step()
}

// scheduled runs do and then step, as soon as the end is scheduled.
func (e *end) scheduled(do func()) {
	e.w.at(e.asleep, func() {
		do()
		e.step()
	})
}

// step does all that can be done now.
func (e *end) step() {
	e.consume()
	now := e.w.now + e.clock
	for e.produce(); ; e.produce() {
		p := e.Poll(now, nil)
		if len(p) == 0 {
			break
		}
		if len(p) > MaxPacket {
			e.w.t.Fatalf("a packet of %d bytes", len(p))
		}
		e.out.carry(len(p), func() { e.peer.scheduled(func() { e.peer.receive(p) }) })
	}
	if e.Deadline() <= now {
		e.w.t.Fatalf("at %v Poll has nothing, but the deadline is %v", now, e.Deadline())
	}
	if at := e.Deadline() - e.clock; e.Deadline() != Never && at < e.timer {
		e.timer = at
		e.w.at(at, func() {
			if e.timer == at {
				e.scheduled(func() { e.timer = Never })
			}
		})
	}
}

func (e *end) receive(p []byte) {
	if err := e.Receive(e.w.now+e.clock, p); err != nil {
		e.w.t.Fatal(err)
	}
}

func (e *end) produce() {
	for e.unwritten > 0 && e.Writable() {
		p := content[e.written%len(content):]
		n := e.Write(p[:min(len(p), e.unwritten)])
		e.written += n
		e.unwritten -= n
	}
	if e.closing && e.unwritten == 0 {
		e.Close()
	}
}

var scratch [8 << 10]byte

func (e *end) consume() {
	for !e.paused && !e.eof && e.Readable() {
		want := content[e.read%len(content):]
		n, err := e.Read(scratch[:min(len(scratch), len(want))])
		if !bytes.Equal(scratch[:n], want[:n]) {
			e.w.t.Fatalf("the %d bytes at offset %d are not those that were written", n, e.read)
		}
		e.read += n
		e.eof = err == io.EOF
	}
}

// delivered reports whether the other end has read all that this one was to send.
func (e *end) delivered() bool { return e.unwritten == 0 && e.peer.read == e.written }

// shares lets d pass, and returns the share of its line that each end has filled with bytes that were read.
func (w *world) shares(d time.Duration, ends ...*end) []float64 {
	all := make([]float64, len(ends))
	for i, e := range ends {
		all[i] = -float64(e.peer.read)
	}
	w.run(d)
	for i, e := range ends {
		all[i] = (all[i] + float64(e.peer.read)) / d.Seconds() / e.out.rate
	}
	return all
}

// reno starts an endless flow with the congestion control of TCP Reno, and returns its count of
// delivered bytes. It learns of a drop one round trip later.
func (w *world) reno(there, back *line) (delivered *int) {
	delivered = new(int)
	window, flight, recovery := 10.0, 0, time.Duration(-1)
	var fill func()
	fill = func() {
		for ; flight < int(window); flight++ {
			sent, dropped := w.now, there.dropped
			there.carry(MaxPacket, func() {
				w.at(w.now+back.rtt/2, func() {
					*delivered += maxData
					flight--
					if recovery < 0 {
						window++
					}
					window += 1 / window
					fill()
				})
			})
			if there.dropped > dropped {
				w.at(there.free+there.rtt, func() {
					flight--
					if sent > recovery {
						window, recovery = max(window/2, 2), w.now
					}
					fill()
				})
			}
		}
	}
	fill()
	return delivered
}
