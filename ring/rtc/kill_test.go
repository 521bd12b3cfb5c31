package rtc

import (
	"bufio"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

const childEnv = "RING_RTC_TEST_CHILD"

// pipe is a Signaler between two processes, a line for each message.
type pipe struct {
	peer string
	out  io.Writer
	in   chan []byte
}

func newPipe(peer string, out io.Writer, in io.Reader) pipe {
	p := pipe{peer, out, make(chan []byte)}
	go func() {
		defer close(p.in)
		for s := bufio.NewScanner(in); s.Scan(); {
			if data, err := base64.StdEncoding.DecodeString(s.Text()); err == nil {
				p.in <- data
			}
		}
	}()
	return p
}

func (p pipe) Send(_ context.Context, _ string, data []byte) error {
	_, err := fmt.Fprintln(p.out, base64.StdEncoding.EncodeToString(data))
	return err
}

func (p pipe) Receive(ctx context.Context) (string, []byte, error) {
	select {
	case data, ok := <-p.in:
		if !ok {
			return "", nil, io.EOF
		}
		return p.peer, data, nil
	case <-ctx.Done():
		return "", nil, ctx.Err()
	}
}

func openRing(t *testing.T, self string, p pipe, silence time.Duration) (*ring.Ring, error) {
	t.Helper()
	tr, err := New(Config{ID: self, Signal: p, Local: loopback})
	if err != nil {
		t.Fatal(err)
	}
	tr.linger = 0 // nobody is left to deliver to
	t.Cleanup(func() { tr.Close() })
	r, err := ring.Open(testContext(t, patience), ring.Config{Self: self, Peers: []string{"a", "b"}, Epoch: 1, Transport: tr, Silence: silence})
	if err == nil {
		t.Cleanup(func() { r.Close() })
	}
	return r, err
}

// TestChild is the other process of TestKilled.
func TestChild(t *testing.T) {
	silence, err := time.ParseDuration(os.Getenv(childEnv))
	if err != nil {
		t.Skip("only run by TestKilled")
	}
	r, err := openRing(t, "b", newPipe("a", os.Stdout, os.Stdin), silence)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Lanes()[0].Send(ring.Header{}, []byte("ready")); err != nil {
		t.Fatal(err)
	}
	<-r.Done()
}

// A process is killed: nothing tells the other end. The heartbeats of the ring do. On a busy machine a
// short Silence may break the ring before that: then it is tried with a longer one.
func TestKilled(t *testing.T) {
	t.Parallel()
	for silence := 400 * time.Millisecond; ; silence *= 4 {
		err := killChild(t, silence)
		if err == nil {
			return
		}
		if silence > patience/4 {
			t.Fatal(err)
		}
	}
}

// killChild returns an error if the ring breaks before the child is killed, or for another reason.
func killChild(t *testing.T, silence time.Duration) error {
	child, in, out := ringtest.StartChild(t, childEnv+"="+silence.String())
	r, err := openRing(t, "a", newPipe("b", in, out), silence)
	if err != nil {
		return err
	}
	if _, err := r.Lanes()[0].Next(); err != nil {
		return err
	}
	if err := child.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	select {
	case <-r.Done():
	case <-time.After(patience):
		t.Fatal("nobody noticed")
	}
	if err := r.Err(); !strings.Contains(err.Error(), "b has been silent") {
		return fmt.Errorf("%w, want that b is silent", err)
	}
	return nil
}
