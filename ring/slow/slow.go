// Package slow makes links as slow as those between homes and sites, to see on one
// machine how a run would go there.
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
	closing  sync.WaitGroup // links that are closed, and have frames on their way
}

// Close waits until what links had taken before they were closed has arrived, or cannot.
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

// A meter is one direction of a line.
type meter struct {
	rate float64

	mu   sync.Mutex
	free time.Time // when what it has taken is through
}

// pass returns when a frame is through that begins to come at a time.
func (m *meter) pass(bytes int, from time.Time) time.Time {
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

// ahead is for how long a sender may fill the line in advance.
const ahead = 20 * time.Millisecond

// closeTime is how long a neighbour has for the last frames of a link.
const closeTime = time.Second

type link struct {
	ring.Link
	t      *transport
	frames chan frame // on their way
	closed chan struct{}

	mu   sync.Mutex  // guards what follows
	err  error       // of the last frame that the link did not take
	last *time.Timer // ends the link if the neighbour takes too long for its last frames
}

type frame struct {
	ring.Header
	body []byte
	due  time.Time // at the other end
}

// Send returns when the line has taken the frame, before it arrives. What was lost is sent
// again a round trip later, and those behind it wait. That the sender of a real connection
// may also slow down is not in this.
func (l *link) Send(h ring.Header, body []byte) error {
	size := ring.HeaderBytes + len(body)
	again, times := l.t.line.resent(size)
	out := l.t.up.pass(size+again, time.Now())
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

// Next waits for the line as well as for the frame, which has been coming for as long as
// the line takes for it.
func (l *link) Next() (ring.Header, error) {
	h, err := l.Link.Next()
	if err != nil {
		return h, err
	}
	size := ring.HeaderBytes + int(h.Length)
	return h, l.until(l.t.down.pass(size, time.Now().Add(-l.t.down.takes(size))))
}

var errClosed = fmt.Errorf("slow: %w", net.ErrClosed)

// until waits for a time, or the end of the link.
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

// carry delivers frames when they are due, and closes the link below after the last one.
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

// Close lets what Send has taken arrive.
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

// A Line is what a peer reaches all others by. All its links share it.
type Line struct {
	RTT  time.Duration // to another peer and back
	Rate float64       // bytes a second, each way; 0: any number
	Loss float64       // the share of packets that is lost on the way to another peer
}

const wanted = "want rate=20mbit,rtt=80ms,loss=1%, say, or some of them"

// Parse reads a line: "rate=20mbit,rtt=80ms,loss=1%", or some of these parts.
func Parse(text string) (l Line, err error) {
	for _, part := range input.List(text) {
		name, value, _ := strings.Cut(part, "=")
		switch strings.ToLower(input.Trim(name)) {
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

// mostLoss is more than any connection stands.
const mostLoss = 0.5

// packet is how much of a frame travels together.
const packet = 1448

// resent returns how many bytes of a frame are sent again, because they were lost, and how
// often the sender had to find that out.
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
