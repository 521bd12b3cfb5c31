package backup

import (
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
