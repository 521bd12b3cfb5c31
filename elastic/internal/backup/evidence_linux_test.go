package backup

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"
)

// owns checks which of the files that have changed are the run's.
func (h *host) owns(since time.Time, want ...string) {
	h.Helper()
	var got []string
	for _, c := range h.Record.evidence.Open().Changes(since, time.Now().Add(time.Hour)) {
		if c.IsOwn {
			got = append(got, NameOf(c.Path, h.dir))
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		h.Errorf("the run's files are %q, want %q", got, want)
	}
}

func TestUnknownFileGetsNoBackup(t *testing.T) {
	p := newPair(t, false)
	p.saveBy(func() { p.writeUnreported("secret", "letter.txt") })
	if p.Search() {
		t.Error("the save has a file")
	}
	p.expect()

	p.Record.evidence.Patterns = []string{p.path("ex*")}
	p.saveBy(func() { p.writeUnreported("1", "letter.txt", "exports/model") })
	p.expect("exports/model=1")
}

func TestRenamedFileKeepsABackup(t *testing.T) {
	p := newPair(t, false)
	p.save("1", "last")
	p.expect("last=1")

	p.saveBy(func() {
		p.check(os.Rename(p.path("last"), p.path("previous")))
		p.Record.AddFile(p.path("previous"))
	})
	p.expect("previous=1")
}

func TestNamesCountOnlyWithoutReports(t *testing.T) {
	h := newHost(t, false)
	h.writeUnreported("model.gob", "program")
	h.Record.evidence.Program = []string{h.path("program")}
	h.Record.evidence.OldArguments = []string{h.path("argument")}
	names := []string{"argument", "model.gob"}

	since := h.tick()
	h.writeUnreported("1", names...)
	h.owns(since, "argument")

	h.Record.addTime(entryWatching, time.Now())
	h.tick()
	h.writeUnreported("2", names...)
	h.owns(since)

	h.Record.addTime(entryEnding, time.Now())
	h.tick()
	h.writeUnreported("3", names...)
	h.owns(since, "argument")
}

// watch starts a Watch that ends with the test.
func watch(tb testing.TB, r *Record) *Watch {
	w := NewWatch()
	if w == nil {
		tb.Skip("needs fanotify")
	}
	tb.Cleanup(func() { w.events.Close() })
	w.Start(r)
	w.Flush()
	return w
}

func TestWatchReportsOnlyItsProcess(t *testing.T) {
	h := newHost(t, false)
	h.check(os.Symlink(t.TempDir(), h.path("link")))
	since := h.tick()
	w := watch(t, h.Record)

	h.writeUnreported("1", "model", "link/model", "new/deep/model", ".draft", ".folder/model")
	h.check(os.Rename(h.path(".draft"), h.path("renamed")))
	h.check(os.Rename(h.path(".folder"), h.path("moved")))
	w.Flush()

	other := exec.Command("sh", "-c", "mkdir other && echo | tee letter new/letter other/letter")
	other.Dir = h.dir
	h.check(other.Run())
	_, err := os.ReadFile(h.path("letter"))
	h.check(err)
	w.Flush()

	h.owns(since, "link/model", "model", "moved/model", "new/deep/model", "renamed")
}

// saveFollowed makes a save that a Watch follows. w may be nil.
func (h *host) saveFollowed(w *Watch, write func()) {
	h.saveBy(func() {
		finish := w.FollowSave(h.Record)
		write()
		finish()
	})
}

// passFileClock waits until fileClock is beyond the times of all files so far.
func passFileClock() {
	for now := time.Now(); !fileClock().After(now); {
		time.Sleep(time.Millisecond)
	}
}

func (h *host) shell(line string) {
	child := exec.Command("sh", "-c", line)
	child.Dir = h.dir
	h.check(child.Run())
}

// mayHaveSaved checks which files are listed as perhaps written by a save.
func (h *host) mayHaveSaved(since time.Time, want ...string) {
	h.Helper()
	var got []string
	for _, c := range h.Record.evidence.Open().Changes(since, time.Now().Add(time.Hour)) {
		if c.MayBeSaved {
			got = append(got, NameOf(c.Path, h.dir))
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		h.Errorf("the files that a save may have written are %q, want %q", got, want)
	}
}

// Nothing tells the child of a save from another program.
func TestChildOfASave(t *testing.T) {
	p := newPair(t, false)
	since := p.tick()
	w := watch(t, p.Record)
	passFileClock()

	p.saveFollowed(w, func() {
		p.writeUnreported("1", "model.pt")
		p.shell("printf 1 | tee model.pt.gz model.onnx letter")
	})
	passFileClock()
	p.shell("echo >model.txt")

	p.expect("model.onnx=1", "model.pt.gz=1", "model.pt=1")
	p.owns(since, "model.onnx", "model.pt", "model.pt.gz")
	p.mayHaveSaved(since, "letter")
}

func TestSaveWithoutChildrenHasNoPeriod(t *testing.T) {
	h := newHost(t, false)
	h.saveFollowed(watch(t, h.Record), func() { h.writeUnreported("1", "model") })
	if periods := h.Record.read().unreported; len(periods) > 0 {
		t.Errorf("files of any program would count in %v", periods)
	}
}

func TestSaveWithoutReports(t *testing.T) {
	p := newPair(t, false)
	since := p.tick()
	p.saveFollowed(nil, func() {
		p.Record.AddFile(p.path("model.pt"))
		p.writeUnreported("1", "model.pt.gz", "patients.csv", "other/model.pt.gz")
	})
	p.expect("model.pt.gz=1")
	p.mayHaveSaved(since, "other/model.pt.gz", "patients.csv")
}

func TestDataSetHidesNoResult(t *testing.T) {
	h := newHost(t, false)
	h.check(os.MkdirAll(h.path("out/a/b"), 0o700))
	for i := range mostFolders {
		h.writeUnreported("", fmt.Sprintf("data/%d/sample", i))
	}
	since := h.tick()
	w := watch(t, h.Record)
	h.writeUnreported("1", "out/a/b/model")
	w.Flush()
	h.owns(since, "out/a/b/model")

	for path := range Files([]string{h.dir}, time.Now().Add(time.Hour)) {
		if path != h.path("out/a/b/model") {
			t.Errorf("the search comes to %s first", path)
		}
		break
	}
}

// TestSaveInFoldersThatAreLeftOut saves in each folder, since the order of a listing decides which are watched.
func TestSaveInFoldersThatAreLeftOut(t *testing.T) {
	p := newPair(t, false)
	var models []string
	for i := range mostFolders + 100 {
		folder := fmt.Sprintf("runs/%03d", i)
		p.check(os.MkdirAll(p.path(folder), 0o700))
		models = append(models, folder+"/model")
	}
	since := p.tick()
	p.saveFollowed(watch(t, p.Record), func() { p.writeUnreported("1", models...) })

	own, listed := 0, 0
	for _, c := range p.Record.Changes(since, time.Now().Add(time.Hour)) {
		if c.IsOwn {
			own++
		} else if c.MayBeSaved {
			listed++
		}
	}
	if own == 0 || listed == 0 || own+listed != len(models) {
		t.Errorf("of %d files, %d are the run's, and %d are listed", len(models), own, listed)
	}
}

func TestFolderAmongManyFilesIsWatched(t *testing.T) {
	p := newPair(t, false)
	var models []string
	for i := range 2 * mostEntries {
		p.writeUnreported("", fmt.Sprint("sample", i))
		if i%500 == 0 {
			p.check(os.Mkdir(p.path(fmt.Sprint("out", i/500)), 0o700))
			models = append(models, fmt.Sprint("out", i/500, "/model"))
		}
	}
	since := p.tick()
	p.saveFollowed(watch(t, p.Record), func() { p.writeUnreported("1", models...) })
	p.owns(since, models...)
}

func TestFolderWithoutReportsIsAGap(t *testing.T) {
	h := newHost(t, false)
	h.check(os.Symlink("missing", h.path("broken")))
	if watch(t, h.Record).hasGaps.Load() {
		t.Error("a broken link counts as a folder that is left out")
	}

	refused := &Watch{fd: -1} // as Linux refuses a folder on some combinations of disks
	refused.addTrees([]string{h.dir}, false)
	if !refused.hasGaps.Load() {
		t.Error("a folder that cannot be watched is not noticed")
	}
}

// BenchmarkSave measures a save of a small file with its copy, in projects whose folders have 50 files each.
func BenchmarkSave(b *testing.B) {
	for _, files := range []int{0, 50_000} {
		b.Run(fmt.Sprint("files=", files), func(b *testing.B) {
			p := newPair(b, false)
			for i := range files {
				p.writeUnreported("", fmt.Sprintf("data/%d/%d", i/50, i))
			}
			w := watch(b, p.Record)

			for b.Loop() {
				began := time.Now()
				finish := w.FollowSave(p.Record)
				p.writeUnreported(began.String(), "model")
				finish()
				p.Saved(began, time.Now(), 1)
				p.sendTo(p.other)
			}
		})
	}
}

// BenchmarkLogLine measures what a Watch adds to a write. A step that writes nothing does not involve it.
func BenchmarkLogLine(b *testing.B) {
	for _, mode := range []string{"off", "on"} {
		b.Run("watch="+mode, func(b *testing.B) {
			dir := b.TempDir()
			if mode == "on" {
				watch(b, Evidence{Roots: []string{dir}}.Open())
			}
			log, err := os.Create(dir + "/log")
			for err == nil && b.Loop() {
				_, err = log.WriteString("loss 0.5\n")
			}
			if err != nil {
				b.Fatal(err)
			}
			log.Close()
		})
	}
}
