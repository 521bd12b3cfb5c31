package planted

import (
	"cmp"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

const root = "../../.."

// A removal takes one check out of a file, which has the text right exactly once and gets wrong in its place.
// The function test must then fail. Its name begins with its directory, if that is not the file's.
type removal struct{ name, test, right, wrong string }

// A fault is a removal with the paths of its file and of its test's directory, from the module's root.
type fault struct {
	removal
	file, dir string
}

// removalsIn returns the faults of one file. Their names begin with area, so that -run can select them together.
func removalsIn(area, file string, removals []removal) []fault {
	var faults []fault
	for _, r := range removals {
		dir, test := path.Split(r.test)
		r.name = area + ": " + r.name
		r.test = test
		faults = append(faults, fault{removal: r, file: file, dir: cmp.Or(dir, path.Dir(file))})
	}
	return faults
}

func allFaults() []fault {
	links := slices.Concat(recordFaults, laneFaults, handshakeFaults, shmFaults, rtcFaults)
	members := slices.Concat(trustFaults, helloFaults, nodeFaults, rightsFaults, hostFaults)
	return slices.Concat(links, members)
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
