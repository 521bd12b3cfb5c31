package sources

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func at(second int64) time.Time { return time.Unix(second, 0) }

// write returns the Load of a file, as if that had been written in the given second.
func write(t *testing.T, dir, name, text string, second int64) Load {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	load := Read(path)
	load.Written = at(second)
	return load
}

// expect checks the error of Host.Check; "" stands for none.
func expect(t *testing.T, h *Host, want string) {
	t.Helper()
	err := h.Check()
	if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
		t.Errorf("Check() = %v, want %q", err, want)
	}
}

func TestOnlyLoadedBytesCount(t *testing.T) {
	dir := t.TempDir()
	h := NewHost(dir, at(10), nil)
	h.Add(write(t, dir, "loss.py", "first", 1), at(10))
	write(t, dir, "next.py", "", 20)
	expect(t, h, "")

	edited := write(t, dir, "loss.py", "other", 31)
	expect(t, h, "loss.py has changed")
	if _, isSame := h.Add(edited, at(30)); isSame {
		t.Error("an edit during a worker's start is accepted")
	}

	os.Remove(edited.Path)
	expect(t, h, "loss.py was removed")
	write(t, dir, "loss.py", "first", 40)
	expect(t, h, "")
}

func TestWorkersMayGenerateCode(t *testing.T) {
	dir := t.TempDir()
	h := NewHost(dir, at(10), nil)
	h.Add(write(t, dir, "generated.py", "worker 0", 11), at(10))

	again := write(t, dir, "generated.py", "worker 1", 21)
	expect(t, h, "")
	if news, isSame := h.Add(again, at(20)); !isSame || news != nil {
		t.Errorf("generated again: got %v, %v", news, isSame)
	}
	if _, isSame := h.Add(write(t, dir, "generated.py", "the user", 25), at(30)); isSame {
		t.Error("a version that no worker has generated is accepted")
	}
}

func TestSettingsCountUntilAWorkerWritesThem(t *testing.T) {
	dir := t.TempDir()
	h := NewHost(dir, at(10), nil)
	h.AddSettings(write(t, dir, "run.yaml", "first", 1))
	h.AddSettings(write(t, dir, "generated.yaml", "first", 11))
	elsewhere := t.TempDir()
	h.AddSettings(write(t, elsewhere, "library.yaml", "first", 1))

	write(t, dir, "generated.yaml", "other", 20)
	write(t, elsewhere, "library.yaml", "other", 20)
	expect(t, h, "")

	edited := write(t, dir, "run.yaml", "other", 20)
	expect(t, h, "run.yaml has changed")
	if h.AddSettings(edited) {
		t.Error("an edit during a worker's start is accepted")
	}

	h.Release(edited.Path)
	expect(t, h, "")
	if !h.AddSettings(edited) {
		t.Error("a file that a worker writes is refused")
	}
}

func TestLaterAgentsLearnTheVersions(t *testing.T) {
	var run Run
	dirs := map[string]string{"a": t.TempDir(), "b": t.TempDir(), "new": t.TempDir()}
	for _, host := range []string{"a", "b"} {
		h := NewHost(dirs[host], at(10), nil)
		for _, name := range []string{"paths.py", "prog"} {
			load := write(t, dirs[host], name, host, 1)
			load.IsExecutable = name == "prog"
			news, _ := h.Add(load, at(10))
			run.Add(host, *news)
		}
	}

	rebooted := NewHost(dirs["b"], at(20), run.For("b"))
	expect(t, rebooted, "")
	write(t, dirs["b"], "prog", "rebuilt", 15)
	expect(t, rebooted, "prog has changed")

	added := NewHost(dirs["new"], at(20), run.For("new"))
	write(t, dirs["new"], "prog", "its own build", 1)
	expect(t, added, "")
	write(t, dirs["new"], "paths.py", "edited", 15)
	expect(t, added, "paths.py has changed")
}
