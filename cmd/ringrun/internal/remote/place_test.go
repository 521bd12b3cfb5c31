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

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// twoHosts lets one folder play the project of the launcher's host and of another, in turns.
type twoHosts struct {
	t      *testing.T
	root   string
	script string // relative to root
	args   []string

	// These are of the last run.
	Delivery
	Place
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

// run launches a project with these files on the other host. A name without ".py" stands for a wrapped Gorgonia loop.
func (h *twoHosts) run(files string) {
	h.t.Helper()
	swap := func(away, here string) {
		_ = os.Rename(h.root, h.root+away) // the other host may have none
		_ = os.Rename(h.root+here, h.root)
	}
	h.check(os.RemoveAll(h.root + ".launcher"))
	swap(".other", ".launcher")
	h.write(h.root, files)
	h.t.Chdir(h.root)

	in := &Installer{Out: console.NewPrinter(os.Stdout, os.Stderr)}
	in.Prog.path = filepath.Join(h.root, h.script)
	code := ""
	if strings.HasSuffix(h.script, ".py") {
		var err error
		in.Prog, err = FindProgram(h.script, h.args)
		h.check(err)
		code, err = in.pack(h.t.Context())
		h.check(err)
	}
	data := NewData(in.Prog, h.args, h.root, nil)
	in.Prog.Data = data
	q := data.inquiry()

	swap(".launcher", ".other")
	found := q.answer()

	swap(".other", ".launcher")
	var needsCopy bool
	if h.Delivery, needsCopy = data.judge(found); needsCopy {
		var err error
		h.Archive, err = in.packData(h.t.Context())
		h.check(err)
	}

	swap(".launcher", ".other")
	h.t.Chdir("/")
	var err error
	h.Place, err = data.Settle(h.Delivery, code, h.root, nil)
	h.check(err)
}

// writeInRun is write for the results of a run in a directory of the other host.
func (h *twoHosts) writeInRun(dir, files string) {
	h.t.Helper()
	log := LogRun(dir, "/some/project")
	defer log.Close()

	name, _, _ := strings.Cut(files, "=")
	for !log.wrote(filepath.Join(dir, name)) { // the times of files follow a coarser clock
		log.runs[len(log.runs)-1].To = time.Now().Add(time.Hour)
		h.write(dir, files)
	}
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

// TestDirectoryOfWorkers checks the rule for both kinds of program. In want, "root" and "home" are the host's own directories.
func TestDirectoryOfWorkers(t *testing.T) {
	const project = "train.py=1 README.md=1 data/a=1 data/b=1"
	for _, tt := range []struct {
		what, programs, args string
		launcher, root, home string
		want, differences    string
	}{
		{what: "a blank host", programs: "loop train.py", launcher: project, want: "copy"},
		{what: "equal data", programs: "loop train.py", launcher: project, root: "train.py=1 data/a=1 data/b=1", want: "root"},
		{what: "older data of the same size", programs: "loop train.py", launcher: project, root: "train.py=1 data/a=1 data/b=2",
			want: "root", differences: "changed: data/b"},
		{what: "other files", programs: "loop train.py", launcher: project, root: "train.py=1 data/a=22 data/c=1 log=1",
			want: "root", differences: "changed: data/a; missing: data/b; only there: data/c"},
		{what: "a further table", programs: "loop train.py", launcher: "train.py=1 a.csv=1", root: "train.py=1 a.csv=1 b.csv=1 log.txt=1",
			want: "root", differences: "only there: b.csv"},
		{what: "data only there", programs: "loop train.py", launcher: "train.py=1", root: "train.py=1 data/a=1", want: "root"},
		{what: "an empty directory", programs: "loop train.py", launcher: project, root: "./", want: "copy"},
		{what: "an unrelated project", programs: "loop train.py", launcher: project, root: "README.md=2 essay=1", want: "copy"},
		{what: "a site's data under other names", programs: "loop", launcher: project, root: "data/c=1",
			want: "root", differences: "missing: data/a, data/b; only there: data/c"},
		{what: "an unrelated folder", programs: "loop train.py", launcher: project, home: "README.md=2 data/photo=1", want: "copy"},
		{what: "an unrelated folder in an argument", programs: "loop", args: "-data=data", launcher: project, home: "data/photo=1", want: "copy"},
		{what: "data at home", programs: "loop", launcher: project, home: "data/a=1 data/b=2 letter=1", want: "home", differences: "changed: data/b"},
		{what: "data only at home", programs: "loop", launcher: "README.md=1 cmd/main.go=1", home: "data/a=1", want: "home"},
		{what: "no data anywhere", programs: "loop", launcher: "README.md=1", home: ".profile=1", want: "copy"},
		{what: "an argument that only the host has", programs: "loop", args: "-set corpus", launcher: "notes=1", home: "corpus/a=1",
			want: "home", differences: "missing: notes"},
		{what: "no release has looked at home", programs: "train.py", launcher: project, home: "data/a=2 data/b=2", want: "copy"},
		{what: "one has for a script in a subfolder", programs: "src/train.py", launcher: "src/train.py=open('corpus/a')", home: "corpus/a=1", want: "home"},
		{what: "a checkout without data", programs: "train.py", launcher: project, root: "train.py=1", want: "copy", differences: "missing: data/a, data/b"},
		{what: "a checkout with other settings", programs: "train.py", launcher: "train.py=1 run.yaml=2", root: "train.py=1 run.yaml=1",
			want: "copy", differences: "changed: run.yaml"},
	} {
		for program := range strings.FieldsSeq(tt.programs) {
			t.Run(tt.what+"/"+program, func(t *testing.T) {
				h := newTwoHosts(t, program)
				h.args = strings.Fields(tt.args)
				h.write(h.root, tt.root)
				h.write(os.Getenv("HOME"), tt.home)
				h.run(tt.launcher)
				defer h.Leave()

				want := map[string]string{"root": h.root, "home": os.Getenv("HOME"), "copy": h.Copy}[tt.want]
				if h.Dir != want || h.Dir == "" || h.Differences != tt.differences {
					t.Errorf("workers start in %q, with %q; want %s, with %q", h.Dir, h.Differences, tt.want, tt.differences)
				}
				if isSent := h.Archive != ""; isSent != (tt.want == "copy") {
					t.Errorf("the data is sent: %v", isSent)
				}
				if !strings.Contains(h.Notes[0], h.Dir) {
					t.Errorf("no note names %s: %q", h.Dir, h.Notes)
				}
			})
		}
	}
}

func TestLargeDataIsCompared(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	launcher, host := t.TempDir(), t.TempDir()
	h := newTwoHosts(t, "loop")
	for dir, labels := range map[string]string{launcher: "1", host: "2"} {
		h.write(dir, "data/images=1 data/labels="+labels)
		h.check(os.Truncate(filepath.Join(dir, "data/images"), folderBytes+1))
	}

	data := NewData(Program{path: filepath.Join(launcher, "loop")}, nil, launcher, nil)
	q := data.inquiry()
	got, _ := data.judge(q.describe(host))
	if got.Differences != "changed: data/labels" || !strings.Contains(got.Remark, "of data/images only the size") {
		t.Errorf("got %+v", got)
	}
}

func TestResultsAreNotData(t *testing.T) {
	h := newTwoHosts(t, "loop")
	h.writeInRun(os.Getenv("HOME"), "model=1")
	h.run("model=2 data/a=1")
	if h.Dir != h.Copy {
		t.Errorf("another project's result has led the workers to %s", h.Dir)
	}

	h.write(h.root, "out/plan=1")
	h.writeInRun(h.root, "out/model=1")
	h.run("out/plan=1 logs/")
	if h.Differences != "" {
		t.Errorf("the host's result is named: %s", h.Differences)
	}
	h.has(h.root, "logs/ out/model=1 out/plan=1")
}

// The host has the data, but the user has edited the script.
func TestHostHasOtherCode(t *testing.T) {
	h := newTwoHosts(t, "train.py")
	const own = ".env=1 data/a=own net.py=1 train.py=1"
	h.write(h.root, own+" ../beside/a=1")

	h.run("data/a=1 net.py=1 train.py=1")
	if h.Copy != "" {
		t.Errorf("equal code is not used: %v", h.Notes)
	}

	for _, edited := range []string{"train.py=1", "train.py=2"} {
		h.run("data/a=1 " + edited)
		if h.Dir != h.root {
			t.Errorf("workers start in %s", h.Dir)
		}
		h.has(h.Copy, ".env=1 data/a=own "+edited)
	}
	h.has(filepath.Join(h.Copy, "../beside"), "a=1")
	h.has(h.root, own)

	// Large data is found from the script's path too.
	large := []string{"data/large", "images/a", "pkg/weights"}
	h.write(h.root, "data/large=1 images/a=1 pkg/weights=1 pkg/deleted.py=1")
	for _, name := range large {
		h.check(os.Truncate(filepath.Join(h.root, name), entryBytes+1))
	}
	h.run("data/a=1 pkg/net.py=1 train.py=3")
	for _, name := range large {
		if h.Dir != h.root || !exists(filepath.Join(h.Copy, name)) {
			t.Errorf("workers start in %s, and %s lacks %s", h.Dir, h.Copy, name)
		}
	}
	if got := entryNames(filepath.Join(h.Copy, "pkg")); !slices.Equal(got, []string{"net.py", "weights"}) {
		t.Errorf("the package has %v", got)
	}
	h.Leave()
}

func TestCopyStandsInForACheckout(t *testing.T) {
	h := newTwoHosts(t, "train.py")
	h.write(h.root, ".env=1 data/bad=1 net.py=1 train.py=1 ../beside/a=1")
	h.writeInRun(h.root, "last=1")

	h.run("data/good=1 train.py=2")
	h.has(h.Dir, ".env=1 data/good=1 last=1 train.py=2")
	h.has(filepath.Join(h.Dir, "../beside"), "a=1")

	h.write(h.Dir, "last=2")
	h.run("data/good=1 train.py=3")
	h.has(h.Dir, ".env=1 data/good=1 last=2 train.py=3")
	h.has(h.root, ".env=1 data/bad=1 last=1 net.py=1 train.py=1")
	h.Leave()
}

// Release 162cbb5 linked the entries of the home folder into a copy.
func TestLinksOfAnEarlierReleaseGo(t *testing.T) {
	h := newTwoHosts(t, "loop")
	theirs := filepath.Join(os.Getenv("HOME"), "data")
	h.write(theirs, "photo=1")
	h.run("notes=1")
	h.check(os.Symlink(theirs, filepath.Join(h.Dir, "data")))
	h.check(writeJSON(h.Dir+".files", contents{"data": {Link: theirs}, "notes": entryAt(filepath.Join(h.Dir, "notes"))}))

	h.run("data/a=1")
	h.has(h.Dir, "data/a=1")
	h.has(theirs, "photo=1")
	h.Leave()
}

// The log of a killed agent does not claim what the user changes later.
func TestRunOfAKilledAgentEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Setenv("XDG_STATE_HOME", t.TempDir())
		killed := LogRun("/project", "/project")
		time.Sleep(time.Minute)
		killed.stop()
		death := time.Now()

		time.Sleep(time.Hour)
		next := LogRun("/project", "/project")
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
