package shm

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

const (
	childEnv   = "RING_SHM_TEST_CHILD"
	silenceEnv = "RING_SHM_TEST_CHILD_SILENCE"
)

// TestChild is the other process of the tests below: p1 of a ring of two. On its
// standard input it reads the address of p0.
func TestChild(t *testing.T) {
	what := os.Getenv(childEnv)
	if what == "" {
		t.Skip("only run by the tests below")
	}
	in := bufio.NewScanner(os.Stdin)
	p1 := group(t, 1, func(_ int, cfg *Config) {
		cfg.ID = "p1"
		cfg.Resolve = func(string) (string, error) { in.Scan(); return in.Text(), in.Err() }
	})[0]
	fmt.Println(p1.Addr())
	silence, err := time.ParseDuration(os.Getenv(silenceEnv))
	if err != nil {
		t.Fatal(err)
	}
	r, err := openRing(t, p1, silence)
	if err != nil {
		t.Fatal(err)
	}
	body := make([]byte, r.FrameBytes())
	for what == "sends" {
		if err := r.Lanes()[0].Send(ring.Header{}, body); err != nil {
			t.Fatal(err)
		}
	}
	<-r.Done()
}

func openRing(t *testing.T, tr *Transport, silence time.Duration) (*ring.Ring, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	r, err := ring.Open(ctx, ring.Config{
		Self: tr.cfg.ID, Peers: []string{"p0", "p1"}, Epoch: 1, Transport: tr, Silence: silence,
	})
	if err == nil {
		t.Cleanup(func() { r.Close() })
	}
	return r, err
}

// TestDeath: a process is killed, or stopped, while it sleeps or sends. Its
// neighbour notices, without Silence or because of it, and nothing is left of the
// dead one.
//
// Promise: failure detection.
func TestDeath(t *testing.T) {
	ringtest.CheckLeaks(t)
	checkHoldings(t)
	for _, does := range []string{"sleeps", "sends"} {
		t.Run(does, func(t *testing.T) {
			t.Parallel()
			if err := signalChild(t, does, syscall.SIGKILL, 10*patience, "link to p1"); err != nil {
				t.Error(err)
			}
			inTime(t, func(unit time.Duration) error {
				return signalChild(t, does, syscall.SIGSTOP, 6*unit, "p1 has been silent")
			})
		})
	}
}

// signalChild opens a ring with a child and sends that a signal. It returns an error unless the ring
// breaks only then, and says why.
func signalChild(t *testing.T, does string, signal syscall.Signal, silence time.Duration, why string) error {
	child, addr, tell := startChild(t, does, silence)
	p0 := group(t, 1, func(_ int, cfg *Config) {
		cfg.Resolve = func(string) (string, error) { return addr, nil }
	})[0]
	fmt.Fprintln(tell, p0.Addr())
	r, err := openRing(t, p0, silence)
	if err != nil {
		return err
	}
	for i := 0; does == "sends" && i < 100 && r.Err() == nil; i++ {
		r.Lanes()[0].Next()
	}
	go func() {
		for {
			if _, err := r.Lanes()[0].Next(); err != nil {
				return
			}
		}
	}()
	if err := r.Err(); err != nil {
		return fmt.Errorf("before it was %v: %w", signal, err)
	}
	child.Process.Signal(signal)
	select {
	case <-r.Done():
	case <-time.After(patience):
		t.Fatalf("nobody noticed that it was %v", signal)
	}
	child.Process.Kill()
	child.Wait()
	if sockets, err := os.ReadFile("/proc/net/unix"); err != nil || strings.Contains(string(sockets), addr) {
		t.Errorf("the socket of the dead process is still there, or nobody can tell: %v", err)
	}
	if err := r.Err(); !strings.Contains(err.Error(), why) {
		return fmt.Errorf("%v: %w does not mention %q", signal, err, why)
	}
	return nil
}

// startChild starts the other process and returns its address.
func startChild(t *testing.T, does string, silence time.Duration) (child *exec.Cmd, addr string, tell io.Writer) {
	t.Helper()
	child, tell, out := ringtest.StartChild(t, childEnv+"="+does, silenceEnv+"="+silence.String())
	s := bufio.NewScanner(out)
	s.Scan()
	if !strings.HasPrefix(s.Text(), "@") {
		t.Fatalf("the child says %q, want its address", s.Text())
	}
	return child, s.Text(), tell
}
