package batches

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/membership"
)

// This file runs the programs of the tests, with and without peers.

// A ringRun is a group of peers in this process that run one program.
type ringRun struct {
	*peertest.Cluster
	program ringProgram
	options []option
	logs    *observer.ObservedLogs
	// tolerance is the largest difference of a weight that expect accepts.
	tolerance float64

	// onBody is called before each run of a body. crash cuts the peer off.
	onBody func(peer int, r *Ring, crash func())
}

// An option stands for one of bridge.JoinRing.
type option func(*Options)

func perStep(batches int) option { return func(o *Options) { o.PerStep = &batches } }
func randomInputs() option       { return func(o *Options) { o.RandomInputs = true } }
func unsyncedNorms() option      { return func(o *Options) { o.UnsyncedNorms = true } }
func withSeed(seed int64) option { return func(o *Options) { o.Seed = seed } }

func newRing(ctx context.Context, config elastic.Config, options ...option) (*Ring, error) {
	var o Options
	for _, set := range options {
		set(&o)
	}
	r := new(Ring)
	return r, r.Init(ctx, config, o)
}

func averageLoss(loss *G.Value) graph.SolverOptions {
	return graph.SolverOptions{Averages: []graph.Average{{Name: "loss", Value: loss}}}
}

// here returns the source line of its caller.
func here() string {
	_, file, line, _ := runtime.Caller(1)
	return fmt.Sprint(file, ":", line)
}

type ringResult struct {
	weights []float64
	steps   uint64
	err     error
}

func newRingRun(t testing.TB, program ringProgram, options ...option) *ringRun {
	core, logs := observer.New(zap.WarnLevel)
	run := &ringRun{Cluster: peertest.New(t), program: program, options: options, logs: logs, tolerance: 1e-9}
	run.Logger = zap.New(core)
	run.Verify = 1
	return run
}

func valuesIn(nodes G.Nodes) (all []float64) {
	for _, n := range nodes {
		all = append(all, n.Value().Data().([]float64)...)
	}
	return all
}

func plainWeights(program ringProgram) []float64 {
	return valuesIn(program(&process{rows: programRows, initial: rand.New(rand.NewSource(0))}))
}

func (run *ringRun) peer(i, size int) ringResult {
	ctx, crash := context.WithCancel(run.Ctx)
	defer crash()
	config, err := run.ConfigOf(i, size)
	if err != nil {
		return ringResult{err: err}
	}
	r, err := newRing(ctx, config, run.options...)
	if err != nil {
		return ringResult{err: err}
	}

	p := &process{ring: r, rows: programRows, initial: rand.New(rand.NewSource(int64(i)))}
	p.onBody = func(int) {
		if run.onBody != nil && r.isCurrent() && !r.looksAhead() {
			run.onBody(i, r, crash)
		}
	}
	weights := valuesIn(untilRefused(run.program)(p))
	result := ringResult{weights: weights, err: r.Close()}
	if g := r.Group(); g != nil {
		result.steps = g.Steps()
	}
	return result
}

func (run *ringRun) all(size int) []ringResult {
	results := make([]ringResult, size)
	peertest.Together(size, func(i int) { results[i] = run.peer(i, size) })
	return results
}

func (run *ringRun) expect(want []float64, results ...ringResult) {
	run.T.Helper()
	isClose := func(a, b float64) bool { return math.Abs(a-b) <= run.tolerance }
	for i, got := range results {
		if got.err != nil || !slices.EqualFunc(got.weights, want, isClose) {
			run.T.Errorf("result %d: error %v, %s", i, got.err, firstDifference(got.weights, want, isClose))
		}
	}
	for _, entry := range run.logs.FilterMessageSnippet("diverged").All() {
		run.T.Error(entry.Message)
	}
}

func firstDifference(got, want []float64, isClose func(a, b float64) bool) string {
	for i := range min(len(got), len(want)) {
		if !isClose(got[i], want[i]) {
			return fmt.Sprintf("weight %d is %v, want %v", i, got[i], want[i])
		}
	}
	return fmt.Sprintf("%d weights, want %d", len(got), len(want))
}

// stopAndResume drains three peers in a step, and continues from their checkpoint with two.
func stopAndResume(t *testing.T, first, second *ringRun, step uint64) []ringResult {
	stopIn(t, first, step)
	second.Configure = first.Configure
	return second.all(2)
}

// stopIn drains three peers in a step, and returns the directory of their checkpoint.
func stopIn(t *testing.T, first *ringRun, step uint64) string {
	dir := t.TempDir()
	first.Configure = func(_ int, c *elastic.Config) { c.Checkpoint.Dir = dir }
	first.onBody = func(_ int, r *Ring, _ func()) {
		if r.group.Steps() >= step {
			r.group.Drain()
			r.guide.Withdraw() // a drain alone could take the rest of this short run
		}
	}

	for _, result := range first.all(3) {
		if !errors.Is(result.err, elastic.ErrDrained) {
			t.Fatalf("the stopped run ends with %v, want %v", result.err, elastic.ErrDrained)
		}
	}
	return dir
}

// crashIn cuts off peer 1 in a step.
func crashIn(step uint64) func(int, *Ring, func()) {
	return func(peer int, r *Ring, crash func()) {
		if peer == 1 && r.group.Steps() >= step {
			crash()
		}
	}
}

// testThroughFaults runs a program with real peers, and then with each kind of fault in virtual time.
func testThroughFaults(t *testing.T, program ringProgram, want []float64) {
	run := newRingRun(t, program)
	results := run.all(3)
	run.expect(want, results...)
	if t.Failed() {
		return
	}
	late := results[0].steps - 6
	withFault := func(name string, test func(t *testing.T)) {
		t.Run(name, func(t *testing.T) { peertest.Simulate(t, test) })
	}

	withFault("a death", func(t *testing.T) {
		run := newRingRun(t, program)
		run.onBody = crashIn(5)
		results := run.all(3)
		run.expect(want, results[0], results[2])
		if results[1].err == nil {
			t.Error("the peer that was cut off reports no error")
		}
	})

	withFault("a newcomer", func(t *testing.T) {
		run := newRingRun(t, program)
		run.expect(want, run.replacePeer(late)...)
	})

	withFault("resuming", func(t *testing.T) {
		for _, step := range []uint64{4, late} {
			second := newRingRun(t, program)
			second.expect(want, stopAndResume(t, newRingRun(t, program), second, step)...)
		}
	})
}

func aloneRing(t *testing.T, options ...option) *Ring {
	r, err := newRing(t.Context(), elastic.Config{Membership: membership.Config{Found: true, Secret: []byte("a secret of the test")}}, options...)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func aloneWeights(t *testing.T, program ringProgram, options ...option) []float64 {
	r := aloneRing(t, options...)
	weights := valuesIn(program(&process{ring: r, rows: programRows, initial: rand.New(rand.NewSource(0)), onBody: func(int) {}}))
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	return weights
}

// expectWarning checks that a warning has the text. With "" the bridge must not have warned at all.
func (run *ringRun) expectWarning(text string) {
	run.T.Helper()
	all := run.logs.FilterMessageSnippet("bridge:")
	if hasWarned := all.FilterMessageSnippet(text).Len() > 0; hasWarned != (text != "") {
		run.T.Errorf("warnings %v, want %q", all.All(), text)
	}
}

func expectRefusal(t *testing.T, text string, results ...ringResult) {
	t.Helper()
	for i, result := range results {
		if !strings.Contains(fmt.Sprint(result.err), text) {
			t.Errorf("result %d: error %v, want it to say %q", i, result.err, text)
		}
	}
}

// also adds to the configuration of the peers.
func (run *ringRun) also(configure func(*elastic.Config)) *ringRun {
	before := run.Configure
	run.Configure = func(peer int, c *elastic.Config) {
		if before != nil {
			before(peer, c)
		}
		configure(c)
	}
	return run
}

// replacePeer cuts off peer 1 of three in a step. The others wait for its replacement, whose result takes its place.
func (run *ringRun) replacePeer(step uint64) []ringResult {
	run.onBody = crashIn(step)
	run.also(func(c *elastic.Config) {
		c.MinSize = 3
		c.MinWait = time.Minute
	})

	results := make([]ringResult, 3)
	peertest.Together(3, func(i int) {
		results[i] = run.peer(i, 3)
		if i == 1 {
			results[i] = run.peer(3, 1)
		}
	})
	return results
}

// checkpointsIn makes the peers write a checkpoint after each step.
func checkpointsIn(dir string) func(*elastic.Config) {
	return func(c *elastic.Config) {
		c.Checkpoint.Dir = dir
		c.Checkpoint.Every = 1
	}
}

// admitNewcomer starts two peers, and in a step a third, whose result is the last. Their steps are slow, so that it is in time.
func (run *ringRun) admitNewcomer(step uint64) []ringResult {
	results := make([]ringResult, 3)
	var newcomer sync.WaitGroup
	var join sync.Once
	run.onBody = func(_ int, r *Ring, _ func()) {
		if r.group.Steps() >= step {
			join.Do(func() { newcomer.Go(func() { results[2] = run.peer(2, 1) }) })
		}
		time.Sleep(time.Second)
	}

	copy(results, run.all(2))
	newcomer.Wait()
	return results
}

// untilRefused ends a program at the error of RunAll, as users' programs do.
func untilRefused(program ringProgram) ringProgram {
	return func(p *process) G.Nodes {
		defer func() {
			if cause := recover(); cause != nil && fmt.Sprint(cause) != fmt.Sprint(p.ring.err) {
				panic(cause)
			}
		}()
		return program(p)
	}
}
