package planted

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

const root = "../../.."

// A fault removes one check from the source.
type fault struct {
	name string

	// file has the text right exactly once, and gets wrong in its place. The path begins at the module's root.
	file, right, wrong string

	// test is a function of the package in the directory dir, which begins at the module's root. It must fail.
	dir, test string
}

func allFaults() []fault {
	return slices.Concat(linkFaults, memberFaults)
}

// TestFaultsFitTheSource keeps the lists current between two runs of the full tier.
func TestFaultsFitTheSource(t *testing.T) {
	for _, f := range allFaults() {
		t.Run(f.name, func(t *testing.T) {
			seeds.Plant(t, filepath.Join(root, f.file), f.right, f.wrong)

			files, _ := filepath.Glob(filepath.Join(root, f.dir, "*_test.go"))
			hasTest := func(file string) bool {
				source, _ := os.ReadFile(file)
				return strings.Contains(string(source), "\nfunc "+f.test+"(")
			}
			if !slices.ContainsFunc(files, hasTest) {
				t.Errorf("%s has no test %s", f.dir, f.test)
			}
		})
	}
}

// TestPlantedFaults removes one check at a time, and runs its test as the merge tier does.
func TestPlantedFaults(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)

	for _, f := range allFaults() {
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			overlay := seeds.Plant(t, filepath.Join(root, f.file), f.right, f.wrong)

			args := []string{"test", "-vet=off", "-count=1", "-failfast", "-timeout=5m", "-overlay", overlay, "-run", "^" + f.test + "$"}
			cmd := exec.CommandContext(t.Context(), "go", append(args, root+"/"+f.dir)...)
			cmd.Env = append(os.Environ(), "TEST_TIER=merge")
			out, _ := cmd.CombinedOutput()

			// A fault that does not compile fails too, but proves nothing.
			if !strings.Contains(string(out), "--- FAIL: "+f.test+" ") {
				t.Errorf("%s does not find the fault:\n%.3000s", f.test, out)
			}
		})
	}
}
