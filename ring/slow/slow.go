// Package slow wraps a transport to emulate a wide-area line, with its latency, bandwidth and packet
// loss, so that one machine can show how a run would behave between homes or sites. Send copies each
// frame into a queue, and a goroutine per link passes it to the real link when it is due.
package slow

import (
	"context"
	"errors"
	"fmt"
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

// closeTime is how long a neighbour has to read the last frames of a closed link.
const closeTime = time.Second

type link struct {
	ring.Link
	t      *transport
	frames chan frame // in flight
	closed chan struct{}

	mu   sync.Mutex  // guards what follows
	err  error       // the last error of the underlying Send
	last *time.Timer // ends the link if the neighbour takes too long for its last frames
}

type frame struct {
	ring.Header
	body []byte
	due  time.Time // when it arrives at the other end
}

// Send returns when the line has taken the frame, before it arrives. Lost packets are resent a
// round trip later, and delay the frames behind them. Congestion control, which would also slow
// a real sender, is not emulated.
func (l *link) Send(h ring.Header, body []byte) error {
	size := ring.HeaderBytes + len(body)
	again, times := l.t.line.resent(size)
	out := l.t.up.reserve(size+again, time.Now())
	f := frame{h, append([]byte(nil), body...), out.Add(l.t.line.RTT/2 + time.Duration(times)*l.t.line.RTT)}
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

// Next receives a header and then applies the rate limit of the incoming direction. The frame is
// taken to have begun arriving one transmission time ago.
func (l *link) Next() (ring.Header, error) {
	h, err := l.Link.Next()
	if err != nil {
		return h, err
	}
	size := ring.HeaderBytes + int(h.Length)
	return h, l.until(l.t.down.reserve(size, time.Now().Add(-l.t.down.takes(size))))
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

func (l *link) deliver(f frame) {
	time.Sleep(time.Until(f.due))
	if err := l.Link.Send(f.Header, f.body); err != nil {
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

const wanted = "want rate=20mbit,rtt=80ms,loss=1%, say, or some of them"

// Parse reads a line: "rate=20mbit,rtt=80ms,loss=1%", or some of these parts.
func Parse(text string) (l Line, err error) {
	given := map[string]string{}
	for _, part := range input.List(text) {
		name, value, _ := strings.Cut(part, "=")
		name = strings.ToLower(input.Trim(name))
		if part == "" && strings.Contains(text, ",") {
			return l, errors.New("has a comma too many: leave it out, or is a variable empty?")
		} else if before := given[name]; before != "" {
			return l, fmt.Errorf("has %s and %s: which of the two?", before, part)
		}
		given[name] = part
		switch name {
		case "rate":
			l.Rate, _, err = input.Rate(value)
		case "rtt":
			l.RTT, err = input.Duration(value)
		case "loss":
			if l.Loss, err = input.Share(value); err == nil && (l.Loss < 0 || l.Loss > mostLoss) {
				err = fmt.Errorf("loss=%s: want 0%% to %.0f%%", input.Trim(value), 100*mostLoss)
			}
		default:
			err = fmt.Errorf("%q is none of rate=…, rtt=… and loss=…: %s", part, wanted)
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
