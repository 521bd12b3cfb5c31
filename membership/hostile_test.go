package membership

import (
	"bytes"
	"flag"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/strangers/mob"
	"github.com/ringrun/ringrun/ring/ringtest"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

var halfOpen = flag.Int("halfopen", 2000, "connections that say nothing, in tests of a hostile network")

// A recorder stands before a peer's port and keeps a copy of all that is sent there.
type recorder struct {
	addr string

	mu      sync.Mutex
	packets [][]byte
	streams []*bytes.Buffer
}

func record(t *testing.T, to string) *recorder {
	t.Helper()
	ln, udp, err := machine{}.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r := &recorder{addr: ln.Addr().String()}
	out, err := net.Dial("udp", to)
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	t.Cleanup(func() { ln.Close(); udp.Close(); out.Close(); running.Wait() })
	running.Go(func() {
		b := make([]byte, udpBytes)
		for {
			n, _, err := udp.ReadFrom(b)
			if err != nil {
				return
			}
			r.mu.Lock()
			r.packets = append(r.packets, bytes.Clone(b[:n]))
			r.mu.Unlock()
			out.Write(b[:n])
		}
	})
	running.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			running.Go(func() { r.pass(c, to) })
		}
	})
	return r
}

func (r *recorder) pass(c net.Conn, to string) {
	defer c.Close()
	d, err := net.Dial("tcp", to)
	if err != nil {
		return
	}
	defer d.Close()
	said := new(bytes.Buffer)
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer d.Close()
		io.Copy(io.MultiWriter(d, said), c)
	}()
	io.Copy(c, d)
	c.Close()
	<-done
	r.mu.Lock()
	defer r.mu.Unlock()
	r.streams = append(r.streams, said)
}

// duo starts a and b and waits until they are in one view.
func (w *world) duo(log *zap.Logger) (a, b *Node, v View) {
	w.Helper()
	a = w.start(Config{ID: "a", Expect: 2, Logger: log})
	b = w.start(Config{ID: "b"}, a)
	return a, b, w.see(2, a)
}

// All that a peer has sent while it joined is sent again when it is dead, as it
// was and with some bits changed. Nobody joins, and nobody cares.
//
// Promise: authentication.
func TestReplayedJoin(t *testing.T) {
	t.Parallel()
	w := onMachine(t)
	a, b, _ := w.duo(nil)
	r := record(t, a.Addr())
	c := w.start(Config{ID: "c", Join: []string{r.addr}})
	w.see(3, c, a) // or the one before, of two, would pass for the next
	c.Close()
	v := w.see(2, a)
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.packets) == 0 || len(r.streams) == 0 {
		t.Fatalf("%d packets and %d streams were recorded: this tests nothing", len(r.packets), len(r.streams))
	}
	for _, addr := range []string{a.Addr(), b.Addr()} {
		r.replay(t, addr)
	}
	w.stays(a, v, time.Second)
}

func (r *recorder) replay(t *testing.T, to string) {
	t.Helper()
	rng := rand.New(rand.NewPCG(1, 2))
	out, err := net.Dial("udp", to)
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	for range 3 {
		for _, p := range r.packets {
			out.Write(p)
			garbled := bytes.Clone(p)
			garbled[rng.IntN(len(p))] ^= 1 << rng.IntN(8)
			out.Write(garbled)
		}
	}
	for _, s := range r.streams {
		c, err := net.Dial("tcp", to)
		if err != nil {
			t.Fatal(err)
		}
		c.Write(s.Bytes())
		c.Close()
	}
}

// While thousands of connections say nothing and all kinds of strangers come and
// go, the view stays, a peer gets in, and memory, goroutines and files are bounded.
//
// A thorough run takes -halfopen 10000. Peers are kept out only while more new connections than the limit arrive
// within each round trip.
//
// Promise: hostile traffic.
func TestHostileNetwork(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	w := onMachine(t)
	core, logs := observer.New(zap.WarnLevel)
	began := time.Now()
	a, b, v := w.duo(zap.New(core))
	goroutines, files := runtime.NumGoroutine(), openFiles(t)
	mob.HalfOpen(t, a.Addr(), *halfOpen)
	stop := mob.Pester(t, a.Addr(), magic)
	mob.Pester(t, b.Addr(), magic)
	w.stays(a, v, 500*time.Millisecond)
	w.start(Config{ID: "c", JoinTimeout: ample}, a)
	v = w.see(3, a)
	_, err := Start(t.Context(), Config{ID: "d", Run: "run", Secret: []byte("another secret, long enough"), Join: []string{a.Addr()}})
	if err == nil {
		t.Error("a peer with another secret has joined")
	}
	w.stays(b, v, 500*time.Millisecond)
	const most = 700 // strangers of both, what they need, the third peer
	if n := runtime.NumGoroutine() - goroutines; n > most {
		t.Errorf("%d goroutines more than before, want at most %d", n, most)
	}
	if n := openFiles(t) - files - *halfOpen; n > most {
		t.Errorf("%d files more than before, want at most %d", n, most)
	}
	stop()
	lines := logs.FilterMessageSnippet("refused").All()
	if most := 1 + int(time.Since(began)/time.Minute); len(lines) < 1 || len(lines) > most {
		t.Errorf("%d lines about strangers, want 1 to %d: %v", len(lines), most, lines)
	}
}

func openFiles(t *testing.T) int {
	t.Helper()
	all, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Skip("this system does not list open files")
	}
	return len(all)
}

// Peers of other versions and runs, and those with another secret, are named in
// the log of who refused them.
//
// Promise: authentication.
func TestRefusalsAreNamed(t *testing.T) {
	for _, tt := range []struct {
		said string
		want string
	}{
		{greeting(4, 77, ""), "speaks version 4, not 14"},
		{greeting(14, hello.Stream, "\x05mnist\x01x"+strings.Repeat("?", 48)), `peer "x" of another run, "mnist", not "run"`},
	} {
		core, logs := observer.New(zap.WarnLevel)
		tr, err := listen(Config{ID: "a", Run: "run", Secret: []byte(testSecret), Logger: zap.New(core)}.withDefaults())
		if err != nil {
			t.Fatal(err)
		}
		c, err := net.Dial("tcp", tr.listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		io.WriteString(c, tt.said)
		io.ReadAll(c) // until it hangs up
		c.Close()
		tr.Shutdown()
		if !slices.ContainsFunc(logs.All(), func(e observer.LoggedEntry) bool {
			return bytes.Contains([]byte(e.Message), []byte(tt.want)) && bytes.Contains([]byte(e.Message), []byte("127.0.0.1"))
		}) {
			t.Errorf("logged %v, want %q", logs.All(), tt.want)
		}
	}
}
