package remote

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// twoHosts lets one folder play the project of the launcher's host and of another, in turns.
type twoHosts struct {
	t      *testing.T
	root   string
	script string // relative to root
	Place         // of the last run
}

func newTwoHosts(t *testing.T, script string) *twoHosts {
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CACHE_HOME", "")
	t.Setenv("XDG_STATE_HOME", "")
	return &twoHosts{t: t, root: filepath.Join(t.TempDir(), "project"), script: script}
}

func (h *twoHosts) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// write creates files that are given as "name=text name=text folder/".
func (h *twoHosts) write(dir, files string) {
	h.t.Helper()
	for file := range strings.FieldsSeq(files) {
		name, text, isFile := strings.Cut(file, "=")
		h.check(os.MkdirAll(filepath.Join(dir, filepath.Dir(name)), 0o755))
		if isFile {
			h.check(os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
			h.check(os.Chmod(filepath.Join(dir, name), 0o644)) // whatever the umask
		}
	}
}

// run packs a project with these files, and settles it on the other host.
func (h *twoHosts) run(files string) {
	h.t.Helper()
	_ = os.Rename(h.root, h.root+".other") // the other host may have none
	h.write(h.root, files)
	h.t.Chdir(h.root)

	prog, err := FindProgram(h.script, nil)
	h.check(err)
	archive, err := (&Installer{Prog: prog}).pack(h.t.Context())
	h.check(err)

	h.t.Chdir("/")
	h.check(os.RemoveAll(h.root))
	_ = os.Rename(h.root+".other", h.root)
	h.Place, err = prog.Script.Settle(archive, h.root, nil)
	h.check(err)
}

// has checks all files below dir, as a script would see them.
func (h *twoHosts) has(dir, want string) {
	h.t.Helper()
	var got []string
	for _, pattern := range []string{"*", "*/*"} {
		names, _ := fs.Glob(os.DirFS(dir), pattern)
		for _, name := range names {
			entries, notFolder := os.ReadDir(filepath.Join(dir, name))
			if notFolder != nil {
				text, _ := os.ReadFile(filepath.Join(dir, name))
				got = append(got, name+"="+strings.TrimRight(string(text), "\x00"))
			} else if len(entries) == 0 {
				got = append(got, name+"/")
			}
		}
	}
	if slices.Sort(got); strings.Join(got, " ") != want {
		h.t.Errorf("%s has %q, want %q", dir, strings.Join(got, " "), want)
	}
}

func TestCopyFollowsTheProject(t *testing.T) {
	h := newTwoHosts(t, "train.py")
	h.run("train.py=1 pkg/net.py=1 cats/a=1 config=1 model=old out/")
	h.write(h.Dir, "out/result=1 model=trained pkg/__pycache__/net.pyc=1")

	h.run("train.py=2 cats=2 config/a=2")
	h.has(h.Dir, "cats=2 config/a=2 out/result=1 train.py=2")
	h.has(h.Dir+".replaced", "model=trained")

	h.write(h.Dir, "model=again")
	h.run("train.py=2 model=old")
	h.has(h.Dir+".replaced", "2/model=again model=trained")
}

// Release 01b817e left copies without a list of their files.
func TestCopyOfAnEarlierRelease(t *testing.T) {
	h := newTwoHosts(t, "train.py")
	h.run("train.py=1 data/bad=1")
	h.check(os.Remove(h.Dir + ".files"))
	h.write(h.Dir, "result=1 saved/1.ckpt=1")
	h.check(os.Chmod(filepath.Join(h.Dir, "saved/1.ckpt"), 0o600))

	h.run("train.py=1")
	h.has(h.Dir, "result=1 saved/1.ckpt=1 train.py=1")
	h.has(h.Dir+".replaced", "data/bad=1")
}

func TestScriptInASubfolder(t *testing.T) {
	h := newTwoHosts(t, "scripts/train.py")
	h.write(os.Getenv("HOME"), "corpus/a=1 letters/a=1")
	h.run("scripts/train.py=open('corpus/a') lib/net.py=1")
	h.has(h.Dir, "corpus/a=1 lib/net.py=1 scripts/train.py=open('corpus/a')")
	if !strings.Contains(strings.Join(h.Notes, "\n"), filepath.Join(os.Getenv("HOME"), "corpus")) {
		t.Errorf("no note names the host's own data: %q", h.Notes)
	}
}

func TestHostHasItsOwnProject(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	const first = "data/bad=1 net.py=1 train.py=1"
	h := newTwoHosts(t, "train.py")
	h.write(h.root, first+" .env=1 large/a=1 ../beside/a=1")
	h.check(os.Truncate(filepath.Join(h.root, "large/a"), entryBytes+1))

	h.run(first)
	began := time.Now()
	for { // the times of files follow a coarser clock
		h.write(h.root, "out/result=1")
		if info, err := os.Stat(filepath.Join(h.root, "out/result")); err != nil || info.ModTime().After(began) {
			break
		}
	}
	h.Leave()

	h.run(first)
	if h.Copy != "" {
		t.Errorf("an equal project is not used: %v", h.Notes)
	}

	h.run("data/good=1 train.py=2")
	h.has(h.Dir, ".env=1 data/good=1 large/a=1 out/result=1 train.py=2")
	h.has(filepath.Join(h.Dir, "../beside"), "a=1")

	// A name that was a link becomes a part of the project. The host's own files stay as they are.
	h.run("out/result=2 train.py=2")
	h.has(h.Dir, ".env=1 large/a=1 out/result=2 train.py=2")
	h.has(h.root, ".env=1 data/bad=1 large/a=1 net.py=1 out/result=1 train.py=1")
}

// The script is started from the home folder, and reads project/data from there.
func TestStartAboveAnOutdatedProject(t *testing.T) {
	h := newTwoHosts(t, "project/train.py")
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	t.Setenv("XDG_STATE_HOME", t.TempDir())
	t.Setenv("HOME", h.root)

	h.write(h.root, "notes=1 project/data=old project/train.py=1")
	h.run("project/data=new project/train.py=1")
	h.has(h.Dir, "notes=1 project/data=new project/train.py=1")
}

// The log of a killed agent does not claim what the user changes later.
func TestRunOfAKilledAgentEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "runs")
		killed := openRunLog(file)
		time.Sleep(time.Minute)
		killed.stop()
		death := time.Now()

		time.Sleep(time.Hour)
		next := openRunLog(file)
		defer next.stop()
		if late := next.runs[0].To.Sub(death); late < 0 || late > 2*renewEvery {
			t.Errorf("the run ends %v after the death of its agent", late)
		}
	})
}

func TestOtherEnvironmentIsNamed(t *testing.T) {
	s := Script{Python: "python3", Found: "/home/a/venv/bin/python3", Project: Project{Home: "/home/a"}, InEnvironment: true}
	for python, named := range map[string]bool{s.Found: false, "/users/a/venv/bin/python3": false, "/usr/bin/python3": true} {
		if note := s.NoteOn(python); strings.Contains(note, python) != named {
			t.Errorf("%s: note %q", python, note)
		}
	}
}
