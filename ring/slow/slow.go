// Package slow wraps a transport to emulate a wide-area line, with its latency, bandwidth and packet
// loss, so that one machine can show how a run would behave between homes or sites. Send copies each
// frame into a queue, and a goroutine per link passes it to the real link when it is due.
//
// This package serves ringrun itself. Training programs do not need to import it.
//
// A real line delivers a long frame bit by bit, and short frames of other links in between. Here a frame arrives as a
// whole, so Next meanwhile returns Alive frames with [ring.OpArriving], and heartbeats overtake the data of other links.
package slow

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/ring"
)

// Over returns a transport whose links are those of t, with the delay, rate and loss of a line.
func Over(t ring.Transport, l Line) ring.Transport {
	return &transport{Transport: t, line: l, up: meter{rate: l.Rate}, down: meter{rate: l.Rate}}
}

type transport struct {
	ring.Transport
	line     Line
	up, down meter
	closing  sync.WaitGroup // closed links that still have frames in flight
}

// Close waits until the closed links have delivered their frames, or have timed out.
func (t *transport) Close() error {
	t.closing.Wait()
	return t.Transport.Close()
}

func (t *transport) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	l, err := t.Transport.Dial(ctx, e)
	if err != nil {
		return nil, err
	}
	select {
	case <-time.After(t.line.RTT):
		return t.link(l), nil
	case <-ctx.Done():
		l.Close()
		return nil, context.Cause(ctx)
	}
}

func (t *transport) Accept(ctx context.Context, e ring.Edge) (ring.Link, error) {
	l, err := t.Transport.Accept(ctx, e)
	if err != nil {
		return nil, err
	}
	return t.link(l), nil
}

func (t *transport) link(l ring.Link) ring.Link {
	s := &link{Link: l, t: t, frames: make(chan frame, 1<<10), closed: make(chan struct{})}
	go s.carry()
	return s
}

// A meter limits the rate of one direction of a line.
type meter struct {
	rate float64

	mu   sync.Mutex
	free time.Time // when the frames accepted so far will have been transmitted
}

// reserve books the line for a frame that is ready at from, and returns when its transmission ends.
func (m *meter) reserve(bytes int, from time.Time) time.Time {
	if m.rate == 0 {
		return from
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.free.Before(from) {
		m.free = from
	}
	m.free = m.free.Add(m.takes(bytes))
	return m.free
}

func (m *meter) takes(bytes int) time.Duration {
	if m.rate == 0 {
		return 0
	}
	return time.Duration(float64(bytes) / m.rate * float64(time.Second))
}

// ahead is the send buffer: Send returns this long before the transmission ends.
const ahead = 20 * time.Millisecond

// arrivingEvery is the interval at which a link reports that a long frame is arriving.
const arrivingEvery = 50 * time.Millisecond

// closeTime is how long a neighbour has to read the last frames of a closed link.
const closeTime = time.Second

type link struct {
	ring.Link
	t      *transport
	frames chan frame // in flight
	closed chan struct{}

	// incoming is the frame that Next has received and not returned yet, because the incoming line is busy.
	incoming *frame

	mu   sync.Mutex  // guards what follows
	err  error       // the last error of the underlying Send
	last *time.Timer // ends the link if the neighbour takes too long for its last frames
}

type frame struct {
	ring.Header
	body []byte

	begins time.Time // from when on a real line would deliver its bytes
	ends   time.Time // until when, if none were lost
	due    time.Time // when it arrives at the other end
}

// arriving returns the frame that reports that f is on its way.
func (f frame) arriving() ring.Header {
	return ring.Header{Kind: ring.Alive, Op: ring.OpArriving, Epoch: f.Epoch}
}

// Send returns when the line has taken the frame, before it arrives. Lost packets are resent a
// round trip later, and delay the frames behind them. Congestion control, which would also slow
// a real sender, is not emulated.
func (l *link) Send(h ring.Header, body []byte) error {
	line := l.t.line
	now := time.Now()
	size := ring.HeaderBytes + len(body)
	again, times := line.resent(size)
	out := l.t.up.reserve(size+again, now)
	if overtakes(h) {
		out = now.Add(l.t.up.takes(size))
	}

	f := frame{Header: h, body: append([]byte(nil), body...), begins: now.Add(line.RTT / 2), ends: out.Add(line.RTT / 2)}
	f.due = f.ends.Add(time.Duration(times) * line.RTT)

	l.mu.Lock()
	err := l.err
	l.mu.Unlock()
	if err != nil {
		return err
	}
	select {
	case <-l.closed:
		return errClosed
	case l.frames <- f:
	}
	return l.until(out.Add(-ahead))
}

// overtakes reports whether a frame passes those of other links that wait for the line: a heartbeat does, and so does
// the last frame of a ring.
func overtakes(h ring.Header) bool { return h.Kind != ring.Data }

// Next receives a header and then applies the rate limit of the incoming direction. The frame is
// taken to have begun arriving one transmission time ago.
func (l *link) Next() (ring.Header, error) {
	if l.incoming == nil {
		h, err := l.Link.Next()
		if err != nil {
			return h, err
		}
		if overtakes(h) {
			return h, l.until(time.Now())
		}
		size := ring.HeaderBytes + int(h.Length)
		l.incoming = &frame{Header: h, due: l.t.down.reserve(size, time.Now().Add(-l.t.down.takes(size)))}
	}

	f := l.incoming
	if time.Until(f.due) > arrivingEvery {
		return f.arriving(), l.until(time.Now().Add(arrivingEvery))
	}
	l.incoming = nil
	return f.Header, l.until(f.due)
}

// Read reads the body of the frame that Next has returned.
func (l *link) Read(p []byte) (int, error) {
	if l.incoming != nil { // that was an Alive frame
		return 0, io.EOF
	}
	return l.Link.Read(p)
}

var errClosed = fmt.Errorf("slow: %w", net.ErrClosed)

// until sleeps until at, or until the link is closed.
func (l *link) until(at time.Time) error {
	select {
	case <-l.closed:
		return errClosed
	default:
	}
	select {
	case <-time.After(time.Until(at)):
		return nil
	case <-l.closed:
		return errClosed
	}
}

// carry delivers frames when they are due, and closes the underlying link after the last one.
func (l *link) carry() {
	defer l.end()
	for {
		select {
		case f := <-l.frames:
			l.deliver(f)
		case <-l.closed:
			for len(l.frames) > 0 {
				l.deliver(<-l.frames)
			}
			return
		}
	}
}

// deliver passes a frame on when it is due, and until then reports that it is arriving.
func (l *link) deliver(f frame) {
	time.Sleep(time.Until(f.begins))
	for time.Until(f.ends) > arrivingEvery {
		time.Sleep(arrivingEvery)
		l.pass(f.arriving(), nil)
	}

	time.Sleep(time.Until(f.due))
	l.pass(f.Header, f.body)
}

// pass sends a frame on the real link, and keeps any error for Send.
func (l *link) pass(h ring.Header, body []byte) {
	if err := l.Link.Send(h, body); err != nil {
		l.mu.Lock()
		l.err = err
		l.mu.Unlock()
	}
}

func (l *link) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last.Stop()
	l.Link.Close()
	l.t.closing.Done()
}

// RTT implements [ring.Distant].
func (l *link) RTT() time.Duration {
	rtt := l.t.line.RTT
	if d, ok := l.Link.(ring.Distant); ok {
		rtt += d.RTT()
	}
	return rtt
}

// Close returns at once; frames that Send has accepted are still delivered.
func (l *link) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.last == nil {
		l.last = time.AfterFunc(l.t.line.RTT+closeTime, func() { l.Link.Close() })
		l.t.closing.Add(1)
		close(l.closed)
	}
	return nil
}

// A Line is a peer's connection to the network. All links of the peer share it.
type Line struct {
	RTT  time.Duration // to another peer and back
	Rate float64       // bytes a second, each way; 0: unlimited
	Loss float64       // the share of packets that is lost on the way to another peer
}

const wanted = "expected rate=20mbit,rtt=80ms,loss=1% or similar; each part is optional"

// Parse reads a line: "rate=20mbit,rtt=80ms,loss=1%", or some of these parts.
func Parse(text string) (l Line, err error) {
	given := map[string]string{}
	for _, part := range input.List(text) {
		name, value, _ := strings.Cut(part, "=")
		name = strings.ToLower(input.Trim(name))
		if part == "" && strings.Contains(text, ",") {
			return l, errors.New("has an extra comma: remove it, or check for an empty shell variable")
		} else if before := given[name]; before != "" {
			return l, fmt.Errorf("has %s and %s: give only one of them", before, part)
		}
		given[name] = part
		switch name {
		case "rate":
			l.Rate, _, err = input.Rate(value)
		case "rtt":
			l.RTT, err = input.Duration(value)
		case "loss":
			if l.Loss, err = input.Share(value); err == nil && (l.Loss < 0 || l.Loss > mostLoss) {
				err = fmt.Errorf("loss=%s: expected 0%% to %.0f%%", input.Trim(value), 100*mostLoss)
			}
		default:
			err = fmt.Errorf("%q is not one of rate=…, rtt=… and loss=…: %s", part, wanted)
		}
		if err != nil {
			return l, err
		}
	}
	if l == (Line{}) || l.RTT < 0 {
		return l, errors.New(wanted)
	}
	return l, nil
}

// mostLoss is the highest loss that Parse accepts; no real connection survives it.
const mostLoss = 0.5

// packet is the payload of one TCP packet, in bytes.
const packet = 1448

// resent draws packet losses for a frame. It returns the bytes that are retransmitted, and the
// number of rounds of retransmission.
func (l Line) resent(size int) (bytes, times int) {
	if l.Loss <= 0 {
		return 0, 0
	}
	for left := (size + packet - 1) / packet; ; times++ {
		lost := 0
		for range left {
			if rand.Float64() < l.Loss {
				lost++
			}
		}
		if lost == 0 {
			return bytes, times
		}
		bytes += lost * packet
		left = lost
	}
}
