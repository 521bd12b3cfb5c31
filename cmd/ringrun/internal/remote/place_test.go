package remote

import (
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
)

// twoHosts lets one folder play the project of the launcher's host and of another, in turns.
type twoHosts struct {
	t      *testing.T
	root   string // below launcherHome
	script string // relative to root
	args   []string

	launcherHome string
	home         string // of the other host
	hasSites     bool
	runDirs      []string // absolute

	// These are of the last run.
	Delivery
	Place
}

func newTwoHosts(t *testing.T, script string) *twoHosts {
	h := &twoHosts{t: t, script: script, launcherHome: t.TempDir(), home: t.TempDir()}
	h.root = filepath.Join(h.launcherHome, "project")
	t.Setenv("HOME", h.home)
	t.Setenv("XDG_CACHE_HOME", "")
	t.Setenv("XDG_STATE_HOME", "")
	return h
}

func (h *twoHosts) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// write creates files that are given as "name=text name=text folder/". A text that ends in + stands for a large file.
func (h *twoHosts) write(dir, files string) {
	h.t.Helper()
	for file := range strings.FieldsSeq(files) {
		name, text, isFile := strings.Cut(file, "=")
		path := filepath.Join(dir, name)
		h.check(os.MkdirAll(filepath.Join(dir, filepath.Dir(name)), 0o755))
		if isFile {
			h.check(os.WriteFile(path, []byte(text), 0o644))
			h.check(os.Chmod(path, 0o644)) // whatever the umask
		}
		if strings.HasSuffix(text, "+") {
			h.check(os.Truncate(path, sizeOf(text)))
		}
	}
}

// sizeOf returns the size of a file that write creates. Of a large one, only that is compared.
func sizeOf(text string) int64 {
	if strings.HasSuffix(text, "+") {
		return folderBytes + int64(len(text))
	}
	return int64(len(text))
}

// run launches a project with these files on the other host. A name without ".py" stands for a wrapped Gorgonia loop.
func (h *twoHosts) run(files string) {
	h.t.Helper()
	swap := func(away, here, home string) {
		_ = os.Rename(h.root, h.root+away) // the other host may have none
		_ = os.Rename(h.root+here, h.root)
		h.t.Setenv("HOME", home)
	}
	toLauncher := func() { swap(".other", ".launcher", h.launcherHome) }
	toHost := func() { swap(".launcher", ".other", h.home) }

	h.check(os.RemoveAll(h.root + ".launcher"))
	toLauncher()
	h.write(h.root, "./ "+files)
	h.t.Chdir(h.root)

	in := &Installer{Out: console.NewPrinter(os.Stdout, os.Stderr)}
	in.Prog.path = filepath.Join(h.root, h.script)
	code := ""
	if strings.HasSuffix(h.script, ".py") {
		var err error
		in.Prog, err = FindProgram(h.script, h.args)
		h.check(err)
		in.Prog.Script.Omit = h.runDirs
		code, err = in.pack(h.t.Context())
		h.check(err)
	}
	data := NewData(in.Prog, h.args, h.root, h.runDirs)
	if h.hasSites {
		data.Withheld = "each site keeps its data"
	}
	in.Prog.Data = data
	q := data.inquiry()

	toHost()
	found := q.answer()

	toLauncher()
	var err error
	h.Delivery, err = in.deliver(h.t.Context(), "other", found, func(archive string) (string, error) { return archive, nil })
	h.check(err)

	toHost()
	h.t.Chdir("/")
	h.Place, err = data.Settle(h.Delivery, code, h.root, nil)
	h.check(err)
	h.t.Cleanup(h.Place.Leave)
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
	if got := strings.Join(listFiles(dir), " "); got != want {
		h.t.Errorf("%s has %q, want %q", dir, got, want)
	}
}

// listFiles returns the files and the empty folders below dir, as write takes them. It leaves out ringrun's own.
func listFiles(dir string) (files []string) {
	for _, pattern := range []string{"*", "*/*", "*/*/*"} {
		names, _ := fs.Glob(os.DirFS(dir), pattern)
		for _, name := range names {
			path := filepath.Join(dir, name)
			switch {
			case topOf(name) == ".local" || topOf(name) == ".cache" || topOf(name) == ".project.ringrun":
			case !isFolder(path):
				files = append(files, name+"="+textOf(path))
			case len(entryNames(path)) == 0:
				files = append(files, name+"/")
			}
		}
	}
	slices.Sort(files)
	return files
}

// textOf returns the text with which write has created a file, or "" if there is none.
func textOf(path string) string {
	file, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer file.Close()

	text, _ := io.ReadAll(io.LimitReader(file, 100))
	return strings.TrimRight(string(text), "\x00")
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

// TestDirectoryOfWorkers has the situations that TestEveryCombination lacks. In want, "root" and "home" are the host's own
// directories, and "both" is a copy with the data of its home folder. sees is what the workers then find.
func TestDirectoryOfWorkers(t *testing.T) {
	const project = "train.py=1 README.md=1 data/a=1 data/b=1"
	for _, tt := range []struct {
		what, programs, args    string
		launcher, root, home    string
		want, differences, sees string
	}{
		{what: "a blank host", programs: "loop train.py", launcher: project, want: "copy"},
		{what: "equal data", programs: "loop train.py", launcher: project, root: "train.py=1 data/a=1 data/b=1",
			want: "root", sees: "README.md=1 data/a=1 data/b=1 train.py=1"},
		{what: "older data of the same size", programs: "loop train.py", launcher: project, root: "train.py=1 data/a=1 data/b=2",
			want: "root", differences: "changed: data/b"},
		{what: "other files", programs: "loop train.py", launcher: project, root: "train.py=1 data/a=22 data/c=1 log=1",
			want: "root", differences: "changed: data/a; missing: data/b; only there: data/c"},
		{what: "a further table", programs: "loop train.py", launcher: "train.py=1 a.csv=1 c.csv=1", root: "train.py=1 a.csv=1 b.csv=1 log.txt=1+",
			want: "root", differences: "only there: b.csv"},
		{what: "data only there", programs: "loop train.py", launcher: "train.py=1", root: "train.py=1 data/a=1", want: "root"},
		{what: "an empty directory", programs: "loop train.py", launcher: project, root: "./", want: "copy"},
		{what: "an unrelated project", programs: "loop train.py", launcher: project, root: "README.md=2 essay=1", want: "copy"},
		{what: "labels beside large data", programs: "loop train.py", launcher: "train.py=1 data/images=1+ data/labels.csv=1 data/more=1+ run.json=1",
			root: "train.py=1 data/images=1+", want: "root", differences: "missing: data/more",
			sees: "data/images=1+ data/labels.csv=1 run.json=1 train.py=1"},
		{what: "a part of a large folder", programs: "loop", launcher: "train.py=1 data/images=1+ data/labels.csv=1 run.json=1",
			root: "train.py=1 run.json=1", want: "root", differences: "missing: data/images, data/labels.csv"},
		{what: "a site's data under other names", programs: "loop", launcher: project, root: "data/c=1",
			want: "root", differences: "missing: data/a, data/b; only there: data/c"},
		{what: "a site's data in other folders", programs: "loop", launcher: "data/north/a.png=1 data/names.txt=1", root: "data/south/a.png=1",
			want: "root", differences: "missing: data/north/a.png; only there: data/south", sees: "data/names.txt=1 data/north/ data/south/a.png=1"},
		{what: "a site's data at the top", programs: "loop", launcher: "main.go=1 north.csv=1", root: "main.go=1 south.csv=1",
			want: "root", differences: "missing: north.csv; only there: south.csv"},
		{what: "a script's site", programs: "train.py", launcher: "train.py=1 data/rows.csv=1 data/more.csv=1 run.yaml=1", root: "train.py=1 data/rows.csv=2",
			want: "root", differences: "changed: data/rows.csv; missing: data/more.csv", sees: "data/rows.csv=2 run.yaml=1 train.py=1"},
		{what: "a file that the command names", programs: "loop train.py", args: "--labels=data/b", launcher: project, root: "train.py=1 data/a=2 data/c=1",
			want: "root", differences: "changed: data/a; only there: data/c"},
		{what: "other settings beside large data", programs: "loop train.py", launcher: "train.py=1 images=1+ conf/new.yaml=1",
			root: "train.py=1 images=1+ conf/old.yaml=1", want: "root", differences: "only there: conf/old.yaml"},
		{what: "a folder in the place of a file", programs: "loop", launcher: "rows=1 labels=1", root: "rows=2 labels/a=1",
			want: "copy", differences: "changed: rows", sees: "labels=1 rows=2"},
		{what: "an unrelated folder", programs: "loop train.py", launcher: project, home: "README.md=2 data/photo=1", want: "copy"},
		{what: "an unrelated folder in an argument", programs: "loop", args: "-data=data", launcher: project, home: "data/photo=1", want: "copy"},
		{what: "an unrelated table", programs: "loop", launcher: "a.csv=1", home: "b.csv=1 words=1", want: "copy", sees: "a.csv=1 words=1"},
		{what: "data at home", programs: "loop", launcher: project, home: "data/a=1 data/b=2 letter=1", want: "home", differences: "changed: data/b"},
		{what: "a named file at home", programs: "loop", args: "rows", launcher: "rows=1 model=111", home: "rows=2",
			want: "both", differences: "changed: rows", sees: "model=111 rows=2"},
		{what: "an empty folder that home lacks", programs: "loop", launcher: "data/a=1 out/", home: "data/a=1", want: "both", sees: "data/a=1 out/"},
		{what: "data only at home", programs: "loop", launcher: "README.md=1 cmd/main.go=1", home: "data/a=1", want: "home"},
		{what: "no data anywhere", programs: "loop", launcher: "README.md=1", home: ".profile=1", want: "copy"},
		{what: "an argument that only the host has", programs: "loop", args: "-set corpus", launcher: "notes=1", home: "corpus/a=1",
			want: "both", sees: "corpus/a=1 notes=1"},
		{what: "a checkout without data", programs: "train.py", launcher: project, root: "train.py=1", want: "copy", differences: "missing: data/a, data/b"},
		{what: "a checkout with other settings", programs: "train.py", launcher: "train.py=1 run.yaml=2", root: "train.py=1 run.yaml=1",
			want: "copy", differences: "changed: run.yaml"},
	} {
		for program := range strings.FieldsSeq(tt.programs) {
			t.Run(tt.what+"/"+program, func(t *testing.T) {
				h := newTwoHosts(t, program)
				h.args = strings.Fields(tt.args)
				h.write(h.root, tt.root)
				h.write(h.home, tt.home)
				h.run(tt.launcher)

				want := map[string]string{"root": h.root, "home": h.home, "copy": h.Copy, "both": h.Copy}[tt.want]
				if h.Dir != want || h.Dir == "" || h.Differences != tt.differences {
					t.Errorf("workers start in %q, with %q; want %s, with %q", h.Dir, h.Differences, tt.want, tt.differences)
				}
				if tt.want == "both" && h.OwnData != h.home {
					t.Errorf("the data of %q is used", h.OwnData)
				}
				if !strings.Contains(h.Notes[0], h.Dir) {
					t.Errorf("no note names %s: %q", h.Dir, h.Notes)
				}
				if tt.sees != "" {
					h.has(h.Dir, tt.sees)
				}
			})
		}
	}
}

func TestLargeDataIsCompared(t *testing.T) {
	h := newTwoHosts(t, "loop")
	h.write(h.root, "data/images=1+ data/labels=2")
	h.run("data/images=1+ data/labels=1")
	if h.Differences != "changed: data/labels" || !strings.Contains(h.Remark, "of data/images only the size") {
		t.Errorf("got %+v", h.Delivery)
	}
}

// The files that a host has got are still the launcher's, until somebody there writes them.
func TestAdditionsFollowTheProject(t *testing.T) {
	h := newTwoHosts(t, "loop")
	h.write(h.root, "images=1+")
	h.run("images=1+ run.json=1 labels/a=1 labels/bad=1 model=1 names=1")
	if !strings.Contains(h.Notes[0], "with the launcher's labels/a, labels/bad") {
		t.Errorf("the note is %q", h.Notes)
	}

	// The user copies one file there, and a worker replaces another.
	h.write(h.root, "names=1 model=2")
	h.run("images=1+ run.json=2 labels/a=1 model=3")
	h.has(h.root, "images=1+ labels/a=1 model=2 names=1 run.json=2")
	if h.Differences != "changed: model" {
		t.Errorf("the differences are %q", h.Differences)
	}

	h.hasSites = true
	h.run("images=1+ run.json=2 labels/a=1")
	h.has(h.root, "images=1+ labels/ model=2 names=1")
}

// A program that lists the data of the home folder, and writes a file with the name of one there, does so in its copy.
func TestHomeStaysAsItIs(t *testing.T) {
	h := newTwoHosts(t, "loop")
	const own = "data/a=2 images/a=1+ model=mine"
	h.write(h.home, own+" images/cats/b=1 images/.index=1")
	h.run("data/a=1 images/a=1+ run.json=1 out/")

	var found []string
	for _, root := range []string{"data", "images"} {
		h.check(filepath.WalkDir(filepath.Join(h.Dir, root), func(path string, d fs.DirEntry, err error) error {
			if err == nil && !d.IsDir() {
				found = append(found, strings.TrimPrefix(path, h.Dir+"/"))
			}
			return err
		}))
	}
	if got := strings.Join(found, " "); got != "data/a images/.index images/a images/cats/b" {
		t.Errorf("a walk finds %s", got)
	}

	h.write(h.Dir, "model=trained out/log=1 data/cache=1")
	h.check(os.RemoveAll(filepath.Join(h.home, "images/cats")))
	h.has(h.home, "data/a=2 images/.index=1 images/a=1+ model=mine")

	h.run("data/a=1 images/a=1+ run.json=2 out/")
	h.has(h.Dir, "data/a=2 data/cache=1 images/.index=1 images/a=1+ model=trained out/log=1 run.json=2")
}

func TestResultsComeBeforeEntriesOfTheHost(t *testing.T) {
	h := newTwoHosts(t, "loop")
	h.run("data/a=1")
	h.write(h.Dir, "out/model=trained")

	h.write(h.home, "out/essay=1 words=1")
	h.run("data/a=1")
	h.has(h.Dir, "data/a=1 out/model=trained words=1")
}

// TestSecondHandAdditions has a launcher that has only the copy of another host.
func TestSecondHandAdditions(t *testing.T) {
	h := newTwoHosts(t, "loop")
	h.run("data/a=1 data/b=1 run.json=1")
	first := h.Delivery

	h.write(h.root, "data/a=1")
	data := NewData(Program{}, nil, h.root, nil)
	data.SetSecondHand([]Delivery{first}, first.Archive)
	in := &Installer{Prog: Program{Data: data}, Out: console.NewPrinter(os.Stdout, os.Stderr)}
	q := data.inquiry()
	delivery, err := in.deliver(t.Context(), "other", q.answer(), func(archive string) (string, error) { return archive, nil })
	h.check(err)

	_, err = data.Settle(delivery, "", h.root, nil)
	h.check(err)
	h.has(h.root, "data/a=1 data/b=1 run.json=1")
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
	h.run("notes=1")
	h.write(theirs, "photo=1")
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
