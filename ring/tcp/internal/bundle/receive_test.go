package bundle

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ringrun/ringrun/ring"
)

// A scripted frame is sent on the connection of a number, with a body of the length in its header.
type scripted struct {
	connection int
	header     ring.Header
}

func resizeTo(count uint32) scripted {
	return scripted{0, ring.Header{Kind: ring.Alive, Op: opResize, Seq: count}}
}

func splitOf(length, carriers uint64) scripted {
	return scripted{0, ring.Header{Kind: ring.Alive, Op: opSplit, Offset: length, Count: carriers}}
}

func partOn(connection int, length uint32) scripted {
	return scripted{connection, ring.Header{Kind: ring.Data, Length: length}}
}

// TestReceiverRefuses sends frames at each limit of the protocol, and just beyond it. The link has three open connections,
// and a fourth that has failed.
//
// Promise: hostile traffic.
func TestReceiverRefuses(t *testing.T) {
	for _, tt := range []struct {
		name   string
		script []scripted
		want   string // a part of the error; empty if the frames are valid
	}{
		{"one connection", []scripted{resizeTo(1)}, ""},
		{"no connection", []scripted{resizeTo(0)}, "asks for 0 connections"},
		{"most connections", []scripted{resizeTo(64)}, ""},
		{"too many connections", []scripted{resizeTo(65)}, "asks for 65 connections"},

		{"longest frame", []scripted{splitOf(ring.MaxBody, 0b10), partOn(0, 1), partOn(1, ring.MaxBody-1)}, ""},
		{"frame too long", []scripted{splitOf(ring.MaxBody+1, 0b10), partOn(0, 1), partOn(1, ring.MaxBody)}, "4194305 bytes has"},
		{"length beyond 32 bits", []scripted{splitOf(1<<32+9, 0b10), partOn(0, 1), partOn(1, 8)}, "4294967305 bytes has"},
		{"frame of another kind", []scripted{splitOf(9, 0b10), {0, ring.Header{Kind: ring.Abort}}, partOn(1, 9)}, "a frame of kind 3"},

		{"empty first part", []scripted{splitOf(9, 0b110), partOn(0, 0), partOn(1, 8), partOn(2, 1)}, ""},
		{"first part is everything", []scripted{splitOf(9, 0), partOn(0, 9)}, "has 9 bytes on the first"},
		{"first part too long", []scripted{splitOf(9, 0b10), partOn(0, 10)}, "has 10 bytes on the first"},
		{"first connection twice", []scripted{splitOf(9, 0b1), partOn(0, 4), partOn(0, 5)}, "the others on 0b1"},

		{"part too long", []scripted{splitOf(9, 0b10), partOn(0, 4), partOn(1, 6)}, "has 6 bytes, expected 1 to 5"},
		{"empty part", []scripted{splitOf(9, 0b10), partOn(0, 4), partOn(1, 0)}, "has 0 bytes, expected 1 to 5"},
		{"part of another kind", []scripted{splitOf(9, 0b10), partOn(0, 4), {1, ring.Header{Kind: ring.Bye, Length: 5}}}, "a part of kind 4"},
		{"too few parts", []scripted{splitOf(9, 0b10), partOn(0, 4), partOn(1, 4)}, "1 bytes of a frame are left"},
		{"too many parts", []scripted{splitOf(9, 0b110), partOn(0, 4), partOn(1, 5)}, "0 bytes of a frame are left"},

		{"failed connection", []scripted{splitOf(9, 0b1000), partOn(0, 4)}, "connection 4, which is not open"},
		{"unknown connection", []scripted{splitOf(9, 0b10000), partOn(0, 4)}, "connection 5, which is not open"},
		{"closed connection", []scripted{resizeTo(2), splitOf(9, 0b100), partOn(0, 4), partOn(2, 5)}, "connection 3, which is not open"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for _, parallel := range []bool{false, true} {
				err := receiveScript(t, tt.script, parallel)
				if tt.want == "" && err != io.ErrUnexpectedEOF {
					t.Errorf("parallel %v: error %v, want the end of the first connection", parallel, err)
				}
				if tt.want != "" && (!errors.Is(err, errProtocol) || !strings.Contains(err.Error(), tt.want)) {
					t.Errorf("parallel %v: error %v, want errProtocol with %q", parallel, err, tt.want)
				}
			}
		})
	}
}

// receiveScript sends frames to the acceptor of a new link, closes the connections, and returns the acceptor's first error.
func receiveScript(t *testing.T, script []scripted, parallel bool) (err error) {
	synctest.Test(t, func(t *testing.T) {
		const open = 3
		n := network{rate: uniform, refuses: func(number int) bool { return number >= open }}
		_, to := n.link(t, Config{Connections: 1, Parallel: parallel})
		to.resize(open + 1)
		synctest.Wait()

		for _, s := range script {
			if err := n.pipe(s.connection)[0].Send(s.header, make([]byte, s.header.Length)); err != nil {
				t.Fatal(err)
			}
		}
		for number := range open {
			n.pipe(number)[0].Close()
		}

		err = firstError(to)
	})
	return err
}

// firstError reads frames until that fails. A missing bound often causes a panic, which is returned as an error too.
func firstError(l *Link) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)

			// The panic may have left the mutex locked, and Close would then hang.
			l.mu.TryLock()
			l.mu.Unlock()
		}
	}()

	for err == nil {
		if _, err = l.Next(); err == nil {
			_, err = io.Copy(io.Discard, l)
		}
	}
	return err
}

// Only the dialer decides on connections, so the acceptor cannot make it open any.
//
// Promise: hostile traffic.
func TestDialerRefusesDividedFrames(t *testing.T) {
	for _, s := range []scripted{resizeTo(2), splitOf(9, 0b10)} {
		synctest.Test(t, func(t *testing.T) {
			n := network{rate: uniform}
			dialer, _ := n.link(t, Config{Connections: 1})
			acceptor := n.pipe(0)[1]
			acceptor.Send(s.header, nil)
			acceptor.Close()

			if _, err := dialer.Next(); !errors.Is(err, errProtocol) {
				t.Errorf("Op %d: error %v, want errProtocol", s.header.Op, err)
			}
		})
	}
}
