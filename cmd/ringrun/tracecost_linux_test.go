package main

import (
	"bytes"
	"flag"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

var costOptions = flag.String("cost.options", "-batch 64", "the options of mnist in BenchmarkTracingCost")

// BenchmarkTracingCost measures how much longer a step takes while "ringrun trace" records it.
//
// The speed of a virtual machine changes from second to second, by far more than tracing costs. So two equal runs take
// short turns on the processors, while first one and then the other is traced. That overstates the cost,
// because the timers of tracing do not stop between the turns.
//
//	go test ./cmd/ringrun -run '^$' -bench TracingCost -benchtime 5x
func BenchmarkTracingCost(b *testing.B) {
	prog := filepath.Join(b.TempDir(), "mnist")
	if out, err := exec.Command("go", "build", "-o", prog, "../mnist").CombinedOutput(); err != nil {
		b.Fatalf("%v\n%s", err, out)
	}
	first := startTimedRun(b, prog)
	second := startTimedRun(b, prog)

	var percents []float64
	for b.Loop() {
		slowdown := math.Sqrt(tracedSlowdown(first, second) * tracedSlowdown(second, first))
		percents = append(percents, 100*(slowdown-1))
	}

	slices.Sort(percents)
	b.ReportMetric(percents[len(percents)/2], "%longer")
	b.Logf("the median of %.1f", percents)

	for _, r := range []*timedRun{first, second} {
		r.launcher.signal(syscall.SIGTERM)
		r.launcher.ends(0) // it drains its peers
	}
}

// A timedRun is an endless training of two peers.
type timedRun struct {
	*stage
	launcher  *command
	client    *runs.Client
	processes map[string]string // those that signalAll reaches
}

func startTimedRun(t testing.TB, prog string) *timedRun {
	r := &timedRun{stage: newStage(t)}
	secret := strings.Repeat("5e", 32)
	r.env = append(r.env, "RINGRUN_SECRET="+secret, "GOGC=100")
	words := []string{"-n", "2", "-shares", "even", prog, "-epochs", "1000000"}
	r.launcher = r.ringrun(append(words, strings.Fields(*costOptions)...)...)
	addr := r.launcher.until(1, `-join (\S+)`)[0][1]
	r.launcher.until(1, `step \d+`)

	credential, err := runs.FindCredential(t.Context(), "", []string{addr}, secret, runs.Records{})
	if err != nil {
		t.Fatal(err)
	}
	r.client = runs.ClientOf(credential)
	r.client.Addr = addr
	return r
}

// tracedSlowdown traces one run, and returns its time for a step divided by that of the other.
func tracedSlowdown(traced, plain *timedRun) float64 {
	file := filepath.Join(traced.t.TempDir(), "trace.json")
	recorder := traced.ringrun("trace", "-for", "1h", "-o", file)
	traced.await("both peers in the trace", func(map[string]string) bool {
		text, _ := os.ReadFile(file)
		return bytes.Count(text, []byte("process_name")) == 2
	})

	seconds := stepTimesInTurns([2]*timedRun{traced, plain})
	recorder.signal(syscall.SIGINT)
	recorder.ends(0)
	return seconds[0] / seconds[1]
}

// stepTimesInTurns lets one run compute at a time, and returns the seconds per step of each.
func stepTimesInTurns(both [2]*timedRun) (seconds [2]float64) {
	const turns, turnTime = 30, 50 * time.Millisecond
	for _, r := range both {
		r.processes = r.left()
		r.signalAll(syscall.SIGSTOP)
		defer r.signalAll(syscall.SIGCONT)
	}

	var first [2]uint64
	for i, r := range both {
		r.turn(func() { first[i] = r.committedSteps() })
	}
	for range turns {
		for i, r := range both {
			seconds[i] += r.turn(func() { time.Sleep(turnTime) })
		}
	}
	for i, r := range both {
		var last uint64
		seconds[i] += r.turn(func() { last = r.committedSteps() })
		seconds[i] /= float64(last - first[i])
	}
	return seconds
}

// turn lets the run compute during a call, and returns for how many seconds.
func (r *timedRun) turn(during func()) float64 {
	began := time.Now()
	r.signalAll(syscall.SIGCONT)
	during()
	r.signalAll(syscall.SIGSTOP)
	return time.Since(began).Seconds()
}

func (r *timedRun) signalAll(signal syscall.Signal) {
	for number := range r.processes {
		if pid, err := strconv.Atoi(number); err == nil {
			_ = syscall.Kill(pid, signal) // if it has ended, the run fails
		}
	}
}

func (r *timedRun) committedSteps() uint64 {
	status, err := r.client.Status(r.t.Context(), r.client.Addr)
	if err != nil {
		r.t.Fatal(err)
	}
	return status.Steps
}
