package backup

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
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
	if gaps := p.Search(true); !gaps.IsEmpty || !slices.Equal(gaps.Unknown, []string{p.path("letter.txt")}) {
		t.Errorf("the gaps are %+v", gaps)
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
	h.writeUnreported("notesmodel.gobmain.go", "program")
	h.Record.evidence.Program = []string{h.path("program")}
	h.Record.evidence.OldArguments = []string{h.path("argument")}
	names := []string{"argument", "model.gob", "other/model.gob", "notes", "main.go", "letter.txt"}

	since := h.tick()
	h.writeUnreported("1", names...)
	h.owns(since, "argument", "model.gob")

	h.Record.addTime(entryWatching, time.Now())
	h.tick()
	h.writeUnreported("2", names...)
	h.owns(since)

	h.Record.addTime(entryEnding, time.Now())
	h.tick()
	h.writeUnreported("3", names...)
	h.owns(since, "argument", "model.gob")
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

func TestSaveIncludesTheFilesOfItsChildren(t *testing.T) {
	p := newPair(t, false)
	p.check(os.Symlink(t.TempDir(), p.path("link")))
	since := p.tick()
	p.shell("mkdir old && echo | tee letter old/model")
	w := watch(t, p.Record)
	passFileClock()

	p.saveFollowed(w, func() {
		p.shell("mkdir -p new/deep && printf 1 | tee old/model new/deep/model link/model diary nohup.out")
	})
	passFileClock()
	p.shell("echo >>diary")

	p.expect("link/model=1", "new/deep/model=1", "old/model=1")
	p.owns(since, "link/model", "new/deep/model", "old/model")
}

// A copy has links to all entries of the home folder, in which other programs are at work.
func TestLinksOfACopyMakeNoProjectOfTheHomeFolder(t *testing.T) {
	home, project := t.TempDir(), t.TempDir()
	t.Setenv("HOME", home)
	p := newPair(t, false)
	p.Record.evidence.Private = []string{p.dir}
	for _, target := range []string{filepath.Join(home, "mail"), filepath.Join(project, "results")} {
		p.check(os.Mkdir(target, 0o700))
		p.check(os.Symlink(target, p.path(filepath.Base(target))))
	}

	p.saveFollowed(nil, func() { p.writeUnreported("1", "mail/letter", "results/model") })
	p.expect("results/model=1")
}

func TestSaveWithoutChildrenHasNoPeriod(t *testing.T) {
	h := newHost(t, false)
	h.saveFollowed(watch(t, h.Record), func() { h.writeUnreported("1", "model") })
	if periods := h.Record.read().unreported; len(periods) > 0 {
		t.Errorf("files of any program would count in %v", periods)
	}
}

func TestSaveWithoutReports(t *testing.T) {
	for name, want := range map[string][]string{
		"project": {"model.pt.gz=1", "other/model.pt.gz=1", "other/patients.csv=1", "patients.csv=1"},
		"home":    {"model.pt.gz=1"},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPair(t, false)
			if name == "home" {
				t.Setenv("HOME", p.dir)
			}
			p.saveFollowed(nil, func() {
				p.Record.AddFile(p.path("model.pt"))
				p.writeUnreported("1", "model.pt.gz", "patients.csv", "other/model.pt.gz", "other/patients.csv")
			})
			p.expect(want...)
		})
	}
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
	w := watch(t, p.Record)

	// The save does not wait for the end of this program, which stands for any other.
	other := exec.Command("sh", "-c", "read line; echo >letter; echo")
	other.Dir = p.dir
	start, err := other.StdinPipe()
	p.check(err)
	written, err := other.StdoutPipe()
	p.check(err)
	p.check(other.Start())

	p.saveFollowed(w, func() {
		p.writeUnreported("1", models...)
		start.Close()
		_, err := written.Read(make([]byte, 1))
		p.check(err)
	})
	p.check(other.Wait())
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
