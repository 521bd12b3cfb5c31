package accept

import (
	"bytes"
	"errors"
	"io"
	"net"
	"testing"

	"github.com/ringrun/ringrun/ring"
)

// FuzzHello: what is read as a hello is written as the same bytes.
//
// Promise: hostile traffic.
func FuzzHello(f *testing.F) {
	f.Add(hello{to: "b", epoch: 3, lane: 1}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if h, err := parseHello(b); err == nil && !bytes.Equal(h.encode(), b) {
			t.Errorf("%x was read as %+v", b, h)
		}
	})
}

// FuzzStranger: no bytes make a stranger a peer.
//
// Promise: hostile traffic.
func FuzzStranger(f *testing.F) {
	h := spoken{5, "test", hello{to: "p1", epoch: 1}}.bytes()
	f.Add(h)
	f.Add(append(h, append([]byte{proof, 0, 32}, make([]byte, 32)...)...))
	cfg := &Config{Transport: "tcp", Magic: testMagic, ID: "p1", Run: "test", Secret: []byte("sixteen bytes or more")}
	f.Fuzz(func(t *testing.T, b []byte) {
		here, there := net.Pipe()
		go func() {
			there.Write(b)
			there.Close()
		}()
		go io.Copy(io.Discard, there)
		if e, _, err := cfg.acceptHandshake(here); err == nil {
			t.Errorf("%x became a peer: %+v", b, e)
		}
		here.Close()
	})
}

// FuzzReply: a dialer survives whatever answers it, and never believes it.
//
// Promise: hostile traffic.
func FuzzReply(f *testing.F) {
	f.Add(append([]byte{challenge, 0, 65}, make([]byte, 65)...))
	f.Add([]byte("\x02\x00\x05no\x1b[m"))
	cfg := &Config{Transport: "tcp", Magic: testMagic, ID: "p0", Run: "test", Secret: []byte("sixteen bytes or more")}
	f.Fuzz(func(t *testing.T, b []byte) {
		here, there := net.Pipe()
		go io.Copy(io.Discard, there)
		go func() {
			there.Write(b)
			there.Close()
		}()
		_, err := cfg.dialHandshake(here, ring.Edge{Self: "p0", Peer: "p1", Epoch: 1}, false)
		here.Close()
		if err == nil {
			t.Errorf("%x was believed", b)
		}
		if r, ok := errors.AsType[*RefusedError](err); ok && bytes.ContainsAny([]byte(r.Reason), "\x1b\r\n\x07") {
			t.Errorf("%x: reason %q could disturb a terminal", b, r.Reason)
		}
	})
}
