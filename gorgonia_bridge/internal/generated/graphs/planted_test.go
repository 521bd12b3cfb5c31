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
			"tape.go", "if !t.inner[of] {", "if !t.inner[of] && !t.inner[in.node] {",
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
