package solver

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// fused are the instructions of arm64 that round a product and a sum only once.
var fused = regexp.MustCompile(`(?m)^.*\tFN?M(ADD|SUB)[SD]\t.*$`)

// Where the compiler may fuse, it does so nowhere in this package, or peers with
// other processors would come to other bits.
//
// go build would first compile all of Gorgonia for arm64, which takes minutes. The compiler needs only the
// declarations of the imported packages, so it gets those that were compiled for this machine.
func TestNothingIsFused(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	if testing.Short() {
		t.Skip("compiles the package")
	}
	arm64 := []string{"CGO_ENABLED=0", "GOOS=linux", "GOARCH=arm64"}
	run := func(env []string, args ...string) string {
		t.Helper()
		cmd := exec.Command("go", args...)
		cmd.Env, cmd.Stderr = append(os.Environ(), env...), os.Stderr
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%v: %v: %.2000s", cmd, err, out)
		}
		return strings.TrimSpace(string(out))
	}
	sample := exportData(t, run(arm64, "list", "-export", "-f", "{{.Export}}", "unicode/utf8"))
	target, _, _ := bytes.Cut(sample, []byte("\n"))

	dir, config := t.TempDir(), ""
	write := func(name string, b []byte) string {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, name), b, 0o600); err != nil {
			t.Fatal(err)
		}
		return filepath.Join(dir, name)
	}
	imports := strings.Fields(run(arm64, "list", "-f", `{{join .Imports " "}}`))
	list := append([]string{"list", "-export", "-f", "{{if .Export}}{{.ImportPath}}={{.Export}}{{end}}"}, imports...)
	for i, line := range strings.Split(run(nil, list...), "\n") {
		path, archive, _ := strings.Cut(line, "=")
		_, data, _ := bytes.Cut(exportData(t, archive), []byte("\n"))
		relabeled := fmt.Appendf(nil, "!<arch>\n%-48s%-10d`\n%s\n%s", "__.PKGDEF", len(target)+1+len(data), target, data)
		config += fmt.Sprintf("packagefile %s=%s\n", path, write(fmt.Sprint(i, ".a"), relabeled))
	}

	files := strings.Fields(run(arm64, "list", "-f", `{{join .GoFiles " "}}`))
	compile := []string{"tool", "compile", "-S", "-p", "solver", "-importcfg", write("importcfg", []byte(config)), "-o", filepath.Join(dir, "solver.o")}
	listing := run(arm64, append(compile, files...)...)
	if !strings.Contains(listing, "\tFMULD\t") {
		t.Fatal("there is no product in the listing")
	}
	for _, line := range fused.FindAllString(listing, -1) {
		t.Error(line)
	}
}

// exportData returns the first member of the archive of a compiled package. Its first line names the
// system and the processor.
func exportData(t *testing.T, archive string) []byte {
	t.Helper()
	b, err := os.ReadFile(archive)
	if err != nil {
		t.Fatal(err)
	}
	header, b := b[8:68], b[68:]
	size, err := strconv.Atoi(strings.TrimSpace(string(header[48:58])))
	if err != nil {
		t.Fatalf("%s: %v", archive, err)
	}
	return b[:size]
}
