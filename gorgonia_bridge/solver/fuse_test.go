package solver

import (
	"bytes"
	"os/exec"
	"regexp"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// fused are the instructions of arm64 that round a product and a sum only once.
var fused = regexp.MustCompile(`(?m)^.*\tFN?M(ADD|SUB)[SD]\t.*$`)

// Where the compiler may fuse, it does so nowhere in this package, or peers with
// other processors would come to other bits.
func TestNothingIsFused(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	if testing.Short() {
		t.Skip("compiles the package")
	}

	cmd := exec.Command("go", "build", "-gcflags=-S", ".")
	cmd.Env = append(cmd.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH=arm64")
	listing, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v: %.2000s", cmd, err, listing)
	}

	if !bytes.Contains(listing, []byte("\tFMULD\t")) {
		t.Fatal("there is no product in the listing")
	}
	for _, line := range fused.FindAll(listing, -1) {
		t.Errorf("%s", line)
	}
}
