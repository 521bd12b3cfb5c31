package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	"github.com/ringrun/ringrun/gorgonia_bridge/solver"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// Workers are stopped and killed within the update that they share. Each sets a timer of the kernel when its solver
// begins. The gradient of a step is the same for all samples and is clipped, so the bits do not depend on who took part.

var strikes = flag.Int("strikes", 4, "kills and stops in TestStrikesInTheUpdate")

const (
	strikeSteps   = 60
	strikeWeights = 1 << 19
	strikeSilence = 300 * time.Millisecond
	spared        = 2 // workers
)

// signalIn makes the kernel send this process a signal, whatever the process is doing by then.
func signalIn(wait time.Duration, signal syscall.Signal) {
	event := struct {
		value  uintptr
		signal int32
		_      [60]byte
	}{signal: int32(signal)}
	when := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(wait) + 1)}

	var timer int32
	unix.RawSyscall(unix.SYS_TIMER_CREATE, unix.CLOCK_MONOTONIC, uintptr(unsafe.Pointer(&event)), uintptr(unsafe.Pointer(&timer)))
	unix.RawSyscall6(unix.SYS_TIMER_SETTIME, uintptr(timer), 0, uintptr(unsafe.Pointer(&when)), 0, 0, 0)
}

// A striker is called at the start of each update. It stops its process in one, and kills it in a later one.
type striker struct {
	stopAt, killAt uint64
	began          time.Time
	took           time.Duration // the last update
}

func (s *striker) begin(step uint64) {
	wait := rand.N(s.took + 1)
	switch {
	case step >= s.stopAt:
		fmt.Println("strike: stop")
		s.stopAt = math.MaxUint64
		signalIn(wait+time.Millisecond+rand.N(3*strikeSilence), syscall.SIGCONT)
		signalIn(wait+10*time.Second, syscall.SIGCONT) // if it was preempted before the next line
		signalIn(wait, syscall.SIGSTOP)
	case step >= s.killAt:
		fmt.Println("strike: kill")
		s.killAt = math.MaxUint64
		signalIn(wait, syscall.SIGKILL)
	}
	s.began = time.Now()
}

// end leaves out updates that have formed a team, or were stopped.
func (s *striker) end() { s.took = min(time.Since(s.began), cmp.Or(2*s.took, time.Millisecond)) }

func trainStruck(ctx context.Context, g *elastic.Group, s *striker) error {
	graph := gorgonia.NewGraph()
	vector := func(name string) *gorgonia.Node {
		return gorgonia.NewVector(graph, gorgonia.Float32, gorgonia.WithShape(strikeWeights), gorgonia.WithName(name), gorgonia.WithInit(gorgonia.Zeroes()))
	}
	weights, signs := vector("weights"), vector("signs")
	if _, err := gorgonia.Grad(gorgonia.Must(gorgonia.Sum(gorgonia.Must(gorgonia.HadamardProd(weights, signs)))), weights); err != nil {
		return err
	}

	b, err := bridge.Attach(g, gorgonia.Nodes{weights})
	if err != nil {
		return err
	}
	vm := gorgonia.NewTapeMachine(graph, b.VM())
	atUpdate := func() float64 {
		s.begin(g.Steps())
		return 1
	}
	adam := b.Solver(solver.NewAdamW(solver.WithClip(0.001), solver.WithBatchScale(atUpdate, 0)))

	for shard, err := range g.Shards(ctx, elastic.Samples{Count: 200, Batch: 16, Steps: strikeSteps}) {
		if err != nil {
			return err
		}
		x := signs.Value().Data().([]float32)
		for i := range x {
			x[i] = float32(uint32(i)*uint32(shard.Step+1)*2654435761>>31) - 0.5
		}
		if err := errors.Join(vm.RunAll(), adam.Step([]gorgonia.ValueGrad{weights})); err != nil {
			return err
		}
		s.end()
		vm.Reset()
	}

	sum := sha256.New()
	err = b.Save(sum)
	if maps, _ := os.ReadFile("/proc/self/maps"); g.Complete() {
		fmt.Printf("state %x, shared %t\n", sum.Sum(nil), bytes.Contains(maps, []byte("ringrun-model")))
	}
	return err
}

func TestStruckWorker(t *testing.T) {
	var worker int
	if _, err := fmt.Sscanf(os.Getenv("RINGRUN_ID"), "p%d-", &worker); err != nil {
		t.Skip("a worker of TestStrikesInTheUpdate")
	}
	s := &striker{stopAt: math.MaxUint64, killAt: math.MaxUint64}
	if worker >= spared {
		s.stopAt = 3 + rand.Uint64N(strikeSteps/2)
		s.killAt = s.stopAt + 1 + rand.Uint64N(strikeSteps/3)
	}

	cfg, err := elastic.FromEnv()
	if err == nil {
		err = elastic.Run(t.Context(), cfg, func(ctx context.Context, g *elastic.Group) error { return trainStruck(ctx, g, s) })
	}
	if err != nil {
		t.Fatal(err)
	}
}

// Promise: atomic steps.
func TestStrikesInTheUpdate(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	parallel(t)
	state := regexp.MustCompile(`state [0-9a-f]{64}`)
	run := func(args ...string) (*job, string) {
		j := startJob(t, append(args, "-on-divergence", "stop", os.Args[0], "-test.run", "TestStruckWorker")...)
		status := j.wait()
		output := strings.Join(j.seen, "\n")
		if status != 0 || !state.MatchString(output) {
			t.Fatalf("status %d:\n%s", status, output)
		}
		return j, output
	}
	_, output := run("-n", "1")
	want := state.FindString(output)

	kills, stops, shared := 0, 0, 0
	for kills+stops < *strikes {
		audit := filepath.Join(t.TempDir(), "audit")
		j, output := run("-n", fmt.Sprint(spared+min((*strikes+1)/2, 6)), "-silence", strikeSilence.String(), "-audit", audit)
		if got := slices.Compact(state.FindAllString(output, -1)); len(got) > 1 || got[0] != want || strings.Contains(output, "of its own") {
			t.Fatalf("one process has the %s:\n%s", want, output)
		}
		j.audited(audit, strikeSteps)

		kills += strings.Count(output, "strike: kill")
		stops += strings.Count(output, "strike: stop")
		shared += strings.Count(output, "shared true")
	}
	t.Logf("%d kills and %d stops; %d survivors ended with a shared model", kills, stops, shared)
}
