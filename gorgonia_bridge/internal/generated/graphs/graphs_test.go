package graphs

import (
	"io"
	"log"
	"os"
	"runtime/debug"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// mergeSeeds is the number of seeds in the merge tier.
const mergeSeeds = 600

// TestGraphs checks that our machines compute what Gorgonia does, or else what is right, alone and divided. The seeds run one at a
// time, because gorgonia.Use is global.
func TestGraphs(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(1000)) // the heap is small, and nearly all of it is garbage
	defer log.SetOutput(os.Stderr)
	log.SetOutput(io.Discard) // Gorgonia logs the gradient of GroupNorm

	usual := 60
	switch {
	case ringtest.InTier(ringtest.Full):
		usual = 10_000
	case ringtest.InTier(ringtest.Merge):
		usual = mergeSeeds
	}

	c := newCoverage()
	seeds.Each(t, usual, func(t *testing.T, seed uint64) {
		g := generate(seed)
		if seeds.Told() {
			t.Logf("the graph:\n%v", g)
		}

		v := judge(g)
		c.count(g, v)
		switch {
		case v.fault != "":
			report(t, "our machine is wrong", g, func(g *graph) string { return judge(g).fault })
		case v.plainFault != "":
			report(t, "Gorgonia is wrong, and no trap applies", g, func(g *graph) string { return judge(g).plainFault })
		case v.discard != nil && seeds.Told():
			t.Logf("both machines fail: %v", v.discard)
		}
	})
	c.check(t)
}

// report fails the test with a graph, and with the smallest part of it that has a problem too.
func report(t *testing.T, title string, g *graph, problemOf func(*graph) string) {
	t.Helper()
	t.Errorf("%s: %s\n%v", title, problemOf(g), g)

	small := shrink(g, func(g *graph) bool { return problemOf(g) != "" })
	t.Logf("in a smaller graph: %s\n%v", problemOf(small), small)
}

// A coverage counts what the seeds have tested.
type coverage struct {
	graphs, discarded int

	// traps counts graphs, by the rows of the traps.
	traps map[string]int

	// These count calls in graphs that were not discarded, by the names of the table's entries. Those with a gradient
	// could have been differentiated.
	computed, withGradient, differentiated map[string]int

	// trained counts the graphs that have run on several peers. The others count those in which some pass had rows, waited,
	// gathered, and sent factors.
	trained, divided, waiting, gathering, factored int
	// dividedOps counts the divided steps of first passes, by the types of their ops.
	dividedOps map[string]int
}

func newCoverage() *coverage {
	return &coverage{
		traps: map[string]int{}, computed: map[string]int{}, withGradient: map[string]int{}, differentiated: map[string]int{},
		dividedOps: map[string]int{},
	}
}

func (c *coverage) count(g *graph, v verdict) {
	c.graphs++
	if v.discard != nil {
		c.discarded++
		return
	}

	for row := range v.traps {
		c.traps[row]++
	}
	for _, r := range where(g.values, isResult) {
		c.computed[r.op]++
		if !r.isFlat && !r.hasWrongGradient {
			c.withGradient[r.op]++
		}
		if !r.isFlat && g.isDifferentiated(r) {
			c.differentiated[r.op]++
		}
	}

	if v.plans == nil {
		return
	}
	anyPlan := func(holds func(*divide.Plan) bool) int { return int(oneIf(slices.ContainsFunc(v.plans, holds))) }
	c.trained++
	c.factored += int(oneIf(v.hasFactors))
	c.divided += anyPlan(func(p *divide.Plan) bool { return p.Rows > 0 })
	c.waiting += anyPlan(func(p *divide.Plan) bool { return p.Waits })
	c.gathering += anyPlan(func(p *divide.Plan) bool { return p.Gathers })
	for kind := range v.plans[0].DividedOps() {
		c.dividedOps[kind]++
	}
}

// check fails the test if too much has gone untested. It needs enough seeds to tell that from chance.
func (c *coverage) check(t *testing.T) {
	t.Logf("%d graphs, of which %d were discarded", c.graphs, c.discarded)
	t.Logf("%d ran on several peers, %d were divided, %d of those waited, %d gathered, and %d sent factors", c.trained, c.divided, c.waiting, c.gathering, c.factored)
	for _, trap := range traps {
		t.Logf("%5d with the trap %s", c.traps[trap.row], trap.row)
	}
	if c.graphs < mergeSeeds {
		return
	}

	if c.discarded > c.graphs/100 {
		t.Errorf("both machines have failed on %d of %d graphs, want at most 1 %%", c.discarded, c.graphs)
	}

	if c.divided < c.graphs/2 {
		t.Errorf("%d of %d graphs were divided, want at least half", c.divided, c.graphs)
	}

	if c.factored < c.graphs/10 {
		t.Errorf("%d of %d graphs have sent factors, want at least a tenth", c.factored, c.graphs)
	}

	// The rarest ops are differentiated and divided in one of some hundred graphs.
	least, leastRare := c.graphs/500, c.graphs/1000
	for _, o := range ops {
		if c.computed[o.name] < least {
			t.Errorf("%s was computed %d times, want at least %d", o.name, c.computed[o.name], least)
		}
		if c.withGradient[o.name] > 0 && c.differentiated[o.name] < leastRare {
			t.Errorf("%s was differentiated %d times, want at least %d", o.name, c.differentiated[o.name], leastRare)
		}
	}
	for _, kind := range divide.RuledOps() {
		if isAlwaysWhole := kind == "constantScalar" || kind == "sizeOp"; !isAlwaysWhole && c.dividedOps[kind] < leastRare {
			t.Errorf("%s was divided %d times, want at least %d", kind, c.dividedOps[kind], leastRare)
		}
	}
}
