package graphs

import (
	"fmt"
	"os/exec"
	"regexp"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// TestPlantedFaults builds package blas with one fault at a time. The seeds of the merge tier must find each.
func TestPlantedFaults(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)

	for name, tt := range map[string]struct{ file, right, wrong string }{
		"a gradient that is part of a broadcast is pruned": {
			"reach.go", "if !t.inner[of] ||", "if (!t.inner[of] && !t.inner[in.node]) ||",
		},
		"a unary function overwrites its operand": {
			"tape.go", `in.over >= 0 && typeName(in.op) == "elemBinOp"`, `in.over >= 0 && (typeName(in.op) == "elemBinOp" || typeName(in.op) == "elemUnaryOp")`,
		},
		"an operand is overwritten although it was reshaped": {
			"tape.go", " && !viewed[r]", "",
		},
		"ops get views": {
			"views.go", "!ok || !needsFlatCopy(d)", "!ok || d != nil",
		},
		"a single element cannot be transposed": {
			"engine.go", "case len(shape) == 0:", "case len(shape) < 0:",
		},
		"a sum of terms begins with the previous result": {
			"terms.go", "clear(sum)\n", "\n",
		},
		"a result that the program keeps is reused": {
			"fastop.go", "s.isOutput || s.held", "s.isOutput",
		},
		"a node of the program is taken for the equal term of a gradient": {
			"reach.go", "n.ID() < gradient.ID()", "gradient == nil",
		},
		"a result of the program is local to its chain": {
			"buffers.go", "b.isHidden && t.isUnreachable(in)", "b.isHidden && (t.isUnreachable(in) || len(b.occupants) > 1)",
		},
		"a result is local although an op after the chain reads it": {
			"buffers.go", "if b.chain != chain {", "if b.chain != chain && chain == nil {",
		},
		"a result gets memory that its op still reads": {
			"buffers.go", "p.now < b.from", "p.now <= b.from",
		},
		"a member overwrites what an op behind the chain reads": {
			"schedule.go", "&& c.readBehind[in.reads[in.fast.over]]", "&& c.readBehind[-1]",
		},
		"an op moves ahead of a chain and overwrites its operand": {
			"schedule.go", "&& c.reads[in.reads[in.fast.over]]", "&& c.reads[-1]",
		},
		"a chain writes two gradients in place": {
			"schedule.go", "c.hasHome && in.fast.home != nil", "c.hasHome && in.fast.home != nil && c.parts == 0",
		},
		"a piece gets the place of one that is still needed": {
			"link.go", "lastUse[h] < i &&", "lastWrite[h] < i &&",
		},
		"the sums of a task begin with those of the last pass": {
			"chain.go", "\t\t\tclear(w.views[i])\n", "",
		},
	} {
		t.Run(name, func(t *testing.T) {
			overlay := seeds.Plant(t, "../../../blas/"+tt.file, tt.right, tt.wrong)
			args := []string{"test", "-vet=off", "-overlay", overlay, "-failfast", "-run", "^TestGraphs$", ".", "-seeds", fmt.Sprint(mergeSeeds)}
			out, _ := exec.CommandContext(t.Context(), "go", args...).CombinedOutput()

			found := regexp.MustCompile(`--- FAIL: TestGraphs/(seed=\d+).*\n.*(Ring.VM is wrong.*)`).FindSubmatch(out)
			if found == nil {
				t.Fatalf("no seed finds the fault:\n%.3000s", out)
			}
			t.Logf("%s: %s", found[1], found[2])
		})
	}
}
