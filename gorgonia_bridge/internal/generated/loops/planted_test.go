package loops

import (
	"fmt"
	"os/exec"
	"regexp"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// TestPlantedFaults builds the bridge with one wrong rule at a time. The seeds of the merge tier must find each.
func TestPlantedFaults(t *testing.T) {
	const batches, elastic = "../../batches/", "../../../../elastic/"
	for name, tt := range map[string]struct{ file, right, wrong string }{
		"a pass gives the mean of the peers' terms": {
			batches + "sums.go", "Total: 1,", "Total: 2,",
		},
		"a repeated pass does not sum its gradients": {
			batches + "pass.go", "sums = append(sums, vectorOf(home))", "_ = home",
		},
		"a repeated pass draws other dropout": {
			batches + "pass.go", "		if turn.IsRepeated {\n", "		if turn.IsRepeated {\n			p.seed++\n",
		},
		"a peer that is behind gets no turn": {
			elastic + "lockstep_turns.go", "if earliest.Exchange == 0 && !slices.ContainsFunc(members, isFurther) {", "if earliest.Exchange == 0 || slices.ContainsFunc(members, isFurther) {",
		},
		"the state lacks the gradients that have accumulated": {
			batches + "saved_variables.go", "saved.gradient.copyTo(memoryOf(gradient))", "clear(memoryOf(gradient))",
		},
		"the state at the end of a call is no copy": {
			batches + "saved_variables.go", "if makesCopies {", "if makesCopies && false {",
		},
		"the state lacks the graphs without gradients": {
			batches + "graphs.go", "case vs.resemblesWeight(v) || vs.weightTraits[v.Key]:", "case false:",
		},
		"an epoch begins with the kept values of its middle": {
			batches + "epochs.go", "r.state.kept.restore(saved.keptAtEpoch)", "r.state.kept.restore(nil)",
		},
		"no step is replayed": {
			batches + "replay.go", "			batches = append(batches, at.Batch)\n", "",
		},
		"the peers do not compare their inputs": {
			batches + "compare.go", "		f(in.key, hash+p.part.Digest(in.node))\n", "		_ = hash\n",
		},
		"a resumed run does not check its inputs": {
			batches + "forgotten.go", `if objection != "" {`, `if objection != "" && false {`,
		},
		"no peer writes in place of a dead one": {
			batches + "results.go", "if turn.Rank == 0 && !turn.IsOutdated && !hasWritten {", "if turn.Rank == 0 && !turn.IsRepeated && !hasWritten {",
		},
	} {
		t.Run(name, func(t *testing.T) {
			overlay := seeds.Plant(t, tt.file, tt.right, tt.wrong)
			ringtest.NeedTier(t, ringtest.Full) // the lower tiers only check that the fault fits the source

			mustFind(t, overlay)
		})
	}
}

// mustFind runs the seeds with the fault that an overlay plants.
func mustFind(t *testing.T, overlay string) {
	args := []string{"test", "-vet=off", "-overlay", overlay, "-run", "^TestGeneratedLoops$", ".", "-seeds", fmt.Sprint(mergeSeeds), "-failures", "1"}
	out, _ := exec.CommandContext(t.Context(), "go", args...).CombinedOutput()

	found := regexp.MustCompile(`--- FAIL: TestGeneratedLoops/(\S+).*\n.*\n(.*)`).FindSubmatch(out)
	if found == nil {
		t.Fatalf("the seeds do not find the fault:\n%.3000s", out[max(len(out)-3000, 0):])
	}
	t.Logf("%s: %.600s", found[1], found[2])
}
