package rtc

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/pion/transport/v2"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/rtc/internal/stream"
)

// A peer that breaks the rules loses its link, and nothing worse happens.
func TestRulesBroken(t *testing.T) {
	header := ring.Header{Kind: ring.Data, Length: 10}.AppendTo(nil)
	for name, tt := range map[string]struct {
		bytes, packet []byte
		want          error
	}{
		"no frame":         {bytes: make([]byte, ring.HeaderBytes), want: ring.ErrFrame},
		"header too short": {bytes: header[:5], want: io.ErrUnexpectedEOF},
		"body too short":   {bytes: append(header, 1, 2, 3), want: io.ErrUnexpectedEOF},
		"no packet":        {packet: []byte("hello"), want: stream.ErrProtocol},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWire()
			a, b := pair(t, w.peer(t, "a"), w.peer(t, "b"), 1, 0)
			if tt.packet != nil {
				b.(*link).receive(tt.packet)
			} else if err := errors.Join(a.(*link).write(tt.bytes), a.Close()); err != nil {
				t.Fatal(err)
			}
			_, err := b.Next()
			if err == nil {
				_, err = io.ReadAll(b)
			}
			if !errors.Is(err, tt.want) {
				t.Errorf("%v, want %v", err, tt.want)
			}
		})
	}
}

func TestBodyTooLarge(t *testing.T) {
	leakCheck(t)
	w := newWire()
	a, b := pair(t, w.peer(t, "a"), w.peer(t, "b"), 1, 0)
	if err := a.Send(ring.Header{Kind: ring.Data, Length: ring.MaxBody + 1}, make([]byte, ring.MaxBody+1)); err == nil {
		t.Error("a frame that is too large was sent")
	}
	send(t, a, 1, make([]byte, frameBytes))
	recv(t, b)
}

// A body may be longer than Limits says, and may be skipped.
func TestLongBody(t *testing.T) {
	leakCheck(t)
	w := newWire()
	a, b := pair(t, w.peer(t, "a"), w.peer(t, "b"), 1, 0)
	body := make([]byte, 3*frameBytes+5)
	for i := range body {
		body[i] = byte(i * 7)
	}
	send(t, a, 1, body)
	send(t, a, 2, body)
	send(t, a, 3, []byte("last"))
	if _, err := b.Next(); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Read(make([]byte, 10)); err != nil { // the rest is not wanted
		t.Fatal(err)
	}
	if _, got := recv(t, b); !bytes.Equal(got, body) {
		t.Errorf("%d bytes came, and not those that were sent", len(got))
	}
	if _, got := recv(t, b); string(got) != "last" {
		t.Errorf("after it came %q", got)
	}
}

// A network stands between transports and their UDP sockets.
type network struct {
	down       atomic.Bool  // sending fails
	failed     atomic.Int64 // how often it has
	failedLong atomic.Int64 // how often for a packet of more than longPacket bytes

	mu     sync.Mutex
	meddle func(packet []byte) [][]byte // if set: returns what is sent in place of an SRTP packet
}

// longPacket is a size that only packets with data exceed.
const longPacket = 1000

// peers returns two transports on the network.
func (n *network) peers(t *testing.T) (a, b *Transport) {
	w := newWire()
	a, b = w.peer(t, "a"), w.peer(t, "b")
	a.wrapSocket = func(c transport.UDPConn) transport.UDPConn { return faultySocket{c, n} }
	b.wrapSocket = a.wrapSocket
	return a, b
}

type faultySocket struct {
	transport.UDPConn
	*network
}

func (s faultySocket) WriteTo(p []byte, to net.Addr) (int, error) {
	if s.down.Load() {
		if len(p) > longPacket {
			s.failedLong.Add(1)
		}
		s.failed.Add(1)
		return 0, syscall.ENETUNREACH
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if srtp := p[0]>>6 == 2; !srtp || s.meddle == nil {
		return s.UDPConn.WriteTo(p, to)
	}
	for _, q := range s.meddle(bytes.Clone(p)) {
		if _, err := s.UDPConn.WriteTo(q, to); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// Frames cannot be read on the way, and arrive intact though packets are lost, altered and repeated.
func TestMeddling(t *testing.T) {
	t.Parallel()
	const word = "gradient"
	random := rand.New(rand.NewPCG(1, 2))
	n := network{meddle: func(p []byte) [][]byte {
		if bytes.Contains(p, []byte(word)) {
			t.Error("a packet is not encrypted")
		}
		switch random.IntN(30) {
		case 0:
			return nil
		case 1:
			p[random.IntN(len(p))] ^= 1
		case 2:
			return [][]byte{p, p}
		}
		return [][]byte{p}
	}}
	ta, tb := n.peers(t)
	a, b := pair(t, ta, tb, 1, 0)
	body := bytes.Repeat([]byte(word), frameBytes/len(word))
	for range 8 {
		send(t, a, 0, body)
	}
	for i := range 8 {
		if _, got := recv(t, b); !bytes.Equal(got, body) {
			t.Fatalf("frame %d is not what was sent", i)
		}
	}
}

// A link outlasts an outage in which ICE finds the path silent, and sends all the while.
func TestOutage(t *testing.T) {
	t.Parallel()
	var n network
	ta, tb := n.peers(t)
	ta.silence, tb.silence = 50*time.Millisecond, 50*time.Millisecond
	a, b := pair(t, ta, tb, 1, 0)
	n.down.Store(true)
	waitFor(t, "silence", func() bool { return a.(*link).conn.silent.Load() && b.(*link).conn.silent.Load() })
	before := n.failed.Load()
	waitFor(t, "probes", func() bool { return n.failed.Load() > before+4 })
	send(t, a, 1, []byte("there"))
	send(t, b, 2, []byte("and back"))
	n.down.Store(false)
	recv(t, b)
	recv(t, a)
}

// Close does not hang in an outage, and the other end hears of it through the Signaler.
func TestCloseInOutage(t *testing.T) {
	t.Parallel()
	var n network
	ta, tb := n.peers(t)
	ta.linger = time.Millisecond
	a, b := pair(t, ta, tb, 1, 0)
	n.down.Store(true)
	send(t, a, 1, nil)
	a.Close()
	if _, err := b.Next(); !errors.Is(err, errAbandoned) {
		t.Errorf("Next: %v, want errAbandoned", err)
	}
	if err := b.Send(ring.Header{Kind: ring.Data}, nil); !errors.Is(err, errAbandoned) {
		t.Errorf("Send: %v, want errAbandoned", err)
	}
	ta.Close()
}
