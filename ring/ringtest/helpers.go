package ringtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// Helpers for the transport suite and for other packages' tests: a goroutine leak check, child
// processes, opening links and exchanging frames on them, and the benchmarks of a link.

// CheckLeaks fails the test if goroutines that run code of this module and were
// started after this call are still there when the test and its later cleanups
// have ended.
func CheckLeaks(t testing.TB) {
	t.Helper()
	before := goroutines()
	t.Cleanup(func() {
		t.Helper()
		var left []string
		for end := time.Now().Add(patience); time.Now().Before(end); {
			left = left[:0]
			for id, stack := range goroutines() {
				if _, old := before[id]; !old && ours(stack) {
					left = append(left, stack)
				}
			}
			if len(left) == 0 {
				return
			}
			<-time.After(time.Millisecond) // a goroutine that is returning needs a moment to disappear
		}
		t.Errorf("%d goroutines still run:\n\n%s", len(left), strings.Join(left, "\n\n"))
	})
}

func ours(stack string) bool {
	return strings.Contains(stack, "github.com/ringrun/ringrun/") && !strings.Contains(stack, "testing.tRunner")
}

// goroutines returns the stacks of all goroutines but this one, by ID.
func goroutines() map[string]string {
	var buf []byte
	for size := 32 << 10; len(buf) == cap(buf); size *= 4 {
		buf = make([]byte, size)
		buf = buf[:runtime.Stack(buf, true)]
	}
	found := map[string]string{}
	for _, stack := range strings.Split(string(buf), "\n\n")[1:] {
		id, _, _ := strings.Cut(strings.TrimPrefix(stack, "goroutine "), " ")
		found[id] = stack
	}
	return found
}

// StartChild runs the test binary again, for its TestChild only and with env added to the
// environment, and returns its standard input and output. It is killed when the test ends.
func StartChild(t testing.TB, env ...string) (child *exec.Cmd, in io.Writer, out io.Reader) {
	t.Helper()
	child = exec.Command(os.Args[0], "-test.run=^TestChild$")
	child.Env = append(os.Environ(), env...)
	child.Stderr = os.Stderr
	in, err := child.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if out, err = child.StdoutPipe(); err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		child.Process.Kill()
		child.Wait()
	})
	return child, in, out
}

// Connect opens a link that one transport dials as edge e, and the other accepts.
// Both ends are closed with the test.
func Connect(t testing.TB, from, to ring.Transport, e ring.Edge) (dialed, accepted ring.Link) {
	t.Helper()
	back := ring.Edge{Self: e.Peer, Peer: e.Self, Epoch: e.Epoch, Lane: e.Lane}
	d, a := openLink(t.Context(), from.Dial, e), openLink(t.Context(), to.Accept, back)
	return take(t, "Dial", d), take(t, "Accept", a)
}

// Receive reads the given number of whole frames from a link; each body must fit buf. Reports that a frame is arriving
// do not count.
func Receive(l ring.Link, frames int, buf []byte) error {
	for range frames {
		h, err := l.Next()
		for err == nil && h.Kind == ring.Alive && h.Op == ring.OpArriving {
			h, err = l.Next()
		}
		if err != nil {
			return err
		}
		if _, err := io.ReadFull(l, buf[:h.Length]); err != nil {
			return err
		}
		if n, err := l.Read(buf); n != 0 || err != io.EOF {
			return fmt.Errorf("%d bytes more, %v", n, err)
		}
	}
	return nil
}

// patience is the timeout for operations that should take milliseconds.
const patience = 30 * time.Second

func name(i int) string { return fmt.Sprintf("p%d", i) }

// edges returns the link from peer i to peer j as either end names it.
func edges(i, j int, epoch uint64, lane int) (dial, accept ring.Edge) {
	return ring.Edge{Self: name(i), Peer: name(j), Epoch: epoch, Lane: lane},
		ring.Edge{Self: name(j), Peer: name(i), Epoch: epoch, Lane: lane}
}

type opened struct {
	link ring.Link
	err  error
}

func openLink(ctx context.Context, f func(context.Context, ring.Edge) (ring.Link, error), e ring.Edge) <-chan opened {
	return background(func() opened {
		l, err := f(ctx, e)
		return opened{l, err}
	})
}

func wait[T any](t testing.TB, what string, c <-chan T) T {
	t.Helper()
	select {
	case r := <-c:
		return r
	case <-time.After(patience):
		t.Fatalf("%s has not returned after %v", what, patience)
		panic("unreachable")
	}
}

// take waits for a link, which is closed with the test.
func take(t testing.TB, what string, c <-chan opened) ring.Link {
	t.Helper()
	r := wait(t, what, c)
	if r.err != nil {
		t.Fatalf("%s: %v", what, r.err)
	}
	t.Cleanup(func() { r.link.Close() })
	return r.link
}

// connect opens a link from peer i to peer j and returns both ends.
func connect(t testing.TB, ts []ring.Transport, i, j int, epoch uint64, lane int) (dialed, accepted ring.Link) {
	t.Helper()
	dial, _ := edges(i, j, epoch, lane)
	return Connect(t, ts[i], ts[j], dial)
}

// exchange sends a frame in each direction. Any goroutine may call it.
func exchange(t testing.TB, a, b ring.Link) {
	t.Helper()
	for i, way := range [][2]ring.Link{{a, b}, {b, a}} {
		body := pattern(i, 3000)
		sent := background(func() error { return way[0].Send(data(i, body), body) })
		if err := expect(way[1], data(i, body), body); err != nil {
			t.Error(err)
			return
		}
		if err := <-sent; err != nil {
			t.Error(err)
		}
	}
}

// expect reads the next frame to its end, and returns an error unless it has this header and body.
func expect(l ring.Link, want ring.Header, body []byte) error {
	h, err := l.Next()
	if err != nil || h != want {
		return errors.Join(fmt.Errorf("got header %+v, want %+v", h, want), err)
	}
	got := make([]byte, len(body))
	if _, err := io.ReadFull(l, got); err != nil || !bytes.Equal(got, body) {
		return errors.Join(fmt.Errorf("frame %d: the %d bytes are not those that were sent", h.Seq, len(body)), err)
	}
	if n, err := l.Read(make([]byte, 1)); n != 0 || err != io.EOF {
		return fmt.Errorf("frame %d: Read after the end of the body = %d, %v; want 0, EOF", h.Seq, n, err)
	}
	return nil
}

// repeat calls f n times in a new goroutine, and stops at the first error.
func repeat(n int, f func(i int) error) <-chan error {
	return background(func() error {
		for i := range n {
			if err := f(i); err != nil {
				return err
			}
		}
		return nil
	})
}

func background[T any](f func() T) <-chan T {
	c := make(chan T, 1)
	go func() { c <- f() }()
	return c
}

func finish(t testing.TB, what string, c <-chan error) {
	t.Helper()
	if err := wait(t, what, c); err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

func data(seq int, body []byte) ring.Header {
	return ring.Header{Kind: ring.Data, Epoch: 1, Seq: uint32(seq), Length: uint32(len(body))}
}

// pattern returns n bytes that depend on i and on their position, so that lost bytes are noticed.
func pattern(i, n int) []byte {
	b := make([]byte, n)
	for k := range b {
		b[k] = byte(k + k>>8*7 + i*13)
	}
	return b
}

// BenchLink streams frames one way through a link. The bytes are those of the
// bodies.
func BenchLink(b *testing.B, open func(t testing.TB) (from, to ring.Link)) {
	for _, size := range []int{0, 1 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20} {
		b.Run(fmt.Sprintf("frame=%d", size), func(b *testing.B) {
			from, to := open(b)
			body, buf := make([]byte, size), make([]byte, size)
			b.SetBytes(int64(size))
			b.ReportAllocs()
			got := background(func() error { return Receive(to, b.N, buf) })
			for i := range b.N {
				if err := from.Send(data(i, body), body); err != nil {
					b.Fatal(err)
				}
			}
			if err := <-got; err != nil {
				b.Fatal(err)
			}
		})
	}
}

// BenchPingPong measures the round trip of one frame.
func BenchPingPong(b *testing.B, open func(t testing.TB) (from, to ring.Link)) {
	for _, size := range []int{4, 64 << 10} {
		b.Run(fmt.Sprintf("frame=%d", size), func(b *testing.B) {
			from, to := open(b)
			there, back := make([]byte, size), make([]byte, size)
			b.SetBytes(int64(2 * size))
			echo := repeat(b.N, func(i int) error {
				if err := Receive(to, 1, there); err != nil {
					return err
				}
				return to.Send(data(i, there), there)
			})
			for i := range b.N {
				if err := from.Send(data(i, back), back); err != nil {
					b.Fatal(err)
				}
				if err := Receive(from, 1, back); err != nil {
					b.Fatal(err)
				}
			}
			if err := <-echo; err != nil {
				b.Fatal(err)
			}
		})
	}
}
