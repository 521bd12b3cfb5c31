package remote

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/sources"
	"github.com/ringrun/ringrun/ring/ringtest"
)

func TestCopyIsRestoredAfterAnotherRun(t *testing.T) {
	h := newTwoHosts(t, "train.py")
	h.overlaps = true
	h.run("train.py=1 lib/loss.py=1 best.pt=old")
	first := h.Place
	defer first.Leave()

	// On a real host each archive has a path of its own.
	for i, archive := range first.copy.archives {
		h.check(os.Link(archive, archive+".first"))
		first.copy.archives[i] += ".first"
	}

	h.run("train.py=2 next.py=2 best.pt=older")
	h.write(h.Copy, "best.pt=result")
	if err := first.Restore(); err == nil {
		t.Error("no error while the second run uses the copy")
	}
	h.has(h.Copy, "best.pt=result next.py=2 train.py=2")

	h.Leave()
	h.check(first.Restore())
	h.has(h.Copy, "best.pt=result lib/loss.py=1 next.py=2 train.py=1")
}

func TestEditedProjectIsNotPackedLate(t *testing.T) {
	h := newTwoHosts(t, "train.py")
	h.write(h.root, "train.py=1")
	t.Chdir(h.root)
	prog, err := FindProgram("train.py", nil)
	h.check(err)
	in := &Installer{Prog: prog, Sources: new(sources.Run)}
	in.Sources.Add("first", sources.File{Name: "train.py", Hash: sources.Read("train.py").Hash})

	h.write(h.root, "train.py=2 notes=2")
	if _, err := in.pack(t.Context()); err == nil || !strings.Contains(err.Error(), "train.py has changed") {
		t.Errorf("got %v, want the name of the script", err)
	}
	h.write(h.root, "train.py=1")
	_, err = in.pack(t.Context())
	h.check(err)
}

func TestEditedGoSourceIsNotBuiltLate(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	goCache, _ := exec.Command("go", "env", "GOCACHE").Output()
	t.Setenv("GOCACHE", strings.TrimSpace(string(goCache)))
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	h := &twoHosts{t: t, root: t.TempDir()}
	write := func(name, text string) { h.check(os.WriteFile(filepath.Join(h.root, name), []byte(text), 0o600)) }
	write("go.mod", "module prog\n\ngo 1.21\n")
	write("main.go", "package main; func main() {}")

	prog, err := FindProgram(h.root, nil)
	h.check(err)
	guard, err := proc.StartGuard()
	h.check(err)
	defer guard.Close()
	build := func(in *Installer) entry {
		exe, err := in.BuildHere(t.Context())
		h.check(err)
		return entryAt(exe)
	}
	in := &Installer{Prog: prog, Guard: guard, Out: console.NewPrinter(os.Stdout, os.Stderr), ExpectsHosts: true}
	first := build(in)

	write("main.go", "package main; func main() { println() }")
	second := build(&Installer{Prog: prog, Guard: guard, Out: in.Out})
	if late := build(in); late != first || late == second {
		t.Errorf("a late host gets %v; the first run has %v, and the second %v", late, first, second)
	}
	if _, err := in.buildProgram(t.Context(), ThisPlatform, true); err == nil || !strings.Contains(err.Error(), "main.go has changed") {
		t.Errorf("for a host of another kind: got %v, want the name of the file", err)
	}
}
