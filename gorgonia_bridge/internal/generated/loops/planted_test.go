package loops

import (
	"fmt"
	"os/exec"
	"regexp"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// TestPlantedFaults builds the bridge with one fault at a time. The seeds of the merge tier must find each.
func TestPlantedFaults(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)

	const batches, blas = "../../batches/", "../../../blas/"
	for name, tt := range map[string]struct{ file, right, wrong string }{
		"what a probe writes stays": {
			batches + "probe.go", "	if err := c.undoProbes(first, changes); err != nil {", "	if r.state.watchlist.takeStarts(); changes == nil {",
		},
		"a gradient moves": {
			batches + "step.go", "	s.beginWrites()\n", `	for _, p := range s.turns[0].params {
				if clone, err := gorgonia.CloneValue(p.Gradient()); err == nil && graph.Accumulates(p.Node) {
					gorgonia.WithGrad(clone)(p.Node)
				}
			}
			s.beginWrites()
			`,
		},
		"a prediction is overwritten": {
			blas + "fastop.go", "s.isOutput || s.held", "s.held",
		},
		"the gradient of a bias is pruned": {
			blas + "reach.go", "if !t.inner[of] || t.isBound(of) {", "if (!t.inner[of] || t.isBound(of)) && !t.inner[in.node] {",
		},
		"an evaluation lacks the running statistics": {
			"../../../norms.go", "copy(a.kept, b.kept)", "",
		},
		"each batch has its own statistics": {
			batches + "norms.go", "&& !r.UnsyncedNorms", "&& r.UnsyncedNorms",
		},
		"each batch of a peer writes": {
			batches + "step_writes.go", "if s.writes.runs > 0 {", "if s.writes.runs < 0 {",
		},
		"a lost step writes twice": {
			batches + "step.go", "	s.undoWrites()\n", "",
		},
		"a peer misses the break that ends the training": {
			batches + "missed.go", "if !c.hasMissedEnd ||", "if c != nil ||",
		},
		"a checkpoint lacks the writes after Step": {
			"../../../../elastic/calls.go", "if d.position == nil {", "if gen != nil {",
		},
	} {
		t.Run(name, func(t *testing.T) { mustFind(t, "TestGeneratedLoops", seeds.Plant(t, tt.file, tt.right, tt.wrong)) })
	}

	// This one needs a skipped step just after the first write, which is too rare among the seeds.
	t.Run("an idle peer misses the writes", func(t *testing.T) {
		mustFind(t, "TestCommonHabits", seeds.Plant(t, batches+"missed.go", "if !c.hasMissedStep ||", "if c != nil ||"))
	})
}

// mustFind runs a test with the fault that an overlay plants.
func mustFind(t *testing.T, test, overlay string) {
	args := []string{"test", "-vet=off", "-overlay", overlay, "-run", "^" + test + "$", ".", "-seeds", fmt.Sprint(mergeSeeds)}
	out, _ := exec.CommandContext(t.Context(), "go", args...).CombinedOutput()

	found := regexp.MustCompile(`--- FAIL: ` + test + `/(\S+).*\n.*\n(.{0,200})`).FindSubmatch(out)
	if found == nil {
		t.Fatalf("%s does not find the fault:\n%.3000s", test, out[max(len(out)-3000, 0):])
	}
	t.Logf("%s: %s", found[1], found[2])
}
