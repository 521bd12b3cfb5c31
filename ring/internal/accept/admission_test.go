package accept

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A pipeListener accepts connections in memory.
type pipeListener struct {
	net.Listener
	arrived chan net.Conn
	closed  chan struct{}
}

// listenInMemory returns a function that connects to a new Listener of p1, which is closed with the test.
func listenInMemory(t *testing.T) (connect func() net.Conn) {
	ln := pipeListener{arrived: make(chan net.Conn), closed: make(chan struct{})}
	l := Listen(*configOf("p1"), ln)
	t.Cleanup(func() { l.Close() })

	return func() net.Conn {
		here, there := net.Pipe()
		ln.arrived <- there
		return here
	}
}

func (ln pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-ln.arrived:
		return conn, nil
	case <-ln.closed:
		return nil, net.ErrClosed
	}
}

func (ln pipeListener) Close() error {
	close(ln.closed)
	return nil
}

// After a wrong proof a connection neither waits for its edge, nor gets the echo that tests a path.
//
// Promise: authentication.
func TestFailedHandshakeEndsTheConnection(t *testing.T) {
	for _, lane := range []uint16{0, echoLane} {
		synctest.Test(t, func(t *testing.T) {
			connect := listenInMemory(t)
			conn := connect()
			conn.Write(spoken{5, "test", hello{to: "p1", epoch: 1, lane: lane}}.bytes())
			if _, err := messages.Read(conn, challenge); err != nil {
				t.Fatal(err)
			}

			messages.Write(conn, proof, make([]byte, 32))
			if _, ok := errors.AsType[*RefusedError](Expect(conn, Welcome)); !ok {
				t.Errorf("lane %d: no refusal", lane)
			}
			if isOpen(conn) {
				t.Errorf("lane %d: the connection stays open", lane)
			}
		})
	}
}

// isOpen reports whether the listener keeps its end of a pipe, once it has nothing more to do.
func isOpen(conn net.Conn) bool {
	synctest.Wait()
	return conn.SetDeadline(time.Time{}) != io.ErrClosedPipe
}

// Connections from one address that prove nothing cannot use up the descriptors of a peer.
//
// Promise: hostile traffic.
func TestStrangersAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const most = 512
		connect := listenInMemory(t)
		var conns []net.Conn
		for range most + 100 {
			conns = append(conns, connect())
		}

		if open := len(slices.DeleteFunc(conns, func(c net.Conn) bool { return !isOpen(c) })); open > most {
			t.Errorf("%d silent connections are open, want at most %d", open, most)
		}
	})
}

// A peer neither dials nor accepts in the name of another.
func TestOnlyOwnEdges(t *testing.T) {
	p1 := group(t, 2, nil)[1]
	err := p1.Dial(t.Context(), firstEdge, func(context.Context) error { return nil })
	if err == nil || !strings.Contains(err.Error(), `in the name of "p0"`) {
		t.Errorf("error %v, want one that names p0", err)
	}
}

// A hello has one byte for the length of a name, and a short secret could be guessed from a recorded proof.
func TestValidateBounds(t *testing.T) {
	for _, tt := range []struct {
		id, run, secret int // lengths
		ok              bool
	}{{255, 255, 16, true}, {256, 1, 16, false}, {0, 1, 16, false}, {1, 256, 16, false}, {1, 1, 15, false}} {
		cfg := Config{ID: strings.Repeat("i", tt.id), Run: strings.Repeat("r", tt.run), Secret: make([]byte, tt.secret)}
		if err := cfg.Validate(1, 1); (err == nil) != tt.ok {
			t.Errorf("%+v: error %v", tt, err)
		}
	}
}
