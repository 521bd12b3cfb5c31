package loop

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// unreachable is what the go command says where it cannot have modules.
var unreachable = regexp.MustCompile(`module lookup disabled|dial tcp|no such host|i/o timeout|connection refused|reading https?://`)

// The programs of docs/examples have a module of their own, with tests that train them on four peers.
// They run with a copy of its go.mod, which tells whether that one is out of date.
func TestExamples(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	if testing.Short() {
		t.Skip("builds ringrun and a framework")
	}
	const folder = "../../docs/examples"
	copied := filepath.Join(t.TempDir(), "go.mod")
	for from, to := range map[string]string{"go.mod": copied, "go.sum": filepath.Join(filepath.Dir(copied), "go.sum")} {
		b, err := os.ReadFile(filepath.Join(folder, from))
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(to, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	run := func(args ...string) ([]byte, error) {
		cmd := exec.Command("go", args...)
		cmd.Dir, cmd.Env = folder, append(os.Environ(), "CGO_ENABLED=0", "GOFLAGS=-mod=mod -modfile="+copied)
		return cmd.CombinedOutput()
	}
	if out, err := run("list", "-deps", "-test", "./..."); err != nil && unreachable.Match(out) {
		t.Skipf("their modules cannot be had:\n%s", out)
	}
	if out, err := run("test", "-count=1", "-vet=off", "-timeout=30m", ".", "-all"); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	was, err := os.ReadFile(filepath.Join(folder, "go.mod"))
	if err != nil {
		t.Fatal(err)
	}
	if is, err := os.ReadFile(copied); err != nil || !bytes.Equal(is, was) {
		t.Errorf("%s/go.mod is out of date: run go mod tidy there", folder)
	}
}
