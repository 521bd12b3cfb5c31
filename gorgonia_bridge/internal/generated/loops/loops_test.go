package loops

import (
	"fmt"
	"maps"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/blocking"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

func TestMain(m *testing.M) {
	G.Use(blas.Implementation{}) // as the first Ring would, while other tests are running
	debug.SetGCPercent(400)

	// The models are small, so they have chains only with small blocks.
	blocking.Use(blocking.Sizes{Smallest: 100, Block: 100, LargestPart: 1 << 10, Task: 300})
	os.Exit(m.Run())
}

const (
	mergeSeeds = 200
	// maxFailures ends the search, since each failure takes a while to shrink.
	maxFailures = 5
)

func TestGeneratedLoops(t *testing.T) {
	count := 8
	switch {
	case ringtest.InTier(ringtest.Full):
		count = 3000
	case ringtest.InTier(ringtest.Merge):
		count = mergeSeeds
	}

	var failures atomic.Int32
	var mu sync.Mutex
	met := map[exception]int{}
	tried, excepted := 0, 0
	t.Cleanup(func() {
		for e, loops := range met {
			t.Logf("%4d loops with %s: %s meet %q (only a warning: %t)", loops, e.habit, e.form, e.text, e.onlyWarns)
		}
		t.Logf("%d of %d loops meet an exception", excepted, tried)
		if tried >= 100 && 10*excepted > tried {
			t.Error("that is more than one in ten")
		}
	})

	play := func(t *testing.T, seed uint64) {
		if failures.Load() >= maxFailures {
			return
		}
		t.Cleanup(func() {
			if t.Failed() {
				failures.Add(1)
			}
		})
		own := tryEverywhere(t, HabitsOf(seed), seed)

		mu.Lock()
		defer mu.Unlock()
		tried++
		excepted += min(len(own), 1)
		for e := range own {
			met[e]++
		}
	}

	// Each call of Batches collects garbage, which takes much longer if thousands of parallel subtests are waiting.
	var players sync.WaitGroup
	queue := make(chan uint64)
	for range runtime.GOMAXPROCS(0) {
		players.Go(func() {
			for seed := range queue {
				t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
					seeds.Note(t, seed)
					play(t, seed)
				})
			}
		})
	}
	for _, seed := range seeds.All(count) {
		queue <- seed
	}
	close(queue)
	players.Wait()
}

// TestCommonHabits has no exception for these, with the ordinary faults.
func TestCommonHabits(t *testing.T) {
	for i, h := range []Habits{
		Simplest("weights", "decayed before Step"),
		Simplest("average", "in another graph", "start", "random"),
		Simplest("target", "in another graph", "target period", "last of three steps", "target copy", "by Let"),
		Simplest("target", "in another graph", "target period", "after each epoch", "average", "in the graph", "weights", "clamped", "norm", "two layers"),
		Simplest("rate", "after Step", "skipping", "some steps", "rows", "7"),
		Simplest("gradients", "masked, fetched once"),
		Simplest("norm", "two layers", "dropout", "half", "evaluation", "divided"),
	} {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Parallel()
			t.Log(h)
			want := wantedResult(t, h)
			for _, s := range []setting{
				{peers: 1, fault: fault{kind: "none"}},
				{peers: 2, fault: fault{kind: "stop", step: 7, resumers: 3}},
				{peers: 3, fault: fault{kind: "kill", step: 7, place: BeforeStep}},
			} {
				if problem, _ := s.try(t, h, want); problem != "" {
					t.Errorf("%+v: %s", s, problem)
				}
			}
		})
	}
}

// TestStopInTheFirstWrite saves weights to which the interrupted step has written already. The resumed run must notice.
func TestStopInTheFirstWrite(t *testing.T) {
	h := Simplest("weights", "shrunk before some steps")
	want := wantedResult(t, h)
	for _, kind := range []string{"stop", "power failure"} {
		for peers := 1; peers <= 2; peers++ {
			s := setting{peers: peers, fault: fault{kind: kind, step: 2, place: BeforeStep, resumers: 1}}
			if problem, e := s.try(t, h, want); problem != "" && e == nil {
				t.Errorf("%+v: %s", s, problem)
			}
		}
	}
}

// TestFaultsAroundABreak has peers that miss the run of the body with the break: they are idle, or get a later state.
// The clamp has its first effect just before the break of the first epoch.
func TestFaultsAroundABreak(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)

	for _, tt := range []struct {
		skipping, weights string
		// steps are those before the break.
		steps uint64
	}{
		{"break after Step", "decayed before the pass", Steps - 1},
		{"break after Step", "clamped", Steps - 1},
		{"end after Step", "untouched", 2*Steps - 1},
		{"end after Step", "decayed before the pass", 2*Steps - 1},
		{"end before the pass", "untouched", 2*Steps - 1},
		{"end before the pass", "decayed before the pass", 2*Steps - 1},
	} {
		t.Run(tt.skipping+", "+tt.weights, func(t *testing.T) {
			t.Parallel()
			h := Simplest("skipping", tt.skipping, "weights", tt.weights)
			want := wantedResult(t, h)

			for _, kind := range []string{"stop", "power failure", "newcomer"} {
				for step := tt.steps - 2; step <= tt.steps; step++ {
					for peers := 1; peers <= 2; peers++ {
						s := setting{peers: peers, fault: fault{kind: kind, step: step, place: AfterStep, resumers: 3}}
						if problem, _ := s.try(t, h, want); problem != "" {
							t.Errorf("%+v: %s", s, problem)
						}
					}
				}
			}
		})
	}
}

// TestKillBeforeABreak loses a step after which the body leaves the loop, and so cannot repeat it. That needs a warning.
func TestKillBeforeABreak(t *testing.T) {
	h := Simplest("skipping", "end after Step")
	want := wantedResult(t, h)
	for step := uint64(2*Steps - 3); step <= 2*Steps-2; step++ {
		for place := range places {
			s := setting{peers: 3, fault: fault{kind: "kill and replacement", step: step, place: place}}
			if problem, e := s.try(t, h, want); problem != "" && e == nil {
				t.Errorf("%+v: %s", s, problem)
			}
		}
	}
}

// wantedResult returns that of the plain program, and checks the wrapped one without a launcher.
func wantedResult(t *testing.T, h Habits) Result {
	defer func() {
		if cause := recover(); cause != nil {
			t.Fatalf("without a launcher: panic: %v\n%s", cause, debug.Stack())
		}
	}()

	alone := Process{Habits: h, Ring: joinAlone(t)}.Run()
	if h["dropout"] != "none" { // Gorgonia seeds it from the clock
		return alone
	}

	want := Process{Habits: h, Ring: Plain(joinAlone(t))}.Run()
	if difference := want.Difference(h.Tolerance(), alone); difference != "" {
		t.Errorf("without a launcher: %s", difference)
	}
	return want
}

// A setting is how a program runs with peers.
type setting struct {
	peers int
	fault fault
	// sharesModel selects real time, since the peers of a host share their model in real memory.
	sharesModel bool
}

// tryEverywhere returns the exceptions that a program meets.
func tryEverywhere(t *testing.T, h Habits, seed uint64) map[exception]bool {
	t.Log(h)
	want := wantedResult(t, h)

	var settings []setting
	for peers := 1; peers <= 4; peers++ {
		settings = append(settings, setting{peers, faultOf(seed, peers), false})
	}
	if peers := 2 + int(seed%3); h["model"] == "wide" {
		settings = append(settings, setting{peers, faultOf(seed+1, peers), true})
	}

	met := map[exception]bool{}
	for _, s := range settings {
		problem, e := s.try(t, h, want)
		switch {
		case e != nil:
			met[*e] = true
		case problem != "":
			t.Fatalf("%+v: %s\nthese habits are enough: %v", s, problem, s.shrink(t, h))
		}
	}
	return met
}

// try returns the problem of a run or "", and the exception that explains it or nil.
func (s setting) try(t *testing.T, h Habits, want Result) (problem string, e *exception) {
	var o *outcome
	if s.sharesModel {
		o = runWithPeers(t, h, s.peers, s.fault)
	} else {
		peertest.Simulate(t, func(t *testing.T) { o = runWithPeers(t, h, s.peers, s.fault) })
	}

	problem = o.problem(want, h.Tolerance())
	if problem == "" {
		return "", nil
	}
	for _, entry := range o.logs.FilterMessageSnippet("bridge:").All() {
		problem += "\n" + entry.Message
	}
	return problem, o.exceptionFor(h)
}

// shrink drops each habit without which a program still fails.
func (s setting) shrink(t *testing.T, h Habits) Habits {
	simplest := Simplest()
	for _, habit := range slices.Sorted(maps.Keys(h)) {
		if h[habit] == simplest[habit] {
			continue
		}

		fewer := maps.Clone(h)
		fewer[habit] = simplest[habit]
		if problem, e := s.try(t, fewer, wantedResult(t, fewer)); problem != "" && e == nil {
			h = fewer
		}
	}
	return h
}

// problem returns "" if a run has given the wanted result.
func (o *outcome) problem(want Result, tolerance float64) string {
	if len(o.errors) > 0 {
		return fmt.Sprint(o.errors[0])
	}
	if diverged := o.logs.FilterMessageSnippet("diverged").All(); len(diverged) > 0 {
		return diverged[0].Message
	}
	return want.Difference(tolerance, o.results...)
}
