package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/checks"
)

func TestStatus(t *testing.T) {
	parallel(t)
	s := newStage(t)
	s.ringrun("status").ends(2, `^ringrun: this user has no live run on this host: .* -secret-file FILE HOST:PORT`)
	l := s.ringrun("-n", "3", trainerProg(t), "-slow", "p1-")
	addr := l.until(1, `^ringrun: listening; to add one more peer: ringrun -join (\S+) `)[0][1]
	l.until(1, `^ringrun: step 5 waits for p1 \(computing, .*\)$`)
	text := s.ringrun("status").ends(0,
		`^RANK +PEER +HOST`, `^0 +p0-\w+ .* 5 .* reducing \d`, `^1 +p1-\w+ .* 5 .* computing \d`, `^all peers wait for p1-\w+$`)
	if n := strings.Count(text, "127.0.0.1:"); n != 3 {
		t.Errorf("%d addresses:\n%s", n, text)
	}
	s.ringrun("status", "-json", addr).ends(0, `^\{"id":"p0-.*"steps":5,.*"phase":"reducing"`)
	stacks := s.ringrun("stacks", "p1").ends(0, `^goroutine \d+`)
	if !strings.Contains(stacks, "main.train(") {
		t.Errorf("no stack of the loop:\n%s", stacks)
	}
	s.ringrun("stacks", "p7").ends(1, `^ringrun: there is no peer p7; the peers are p0-\w+, p1-\w+, p2-\w+$`)
	s.ringrun("status", "127.0.0.1:1").ends(1, `nothing answers there`)
	l.signal(syscall.SIGTERM)
	l.ends(128 + int(syscall.SIGTERM))
}

// processOf returns the process of a peer: they are in the order in which they came.
func processOf(t testing.TB, events []checks.TraceEvent, id string) int {
	t.Helper()
	for _, e := range events {
		if name, ok := e.Args["name"].(string); ok && e.Name == "process_name" && strings.HasPrefix(name, id) {
			return *e.PID
		}
	}
	t.Fatalf("%s is not in the trace", id)
	return 0
}

// phases returns the names of the phases of a process, with how often each is
// there, when the first begins, when the last ends, and how long all take.
func phases(events []checks.TraceEvent, pid int) (seen map[string]int, begin, end, sum float64) {
	seen, begin = map[string]int{}, -1
	for _, e := range events {
		if e.Ph != "X" || *e.PID != pid || e.Cat != "phase" {
			continue
		}
		if begin < 0 || *e.Ts < begin {
			begin = *e.Ts
		}
		end = max(end, e.End())
		sum += *e.Dur
		seen[e.Name]++
	}
	return seen, begin, end, sum
}

func TestTraceCommand(t *testing.T) {
	parallel(t)
	s := newStage(t)
	l := s.ringrun("-n", "2", trainerProg(t))
	l.until(2, `^\[\d\] step 1$`)
	file := filepath.Join(s.dir, "trace.json")
	brief := s.ringrun("trace", "-for", "2s", "-o", filepath.Join(s.dir, "brief.json"))
	trace := s.ringrun("trace", "-for", "1h", "-o", file)
	eventually(t, "25 steps of each peer in the trace", func() bool { // of at least 40 ms
		text, _ := os.ReadFile(file)
		steps := func(pid string) int { return strings.Count(string(text), `"applying","ph":"X","pid":`+pid) }
		return min(steps("0"), steps("1")) >= 25
	})
	trace.signal(syscall.SIGINT)
	trace.ends(0, `^ringrun: .*trace.json: \d+ spans of 2 peers$`)
	brief.wait() // it ends by itself; on a busy machine perhaps before it has found the peers
	l.signal(syscall.SIGTERM)
	l.ends(128 + int(syscall.SIGTERM))
	events := checks.ReadTrace(t, file)
	for peer := range 2 {
		seen, begin, end, sum := phases(events, peer)
		if wall := end - begin; wall < 0.5e6 || sum < 0.95*wall || sum > 1.05*wall {
			t.Errorf("peer %d: spans of %v µs in all, over %v µs", peer, sum, wall)
		}
		if seen["computing"] < 5 || seen["reducing"] < 5 {
			t.Errorf("peer %d: spans %v", peer, seen)
		}
	}
}

// A run is recorded from its first step to its last; that a peer is killed does
// not spoil the file.
func TestTraceOfRun(t *testing.T) {
	parallel(t)
	s := newStage(t)
	file := filepath.Join(s.dir, "run.json")
	began := time.Now()
	l := s.ringrun("-n", "3", "-restart", "never", "-trace", file, trainerProg(t), "-steps", "150", "-buckets", "7", "-slow", "p2-")
	stuck := l.until(1, `^\[2\] stuck (\d+)$`)
	kill(t, stuck[0][1], syscall.SIGKILL)
	l.ends(0, `^ringrun: .*run.json: \d+ spans of 3 peers$`)
	wall := time.Since(began)
	events := checks.ReadTrace(t, file)
	buckets, waited, bytes := 0, 0, 0.0
	views := map[string]bool{}
	for _, e := range events {
		switch {
		case e.Cat == "collective" && strings.HasPrefix(e.Name, "bucket "):
			buckets++
			if e.Args["algorithm"] == "" || e.Args["bytes"].(float64) < 500 {
				t.Fatalf("%+v", e)
			}
			if _, ok := e.Args["waited for"]; ok {
				waited++
			}
		case e.Cat == "view":
			views[e.Name] = true
		case e.Ph == "C":
			bytes += e.Args["sent"].(float64)
		}
	}
	if buckets < 2*145*7 || waited == 0 || bytes < 150*1000 || !views["view 3 of 2"] {
		t.Errorf("%d buckets, for %d a peer was waited, %v bytes, views %v", buckets, waited, bytes, views)
	}
	for _, peer := range []string{"p0-", "p1-"} {
		seen, begin, end, sum := phases(events, processOf(t, events, peer))
		if took := end - begin; sum < 0.95*took || sum > 1.05*took || took > float64(wall.Microseconds()) {
			t.Errorf("peer %s: spans of %v µs in all, over %v µs", peer, sum, took)
		}
		if seen["applying"] != 150 {
			t.Errorf("peer %s: spans %v, want 150 steps", peer, seen)
		}
	}
	s.ringrun("-trace", file, "-detach", trainerProg(t)).ends(2, `-detach`)
	s.ringrun("-trace-steps", "5", trainerProg(t)).ends(2, `-trace FILE`)
}

// A time that is none is a mistake of who gave it, not of a peer.
func TestTraceTime(t *testing.T) {
	parallel(t)
	s := newStage(t)
	s.ringrun("trace", "-for", "-1s").ends(2, `^ringrun: -for -1s: expected at least 1ms`)
}
