package relay

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// muxPair returns the dialer's end of a tunnel whose other end serves its streams so, and a function that
// ends the tunnel and waits for all its goroutines.
func muxPair(t *testing.T, serve func(net.Conn)) (dialer *mux, end func()) {
	done := make(chan struct{})
	a, b := newMux(true, tunnelAddr("a"), tunnelAddr("b"), done, nil), newMux(false, tunnelAddr("b"), tunnelAddr("a"), done, serve)
	for from, to := range map[*mux]*mux{a: b, b: a} {
		go func() {
			for {
				select {
				case frame := <-from.frames:
					if kind, body, err := readFrame(bytes.NewReader(frame)); err != nil || !to.handle(kind, body) {
						t.Errorf("frame %.20q is refused: %v", frame, err)
					}
				case <-done:
					return
				}
			}
		}()
	}
	end = sync.OnceFunc(func() {
		close(done)
		a.shut()
		b.shut()
	})
	t.Cleanup(end)
	return a, end
}

func echo(c net.Conn) {
	defer c.Close()
	io.Copy(c, c)
}

func mustOpen(t *testing.T, m *mux) net.Conn {
	c, err := m.open()
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// Streams at once, some longer than their window, each get back what they have sent. Nothing is left of them.
func TestMuxEchoes(t *testing.T) {
	seeds.Each(t, 8, func(t *testing.T, seed uint64) {
		synctest.Test(t, func(t *testing.T) {
			m, _ := muxPair(t, echo)
			r := rand.New(rand.NewPCG(seed, 0))
			var all sync.WaitGroup
			for i := range 1 + r.IntN(4) {
				sent, c := make([]byte, r.IntN(streamWindow*3/2>>(4*i))), mustOpen(t, m)
				rand.NewChaCha8([32]byte{byte(seed), byte(i)}).Read(sent)
				all.Go(func() { c.Write(sent) })
				all.Go(func() {
					defer c.Close()
					got := make([]byte, len(sent))
					if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, sent) {
						t.Errorf("stream %d of %d bytes: %v, or other bytes", i, len(sent), err)
					}
				})
			}
			all.Wait()
			if synctest.Wait(); len(m.streams) > 0 {
				t.Errorf("%d streams are left", len(m.streams))
			}
		})
	})
}

// A stream that is not read takes its window and no more, and holds up no other. What was written before
// Close arrives, and then the end.
func TestMuxStalledStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		accepted := make(chan net.Conn, 2)
		m, _ := muxPair(t, func(c net.Conn) { accepted <- c })
		stalled, there := mustOpen(t, m), <-accepted
		stalled.SetWriteDeadline(time.Now().Add(time.Minute))
		n, err := stalled.Write(make([]byte, 2*streamWindow))
		if !errors.Is(err, os.ErrDeadlineExceeded) || n < streamWindow || n > streamWindow+streamChunk {
			t.Errorf("%d bytes were taken, %v; want one window", n, err)
		}
		stalled.Close()
		other := mustOpen(t, m)
		go echo(<-accepted)
		other.Write([]byte("x"))
		if _, err := other.Read(make([]byte, 1)); err != nil {
			t.Error(err)
		}
		other.Close()
		if got, err := io.Copy(io.Discard, there); err != nil || got != int64(n) {
			t.Errorf("%d of %d bytes arrive, %v", got, n, err)
		}
		there.Close()
	})
}

// Both ends close with a full window that nobody will read. Neither waits for the other.
func TestMuxBothClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		flood := func(c net.Conn) {
			c.SetWriteDeadline(time.Now().Add(time.Second))
			c.Write(make([]byte, 2*streamWindow))
			c.Close()
		}
		m, _ := muxPair(t, flood)
		flood(mustOpen(t, m))
		if synctest.Wait(); len(m.streams) > 0 {
			t.Error("the stream is left")
		}
	})
}

// The streams end with their tunnel, which has room for so many and no more.
func TestMuxEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, end := muxPair(t, echo)
		var all []net.Conn
		for range maxMuxed {
			all = append(all, mustOpen(t, m))
		}
		if _, err := m.open(); err == nil {
			t.Error("one stream too many")
		}
		end()
		for _, c := range all {
			if _, err := c.Read(make([]byte, 1)); err != io.EOF {
				t.Fatalf("%v, want the end", err)
			}
		}
	})
}

// Whatever frames come, nothing panics or blocks, and no stream holds more than its window.
//
// Promise: hostile traffic.
func FuzzMux(f *testing.F) {
	s := &muxStream{id: 1}
	f.Add(bytes.Join([][]byte{s.frame(frameOpen, nil), s.frame(frameData, []byte("x")), s.frame(frameClose, nil), s.frame(frameClose, nil)}, nil))
	f.Add(append(s.frame(frameOpen, nil), s.frame(frameCredit, binary.BigEndian.AppendUint32(nil, 1<<31))...))
	f.Add(append(s.frame(frameOpen, nil), s.frame(frameOpen, nil)...))
	f.Fuzz(func(t *testing.T, b []byte) {
		done := make(chan struct{})
		m := newMux(false, tunnelAddr("a"), tunnelAddr("b"), done, func(c net.Conn) {
			<-done
			c.Close()
		})
		defer m.shut()
		defer close(done)
		for r := bytes.NewReader(b); ; {
			kind, body, err := readFrame(r)
			if err != nil || !bytes.ContainsRune([]byte{frameOpen, frameData, frameCredit, frameClose}, rune(kind)) || !m.handle(kind, body) {
				return
			}
			m.mu.Lock()
			for _, s := range m.streams {
				s.mu.Lock()
				if s.credit > streamWindow || s.owed > streamWindow {
					t.Errorf("credit %d, %d bytes held", s.credit, s.owed)
				}
				s.mu.Unlock()
			}
			m.mu.Unlock()
		}
	})
}
