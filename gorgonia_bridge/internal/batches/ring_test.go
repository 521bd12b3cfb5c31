package batches

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// A ringRun is a group of peers in this process that run one program.
type ringRun struct {
	*peertest.Cluster
	program ringProgram
	options []option
	logs    *observer.ObservedLogs
	// tolerance is the largest difference of a weight that expect accepts.
	tolerance float64

	// onBody is called before each run of a body that is not a probe. crash cuts the peer off.
	onBody func(peer int, r *Ring, crash func())
}

// An option stands for one of bridge.JoinRing.
type option func(*Options)

func perStep(batches int) option { return func(o *Options) { o.PerStep = &batches } }
func randomInputs() option       { return func(o *Options) { o.RandomInputs = true } }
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

func plainWeights(program ringProgram, rows int) []float64 {
	return valuesIn(program(&process{rows: rows, initial: rand.New(rand.NewSource(0))}))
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
		if run.onBody != nil && r.Current() {
			run.onBody(i, r, crash)
		}
	}
	weights := valuesIn(run.program(p))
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

func TestRingLearnsLikeAThreefoldBatch(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for name, program := range ringPrograms {
		want := plainWeights(program, 3*programRows)
		t.Run(name, func(t *testing.T) { testThroughFaults(t, program, want) })
		t.Run(name+" with BatchSize and Epochs", func(t *testing.T) { testThroughFaults(t, divided(3*programRows, program), want) })
	}
}

// testThroughFaults runs a program with real peers, and then with each kind of fault in virtual time.
func testThroughFaults(t *testing.T, program ringProgram, want []float64) {
	testThroughFaultsIn(t, peertest.Simulate, program, want)
}

// A world runs a test: peertest.Simulate, or realTime for a test that needs shared memory.
type world func(t *testing.T, test func(t *testing.T))

func realTime(t *testing.T, test func(t *testing.T)) { test(t) }

func testThroughFaultsIn(t *testing.T, world world, program ringProgram, want []float64) {
	run := newRingRun(t, program)
	results := run.all(3)
	run.expect(want, results...)
	if t.Failed() {
		return
	}
	late := results[0].steps - 6
	withFault := func(name string, test func(t *testing.T)) {
		t.Run(name, func(t *testing.T) { world(t, test) })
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

	withFault("a newcomer", func(t *testing.T) { testNewcomer(t, program, want, late) })

	withFault("resuming", func(t *testing.T) {
		for _, step := range []uint64{4, late} {
			second := newRingRun(t, program)
			second.expect(want, stopAndResume(t, newRingRun(t, program), second, step)...)
		}
	})
}

// testNewcomer replaces a peer in a step, for which the others wait.
func testNewcomer(t *testing.T, program ringProgram, want []float64, step uint64) {
	run := newRingRun(t, program)
	run.onBody = crashIn(step)
	run.Configure = func(_ int, c *elastic.Config) {
		c.MinSize = 3
		c.MinWait = time.Minute
	}

	results := make([]ringResult, 3)
	peertest.Together(3, func(i int) {
		results[i] = run.peer(i, 3)
		if i == 1 {
			results[i] = run.peer(3, 1)
		}
	})
	run.expect(want, results...)
}

// TestRingSurvivesFaultsAtAnyMoment cuts off or drains a peer at a random time, also between the calls of Batches, while
// a newcomer arrives at another.
func TestRingSurvivesFaultsAtAnyMoment(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	programs := []ringProgram{foldsStopEarly, adversarial, layerByLayer, headFirst}
	seeds.Each(t, 16, func(t *testing.T, seed uint64) {
		peertest.Simulate(t, func(t *testing.T) {
			random := rand.New(rand.NewSource(int64(seed)))
			program := programs[seed%4]
			if seed%8 >= 4 {
				program = divided(3*programRows, program)
			}
			faultStep, joinStep := uint64(1+random.Intn(12)), uint64(1+random.Intn(8))
			delay := time.Duration(random.Intn(40_000)) * time.Microsecond
			isDrain := random.Intn(3) == 0

			var results [4]ringResult
			var newcomer sync.WaitGroup
			var strike, join sync.Once
			run := newRingRun(t, program)
			run.onBody = func(peer int, r *Ring, fault func()) {
				if isDrain {
					fault = r.group.Drain
				}
				if peer == 1 && r.group.Steps() >= faultStep {
					strike.Do(func() { time.AfterFunc(delay, fault) })
				}
				if r.group.Steps() >= joinStep {
					join.Do(func() { newcomer.Go(func() { results[3] = run.peer(3, 1) }) })
				}
				time.Sleep(20 * time.Millisecond)
			}
			copy(results[:], run.all(3))
			newcomer.Wait()

			want := plainWeights(programs[seed%4], 3*programRows)
			run.expect(want, results[0], results[2])
			if results[3].steps > 0 { // or it came too late
				run.expect(want, results[3])
			}
		})
	})
}

func TestRingWithACodec(t *testing.T) {
	run := newRingRun(t, unnamedWithSchedule)
	run.Codec = "topk:0.5"
	results := run.all(2)
	run.expect(results[0].weights, results...)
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

func TestRingAloneIsTheOriginalProgram(t *testing.T) {
	for name, program := range ringPrograms {
		if name != "convnet" && !slices.Equal(aloneWeights(t, program), plainWeights(program, programRows)) { // VM rounds differently
			t.Errorf("%s: the weights differ from those of the plain program", name)
		}
	}

	r := aloneRing(t)
	defer r.Close()
	if got := slices.Collect(r.Batches(3, here())); !slices.Equal(got, []int{0, 1, 2}) || r.Group().Steps() != 3 || r.Group().Rank() != 0 {
		t.Errorf("batches %v, %d steps, rank %d", got, r.Group().Steps(), r.Group().Rank())
	}
}

// A step has 5, 5 and 2 batches here, so that some peers have none.
func TestRingperStep(t *testing.T) {
	for _, program := range []ringProgram{adversarial, ringPrograms["character RNN"], noisyWithBatchNorm} {
		want := aloneWeights(t, program, perStep(5))
		for _, size := range []int{3, 6} {
			run := newRingRun(t, program, perStep(5))
			run.expect(want, run.all(size)...)
		}
	}
}

// noisyWithBatchNorm returns the running statistics as well.
func noisyWithBatchNorm(p *process) G.Nodes {
	building.Lock()
	g := G.NewGraph()
	x, y := p.input(g, "x", 2, 2, 2), p.input(g, "y", 2, 2, 2)
	weights := G.Nodes{p.weight(g, "scale", 1, 2, 1, 1), p.weight(g, "bias", 1, 2, 1, 1)}
	out, _, _, op, err := G.BatchNorm(x, weights[0], weights[1], 0.9, 1e-5)
	must(err)
	m := &mlp{process: p, x: x, y: y, ys: dataOf(2, 2, 2), vm: machineFor(errorOf(out, y), p.vm, weights...)}
	building.Unlock()

	s := p.solver(adam())
	for range programEpochs {
		for b := range p.batches() {
			m.xs = randomTensor(p.ring.Rand(), programSamples, 2, 2, 2)
			m.pass(b)
			stepOn(s, weights...)
		}
	}

	mean, variance := op.Stats()
	return append(weights, G.NewConstant(mean), G.NewConstant(variance))
}

func TestProbesLeaveTheRunningStatistics(t *testing.T) {
	run := newRingRun(t, noisyWithBatchNorm)
	run.expect(aloneWeights(t, noisyWithBatchNorm), run.all(1)...)
}

func TestRingDividesByTheBatchesThatStep(t *testing.T) {
	everyThird := func(p *process) G.Nodes {
		m := p.mlp(G.BindDualValues)
		s := p.solver(G.NewVanillaSolver(G.WithLearnRate(0.1)))
		for b := range p.batches() {
			if b%3 == 0 {
				m.pass(b)
				stepOn(s, m.weights...)
			}
		}
		return m.weights
	}
	run := newRingRun(t, everyThird, perStep(3))
	run.expect(plainWeights(everyThird, programRows), run.all(2)...)
}

func TestRingOverlapsTheBackwardPass(t *testing.T) {
	run := newRingRun(t, func(p *process) G.Nodes {
		weights := convnetWithVM(p)
		if s := p.ring.loops.last.turns[0].adapter.Stats(); s.Steps == 0 || s.Early != 2*s.Steps || s.Redone > 0 {
			t.Errorf("%+v, want every gradient to be sent early", s)
		}
		return weights
	})
	run.Configure = func(_ int, c *elastic.Config) { c.Transport = "tcp" }
	run.expect(plainWeights(convnetWithVM, 2*programRows), run.all(2)...)
}

func TestRingResults(t *testing.T) {
	var writes, lines atomic.Int32
	run := newRingRun(t, func(p *process) G.Nodes {
		m := p.mlp(withoutDualValues)
		want := 0.0
		s := p.ring.Solver(G.NewVanillaSolver(G.WithLearnRate(0)), averageLoss(&m.cost))
		m.epoch(s, m.weights...)
		for b := range 12 {
			m.pass(b)
			want += m.cost.Data().(float64) / 12
		}

		if sum, metric := m.evaluate(), p.ring.Metric("loss"); math.Abs(sum-want)+math.Abs(metric-want) > 1e-12 {
			t.Errorf("Sum gives a loss of %v, and Metric %v; want %v", sum, metric, want)
		}
		p.ring.Save(func() error {
			writes.Add(1)
			return nil
		})
		p.ring.Once(func() { lines.Add(1) })
		return nil
	}, perStep(12))

	run.expect(nil, run.all(3)...)
	if writes.Load() != 1 || lines.Load() != 1 {
		t.Errorf("%d peers have saved and %d have printed, want 1", writes.Load(), lines.Load())
	}
}

// withBody returns a program of two epochs.
func withBody(body func(m *mlp, s G.Solver, epoch, b int)) ringProgram {
	return func(p *process) G.Nodes {
		m := p.mlp(G.BindDualValues)
		s := p.solver(adam())
		for epoch := range 2 {
			for b := range p.batches() {
				body(m, s, epoch, b)
			}
		}
		return m.weights
	}
}

var reshuffles = withBody(func(m *mlp, s G.Solver, epoch, b int) {
	m.pass((b + epoch*m.ring.Group().Rank()) % 12)
	stepOn(s, m.weights...)
})

func TestRingRefuses(t *testing.T) {
	var peers atomic.Int32
	var counters sync.Map

	for want, program := range map[string]ringProgram{
		"use Ring.Sum":          withBody(func(m *mlp, _ G.Solver, _, b int) { m.pass(b) }),
		"first batch in call 2": reshuffles,
		"Sort a vocabulary": func(p *process) G.Nodes {
			shift := int(peers.Add(1))
			return characterRNN(func(c int) int { return (c + shift) % 5 })(p)
		},
		"was it Reset": withBody(func(m *mlp, s G.Solver, _, b int) {
			m.let(m.x, m.xs, b)
			m.let(m.y, m.ys, b)
			must(m.vm.RunAll())
			stepOn(s, m.weights...)
		}),
		"use PerStep": withBody(func(m *mlp, s G.Solver, _, b int) {
			m.pass(b)
			if b%4 == 3 {
				stepOn(s, m.weights...)
			}
		}),
		"the same solvers and weights": withBody(func(m *mlp, s G.Solver, _, b int) {
			m.pass(b)
			stepOn(s, m.weights[b/6])
		}),
		`"steps" has changed inside`: withBody(func(m *mlp, s G.Solver, _, b int) {
			steps, _ := counters.LoadOrStore(m, new(int))
			m.ring.Keep("steps", steps)
			*steps.(*int)++
			m.pass(b)
			stepOn(s, m.weights...)
		}),
		"outside of a loop": func(p *process) G.Nodes {
			stepOn(p.solver(adam()), unnamedWithSchedule(p)...)
			return nil
		},
	} {
		t.Run(want, func(t *testing.T) {
			size := 2
			if want == "use Ring.Sum" { // the first peer ends before another can join
				size = 1
			}
			for i, result := range newRingRun(t, program).all(size) {
				if result.err == nil || !strings.Contains(result.err.Error(), want) {
					t.Errorf("peer %d: error %v", i, result.err)
				}
			}
		})
	}
}

func TestRingWarns(t *testing.T) {
	for want, program := range map[string]ringProgram{
		"right for a frozen weight": headFirst,
		"this call trains nothing": func(p *process) G.Nodes {
			for range p.batches() {
				break
			}
			return unnamedWithSchedule(p)
		},
	} {
		run := newRingRun(t, program)
		run.expect(plainWeights(program, 2*programRows), run.all(2)...)
		if run.logs.FilterMessageSnippet(want).Len() == 0 {
			t.Errorf("warnings %v, want %q", run.logs.All(), want)
		}
	}
}

func TestRingSeed(t *testing.T) {
	draw := func(seed int64) int64 { return aloneRing(t, withSeed(seed)).Rand().Int63() }
	if first, again, other := draw(1), draw(1), draw(2); first != again || first == other {
		t.Errorf("the seeds 1, 1 and 2 give %d, %d and %d", first, again, other)
	}
}

func TestRingRandomInputs(t *testing.T) {
	run := newRingRun(t, reshuffles, randomInputs())
	results := run.all(2)
	run.expect(results[0].weights, results...)
}

func TestRingRefusesAnotherProgramsCheckpoint(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	peertest.Simulate(t, func(t *testing.T) {
		trains := func(epochs int, scale float64) ringProgram {
			return func(p *process) G.Nodes {
				m := p.mlp(G.BindDualValues)
				m.xs.Float64s()[0] *= scale
				s := p.solver(adam())
				for range epochs {
					m.epoch(s, m.weights...)
				}
				return m.weights
			}
		}

		for want, second := range map[string]*ringRun{
			"at least as many epochs":    newRingRun(t, trains(1, 1)),
			`the input "x" (4, 5)`:       newRingRun(t, trains(3, 2)),
			"PerStep is 2 here, but 3":   newRingRun(t, trains(3, 1), perStep(2)),
			"it was saved for another m": newRingRun(t, convnetWithVM),
		} {
			err := stopAndResume(t, newRingRun(t, trains(3, 1)), second, 6)[0].err
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("error %v, want it to say %q", err, want)
			}
		}
	})
}

func TestRingPeerThatEndsEarlyFails(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		results := newRingRun(t, func(p *process) G.Nodes {
			m := p.mlp(G.BindDualValues)
			s := p.solver(adam())
			m.epoch(s, m.weights...)
			if p.ring.config.Membership.Found {
				m.epoch(s, m.weights...)
			}
			return nil
		}).all(2)

		if results[0].err != nil || results[0].steps != 12 || !strings.Contains(fmt.Sprint(results[1].err), "not the final ones") {
			t.Errorf("results %+v", results)
		}
	})
}

func FuzzRingState(f *testing.F) {
	var saved bytes.Buffer
	state := ringState{ringPosition: ringPosition{PerStep: 2, Batches: 5}, variables: keptVariables{atStart: map[string][]byte{"best": {1, 2}}}}
	must(state.Save(&saved))
	f.Add(saved.Bytes())
	f.Add(saved.Bytes()[:20])

	f.Fuzz(func(t *testing.T, input []byte) {
		var state ringState
		if err := state.Load(bytes.NewReader(input)); err != nil {
			if !errors.Is(err, graph.ErrState) || state.pending != nil {
				t.Fatalf("error %v, pending state %v", err, state.pending)
			}
			return
		}

		var again bytes.Buffer
		if err := state.Save(&again); err != nil || !bytes.HasPrefix(input, again.Bytes()) {
			t.Fatalf("a loaded state is saved differently (%v)", err)
		}
	})
}
