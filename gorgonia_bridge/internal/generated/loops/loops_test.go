package loops

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/blocking"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

func TestMain(m *testing.M) {
	G.Use(blas.Implementation{}) // as the first Ring would, while other tests are running
	debug.SetGCPercent(400)

	// The models are small, so they have chains only with small blocks.
	blocking.Use(blocking.Sizes{Smallest: 100, Block: 100, LargestPart: 1 << 10, Task: 300})

	// Each run says how it divides its batches. A crash still reaches the real descriptor.
	if quiet, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0); err == nil {
		os.Stderr = quiet
	}
	os.Exit(m.Run())
}

const (
	quickSeeds = 8
	mergeSeeds = 200
)

var (
	maxFailures = flag.Int("failures", 5, "after how many failures the search ends; each takes a while to shrink")
	firstSeed   = flag.Uint64("from", 1, "the first seed")
	onlyPeers   = flag.Int("peers", 0, "the only number of peers to try")
)

func TestGeneratedLoops(t *testing.T) {
	count := quickSeeds
	switch {
	case ringtest.InTier(ringtest.Full):
		count = 3000
	case ringtest.InTier(ringtest.Merge):
		count = mergeSeeds
	}

	var failures atomic.Int32
	counts := &tally{counts: map[string]int{}}
	play := func(t *testing.T, seed uint64) {
		seeds.Note(t, seed)
		defer func() {
			if t.Failed() {
				failures.Add(1)
			}
		}()
		tryEverywhere(t, seed, counts)
	}

	// A Ring may collect garbage, which takes much longer if thousands of parallel subtests are waiting.
	var players sync.WaitGroup
	queue := make(chan uint64)
	for range runtime.GOMAXPROCS(0) {
		players.Go(func() {
			for seed := range queue {
				t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) { play(t, seed) })
			}
		})
	}
	for _, seed := range seeds.All(count) {
		if int(failures.Load()) < *maxFailures && seed >= *firstSeed {
			queue <- seed
		}
	}
	close(queue)
	players.Wait()
	t.Log("\n", counts)
}

// tryEverywhere runs the program of a seed without a launcher, and with each number of peers.
func tryEverywhere(t *testing.T, seed uint64, counts *tally) {
	h := HabitsOf(seed)
	t.Log(h)
	o, problem := newOracle(t, h)
	if problem != "" {
		fails := func(h Habits) bool {
			_, problem := newOracle(t, h)
			return problem != ""
		}
		t.Fatalf("%s\nthese habits are enough: %v", problem, shrink(h, fails))
	}

	counts.add("programs")
	for peers := 1; peers <= maxPeers; peers++ {
		if *onlyPeers != 0 && *onlyPeers != peers {
			continue
		}
		s := settingOf(seed, peers, h, o.moments)
		r := runWithPeers(t, h, s)
		v := r.judge(o)
		counts.addTrial(r, v)
		if v.problem == "" {
			continue
		}

		t.Errorf("%+v: %s", s, v.problem)
		if !seeds.Told() {
			t.Log("these habits are enough:", shrink(h, func(h Habits) bool { return s.problemOf(t, h) != "" }))
		}
		return
	}
}

// problemOf returns "" if a program keeps the promise in this setting.
func (s setting) problemOf(t *testing.T, h Habits) string {
	o, problem := newOracle(t, h)
	if problem != "" {
		return problem
	}
	return runWithPeers(t, h, s).judge(o).problem
}

// shrink drops each habit without which a program still fails.
func shrink(h Habits, fails func(Habits) bool) Habits {
	for _, habit := range slices.Sorted(maps.Keys(h)) {
		if fewer := h.Without(habit); !maps.Equal(fewer, h) && fails(fewer) {
			h = fewer
		}
	}
	return h
}

// A tally counts what the trials have met.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func (c *tally) add(what string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[what]++
}

func (c *tally) addTrial(r *trial, v verdict) {
	c.add("runs")
	if r.isReal {
		c.add("runs in real time")
	}
	if r.isLeftOut {
		c.add("runs that were not resumed, since no checkpoint can show what they forget")
	}
	if len(r.struck) > 1 {
		c.add("runs with several faults")
	}
	for _, kind := range r.struck {
		c.add("faults: " + string(kind))
	}
	for _, p := range r.all {
		if p.isNewcomer && p.hasState && p.err == nil {
			c.add("newcomers that have finished")
		}
	}

	slices.Sort(v.refusals)
	for _, reason := range slices.Compact(v.refusals) {
		c.add("runs with a refusal: " + reason)
	}
}

func (c *tally) String() string {
	var lines []string
	for _, what := range slices.Sorted(maps.Keys(c.counts)) {
		lines = append(lines, fmt.Sprintf("%6d %s", c.counts[what], what))
	}
	return strings.Join(lines, "\n")
}
