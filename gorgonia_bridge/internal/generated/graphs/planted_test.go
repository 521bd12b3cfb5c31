package graphs

import (
	"fmt"
	"os/exec"
	"regexp"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// plantedSeeds is a quarter of those of the full tier.
const plantedSeeds = 2500

// TestPlantedFaults builds the packages compiler, kernels and divide with one fault at a time. The first seeds must find each.
func TestPlantedFaults(t *testing.T) {
	for name, tt := range map[string]struct{ file, right, wrong string }{
		"a unary function overwrites its operand": {
			"internal/compiler/tape.go", `unexported.Kind(in.op) == "elemBinOp" && r.Take == nil`, `in.op != nil && r.Take == nil`,
		},
		"an operand is overwritten although it was reshaped": {
			"internal/compiler/tape.go", " && !viewed[r]", "",
		},
		"ops get views": {
			"internal/compiler/program.go", "p.registers[r] = engine.Flattened(p.registers[r])", "_ = r",
		},
		"a single element cannot be transposed": {
			"internal/kernels/permute.go", "case len(shape) == 0:", "case len(shape) < 0:",
		},
		"a sum of terms begins with the previous result": {
			"internal/compiler/terms.go", "clear(sum)\n", "\n",
		},
		"a result of the program is local to its chain": {
			"internal/compiler/buffers.go", "b.isHidden && !in.isTaken()", "b.isHidden && (!in.isTaken() || len(b.occupants) > 1)",
		},
		"a result is local although an op after the chain reads it": {
			"internal/compiler/buffers.go", "if b.chain != chain {", "if b.chain != chain && chain == nil {",
		},
		"a result gets memory that its op still reads": {
			"internal/compiler/buffers.go", "p.now < b.from", "p.now <= b.from",
		},
		"a member overwrites what an op behind the chain reads": {
			"internal/compiler/schedule.go", "&& c.readBehind[in.reads[in.fast.over]]", "&& c.readBehind[-1]",
		},
		"an op moves ahead of a chain and overwrites its operand": {
			"internal/compiler/schedule.go", "&& c.reads[in.reads[in.fast.over]]", "&& c.reads[-1]",
		},
		"a piece gets the place of one that is still needed": {
			"internal/compiler/link.go", "lastUse[h] < i &&", "lastWrite[h] < i &&",
		},
		"the sums of a task begin with those of the last pass": {
			"internal/compiler/chain.go", "\t\t\tclear(w.views[i])\n", "",
		},
		"an op reads a gradient that the sink has got": {
			"internal/compiler/tape.go", "isRead[in.write] || hasLentHome[in.chain]", "hasLentHome[in.chain]",
		},
		"a result that the caller takes is overwritten": {
			"internal/compiler/tape.go", " || in.isTaken()", "",
		},
		"a result that is computed again is missing for its early readers": {
			"internal/compiler/again.go", "in.removed = first == 0", "in.removed = true",
		},

		"a factor is sent before it is complete": {
			"internal/divide/gather.go", "g.buckets[g.started].missing == 0", "g.buckets[g.started].missing <= 1",
		},
		"a failed attempt leaves its product in the gradient": {
			"internal/divide/common.go", "\t\t\tclear(d.memory)\n", "\t\t\t_ = d.memory\n",
		},
		"an op with state is computed again": {
			"internal/divide/factors.go", " && n.state() == 0", "",
		},

		"Set is ignored": {
			"internal/divide/option.go", "cmp.Or(g.refusal, ", "cmp.Or(",
		},
		"a quotient is linear in its divisor": {
			"internal/divide/rules.go", "case divideOperator:\n\t\treturn elementwiseRule(0)(n)", "case divideOperator:\n\t\treturn elementwiseRule(0, 1)(n)",
		},
		"each peer adds all of a whole to its term": {
			"internal/divide/rules.go", "r.isAdditive = true", "r.isAdditive = false",
		},
		"a softmax is cut along its own axis": {
			"internal/divide/rules_layers.go", "r := allAxesBut(n, normalized)", "r := allAxesBut(n, -1)",
		},
		"the maxima of the peers are added": {
			"internal/divide/rules_axes.go", "reductionRule(n, maximized)", "reductionRule(n, summed)",
		},
		"a slice takes some rows of each peer": {
			"internal/divide/class.go", "if !a.isAligned {", "if a.period == 0 {",
		},
		"a plan outlives the bounds of a slice": {
			"internal/divide/division.go", "!= a.isAligned }", "!= a.isAligned && a.period == 0 }",
		},
		"each peer draws the random numbers of the first rows": {
			"internal/divide/pass.go", "= rows.lo*int(as),", "= 0,",
		},
		"batch norm has the statistics of one peer": {
			"internal/divide/norms.go", "&& !ns.pass.place.ownNorms }", "&& ns.pass.place.ownNorms }",
		},
		"a failed attempt moves the running statistics": {
			"internal/divide/norms.go", "own := cloneNorm(theirs)", "own := theirs",
		},
		"each peer sends a whole result": {
			"internal/divide/results.go", "r.as == whole && rank != r.place.first", "r.as == whole && rank < 0",
		},
		"the mean of CTCLoss is that of one peer": {
			"internal/divide/local.go", "scaled{n.op, n, b.place.fraction()}", "scaled{n.op, n, 1}",
		},
	} {
		t.Run(name, func(t *testing.T) {
			overlay := seeds.Plant(t, "../../../"+tt.file, tt.right, tt.wrong)
			ringtest.NeedTier(t, ringtest.Full) // the lower tiers only check that the fault fits the source

			args := []string{"test", "-vet=off", "-overlay", overlay, "-failfast", "-run", "^TestGraphs$", ".", "-seeds", fmt.Sprint(plantedSeeds)}
			out, _ := exec.CommandContext(t.Context(), "go", args...).CombinedOutput()

			found := regexp.MustCompile(`--- FAIL: TestGraphs/(seed=\d+).*\n.*(our machine is wrong.*)`).FindSubmatch(out)
			if found == nil {
				t.Fatalf("no seed finds the fault:\n%.3000s", out)
			}
			t.Logf("%s: %s", found[1], found[2])
		})
	}
}
