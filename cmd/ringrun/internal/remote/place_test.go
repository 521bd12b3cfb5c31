package remote

import (
	"bytes"
	"encoding/gob"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
)

// twoHosts lets one folder play the project of the launcher's host and of another, in turns.
type twoHosts struct {
	t      *testing.T
	root   string // below launcherHome
	script string // relative to root
	args   []string

	launcherHome string
	home         string // of the other host
	overlaps     bool   // the agent of a run is still there for the next
	isSecure     bool
	own          datafiles.Patterns
	runDirs      []string // absolute

	// These are of the last run.
	installer *Installer
	code      string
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

// sizeOf returns the size of a large file that write creates.
func sizeOf(text string) int64 { return entryBytes + int64(len(text)) }

// launch packs a project with these files on the launcher's host. A name without ".py" stands for an executable.
func (h *twoHosts) launch(files string) {
	h.t.Helper()
	h.check(os.RemoveAll(h.root + ".launcher"))
	h.toLauncher()
	h.write(h.root, "./ "+files)
	h.t.Chdir(h.root)

	h.installer = &Installer{Out: console.NewPrinter(os.Stdout, os.Stderr)}
	in := h.installer
	in.Prog.path = filepath.Join(h.root, h.script)
	h.code = ""
	if strings.HasSuffix(h.script, ".py") {
		var err error
		in.Prog, err = FindProgram(h.script, h.args)
		h.check(err)
		in.Prog.Script.Omit = h.runDirs
		h.code, err = in.pack(h.t.Context())
		h.check(err)
	}

	data := NewData(in.Prog, h.args, h.root, h.runDirs)
	data.Own, data.HasSeveralHosts = h.own, true
	if h.isSecure {
		data.Withheld, data.IsSecret = "each site keeps its data", true
	}
	in.Prog.Data = data
	data.inventory()
	h.toHost()
}

func (h *twoHosts) swap(away, here, home string) {
	_ = os.Rename(h.root, h.root+away) // the other host may have none
	_ = os.Rename(h.root+here, h.root)
	h.t.Setenv("HOME", home)
}

func (h *twoHosts) toLauncher() { h.swap(".other", ".launcher", h.launcherHome) }
func (h *twoHosts) toHost()     { h.swap(".launcher", ".other", h.home) }

// deliver brings the last launch to the other host, under some name.
func (h *twoHosts) deliver(name string) {
	h.t.Helper()
	data := h.installer.Prog.Data
	q := sent(h, data.inquiry(name))
	found := sent(h, q.answer())

	h.toLauncher()
	var err error
	h.Delivery, err = h.installer.deliver(h.t.Context(), name, found, func(archive string) (string, error) { return archive, nil })
	h.check(err)

	h.toHost()
	h.t.Chdir("/")
	if !h.overlaps {
		h.copy.release()
	}
	h.Place, err = data.Settle(h.Delivery, h.code, h.root, nil)
	h.check(err)
	h.t.Cleanup(h.copy.release)
}

// sent returns a message as the other end gets it.
func sent[M any](h *twoHosts, message M) (received M) {
	var wire bytes.Buffer
	h.check(gob.NewEncoder(&wire).Encode(message))
	h.check(gob.NewDecoder(&wire).Decode(&received))
	return received
}

// release acts as the death of the agent.
func (c *folderCopy) release() {
	if c != nil {
		c.held.Close()
	}
}

func (h *twoHosts) run(files string) {
	h.t.Helper()
	h.launch(files)
	h.deliver("other")
}

// writeInRun is write for the results of a run on the other host.
func (h *twoHosts) writeInRun(dir, files string) {
	h.t.Helper()
	h.write(dir, files)
	written := datafiles.Written{}
	for file := range strings.FieldsSeq(files) {
		name, _, _ := strings.Cut(file, "=")
		info, err := os.Stat(filepath.Join(dir, name))
		h.check(err)
		written[filepath.Join(dir, name)] = datafiles.Result{Modified: info.ModTime()}
	}
	written.Record()
}

// differences returns the files that the refusal names.
func (h *twoHosts) differences() string {
	_, rest, _ := strings.Cut(h.Difference, " (")
	names, _, _ := strings.Cut(rest, "). ")
	return names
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

// In want, "root" and "home" are the host's own directories. differences are the files for which a run is refused, and sees is
// what the workers find.
func TestDirectoryOfWorkers(t *testing.T) {
	const both, project = "loop train.py", "train.py=1 README.md=1 data/a=1 data/b=1"
	for _, tt := range []struct {
		what, programs, args, own string
		launcher, root, home      string
		want, differences, sees   string
	}{
		{what: "a blank host", programs: both, launcher: project, want: "copy", sees: "README.md=1 data/a=1 data/b=1 train.py=1"},
		{what: "equal data", programs: both, launcher: project, root: "train.py=1 data/a=1 data/b=1",
			want: "root", sees: "README.md=1 data/a=1 data/b=1 train.py=1"},
		{what: "a part of the data", programs: both, launcher: project, root: "train.py=1 data/a=1",
			want: "root", sees: "README.md=1 data/a=1 data/b=1 train.py=1"},
		{what: "older data of the same size", programs: both, launcher: project, root: "train.py=1 data/a=1 data/b=2",
			want: "root", differences: "changed: data/b", sees: "data/a=1 data/b=2 train.py=1"},
		{what: "older large data of the same size", programs: "loop", launcher: "images=1+", root: "images=2+", want: "root", differences: "changed: images"},
		{what: "other files", programs: both, launcher: project, root: "train.py=1 data/a=22 data/c=1",
			want: "root", differences: "changed: data/a; missing: data/b; only there: data/c"},
		{what: "a further table", programs: both, launcher: "train.py=1 a.csv=1", root: "train.py=1 a.csv=1 b.csv=1 notes.txt=1",
			want: "root", differences: "only there: b.csv"},
		{what: "other logs, notes and backups", programs: both, launcher: project + " nohup.out=1 run.log=1 data/a.~1~=1",
			root: "train.py=1 README.md=2 data/a=1 data/b=1 data/b.~1~=1 nohup.out=2 run.log=2", want: "root"},
		{what: "data only there", programs: both, launcher: "train.py=1", root: "train.py=1 data/a=1", want: "root"},
		{what: "labels beside large data", programs: both, launcher: "train.py=1 data/images=1+ data/labels.csv=1 run.json=1",
			root: "train.py=1 data/images=1+", want: "root", sees: "data/images=1+ data/labels.csv=1 run.json=1 train.py=1"},
		{what: "a part of the large data", programs: "loop", launcher: "data/a.bin=1+ data/b.bin=1+", root: "data/a.bin=1+",
			want: "root", differences: "missing: data/b.bin"},
		{what: "no large data", programs: "loop", launcher: "old/a.bin=1+ run.json=1", root: "run.json=1", want: "root", sees: "run.json=1"},
		{what: "a site gets only settings", programs: both, launcher: "train.py=1 north.csv=1 north.txt=1 run.yaml=1", root: "train.py=1 south.csv=1",
			want: "root", differences: "only there: south.csv", sees: "run.yaml=1 south.csv=1 train.py=1"},
		{what: "a site's data in other folders", programs: "loop", launcher: "data/north/a.png=1", root: "data/south/a.png=1",
			want: "root", differences: "missing: data/north/a.png; only there: data/south/a.png", sees: "data/south/a.png=1"},
		{what: "files that each host has of its own", programs: both, own: "data", launcher: project + " run.json=1", root: "train.py=1 data/a=2 data/c=1",
			want: "root", sees: "README.md=1 data/a=2 data/c=1 run.json=1 train.py=1"},
		{what: "such files and a blank host", programs: "loop", own: "data", launcher: "data/a=1 run.json=1", want: "copy", sees: "run.json=1"},
		{what: "an executable with other settings", programs: "loop", launcher: "run.yaml=2", root: "run.yaml=1", want: "root", differences: "changed: run.yaml"},
		{what: "a script with other settings", programs: "train.py", launcher: "train.py=1 run.yaml=2 images=1+", root: "train.py=1 run.yaml=1 images=1+ .env=1",
			want: "copy", sees: ".env=1 images=1+ run.yaml=2 train.py=1"},
		{what: "a checkout without data", programs: "train.py", launcher: project, root: "train.py=2 old.py=1",
			want: "copy", sees: "README.md=1 data/a=1 data/b=1 train.py=1"},
		{what: "an unrelated folder at home", programs: both, launcher: project, home: "README.md=2 data/photo=1", want: "copy"},
		{what: "an unrelated folder in an argument", programs: "loop", args: "-data=data", launcher: project, home: "data/photo=1", want: "copy"},
		{what: "a log at home", programs: "loop", launcher: "a.csv=1 nohup.out=1", home: "b.csv=1 nohup.out=2", want: "copy", sees: "a.csv=1 nohup.out=1"},
		{what: "large data at home", programs: "loop", launcher: "run.json=1", home: "images/a=1 letter=1", want: "copy", sees: "images/a=1 run.json=1"},
		{what: "data at home", programs: "loop", launcher: "data/a=1 data/b=1 README.md=1 out/", home: "data/a=1 letter=1",
			want: "home", sees: "data/a=1 data/b=1 letter=1 out/"},
		{what: "older data at home", programs: "loop", launcher: project, home: "data/a=1 data/b=2", want: "home", differences: "changed: data/b"},
		{what: "data only at home", programs: "loop", launcher: "README.md=1 cmd/main.go=1", home: "data/a=1", want: "home", sees: "data/a=1"},
		{what: "an argument that only the host has", programs: "loop", args: "-set corpus", launcher: "notes=1", home: "corpus/a=1",
			want: "home", sees: "corpus/a=1 notes=1"},
	} {
		for program := range strings.FieldsSeq(tt.programs) {
			t.Run(tt.what+"/"+program, func(t *testing.T) {
				h := newTwoHosts(t, program)
				h.args, h.own = strings.Fields(tt.args), strings.Fields(tt.own)
				h.write(h.root, tt.root)
				h.write(h.home, tt.home)
				before := slices.Concat(listFiles(h.root), listFiles(h.home))
				h.run(tt.launcher)

				want := map[string]string{"root": h.root, "home": h.home, "copy": h.Copy}[tt.want]
				if h.Dir != want || h.Dir == "" || h.differences() != tt.differences {
					t.Errorf("workers start in %q, with %q; want %s, with %q", h.Dir, h.Difference, tt.want, tt.differences)
				}
				if !strings.Contains(h.Notes[0], h.Dir) {
					t.Errorf("no note names %s: %q", h.Dir, h.Notes)
				}
				if tt.sees != "" {
					h.has(h.Dir, tt.sees)
				}

				h.check(h.Leave())
				if after := slices.Concat(listFiles(h.root), listFiles(h.home)); !slices.Equal(after, before) || (h.Copy != "" && exists(h.Copy)) {
					t.Errorf("the host had %q, and is left with %q and %q", before, after, listFiles(h.Copy))
				}
			})
		}
	}
}

// TestSameDataOrRefusal gives a host each mix of absent, equal and other files. Workers that are not refused see the launcher's.
func TestSameDataOrRefusal(t *testing.T) {
	names := []string{"labels.csv", "run.yaml", "data/a.png", "data/b.png"}
	const launcher = "data/a.png=1 data/b.png=1 labels.csv=1 run.yaml=1 train.py=1"
	for _, program := range []string{"loop", "train.py"} {
		for mix := range 81 {
			own, isSame := "train.py=1", true
			for i, rest := 0, mix; i < len(names); i, rest = i+1, rest/3 {
				if version := rest % 3; version > 0 {
					own += fmt.Sprintf(" %s=%d", names[i], version)
					isSame = isSame && version == 1
				}
			}

			h := newTwoHosts(t, program)
			h.write(h.root, own)
			h.run(launcher)
			if h.Difference == "" {
				h.has(h.Dir, launcher)
			} else if isSame {
				t.Errorf("%s: a host with %s is refused: %s", program, own, h.Difference)
			}
		}
	}
}

// The launcher has only the code.
func TestHostsAreComparedWithEachOther(t *testing.T) {
	for second, want := range map[string]string{
		"data/a=1 data/b=1 notes.txt=1": "", "data/a=1 data/b=2": "changed: data/b", "data/a=1 data/c=1": "missing: data/b; only there: data/c",
	} {
		h := newTwoHosts(t, "loop")
		h.write(h.root, "data/a=1 data/b=1")
		h.run("main.go=1")

		h.check(os.RemoveAll(h.root))
		h.write(h.root, second)
		h.deliver("second")
		if h.differences() != want || (want != "" && !strings.Contains(h.Difference, "than host other")) {
			t.Errorf("%s: %q, want %q", second, h.Difference, want)
		}
	}
}

func TestPathsOnTheCommandLineAreCompared(t *testing.T) {
	h := newTwoHosts(t, "loop")
	outside := t.TempDir()
	h.args = []string{"-data=" + outside, "/", "/dev/zero", h.launcherHome}
	h.write(outside, "labels=1")
	h.launch("run.json=1")
	h.write(outside, "labels=22")
	h.deliver("other")
	if want := "changed: " + filepath.Join(outside, "labels"); h.differences() != want {
		t.Errorf("got %q, want %q", h.Difference, want)
	}
}

func TestSecureRunSendsNoData(t *testing.T) {
	for program, sees := range map[string]string{"loop": "", "train.py": "data/ train.py=1"} {
		h := newTwoHosts(t, program)
		h.isSecure = true
		h.run("train.py=1 data/a=1 run.yaml=1")
		h.has(h.Dir, sees)

		h.write(h.root, "train.py=1 data/a=2")
		h.run("train.py=1 data/a=1 run.yaml=1")
		if h.has(h.Dir, "data/a=2 train.py=1"); h.Difference != "" {
			t.Error(h.Difference)
		}
	}
}

// The files that a host has got are still the launcher's, until somebody there writes them.
func TestAdditionsFollowTheProject(t *testing.T) {
	h := newTwoHosts(t, "loop")
	h.write(h.root, "images=1")
	h.run("images=1 run.json=1 labels/a=1 labels/bad=1 names=1")
	if !strings.Contains(h.Notes[0], "with the launcher's labels/a, labels/bad") {
		t.Errorf("the note is %q", h.Notes)
	}

	// The agent is killed, and the user copies one file there.
	h.write(h.root, "names=1")
	h.run("images=1 run.json=2 labels/a=1 names=1")
	h.has(h.root, "images=1 labels/a=1 names=1 run.json=2")

	h.writeInRun(h.root, "labels/model=1")
	h.check(h.Leave())
	h.has(h.root, "images=1 labels/model=1 names=1")
}

func TestResultsStayInACopy(t *testing.T) {
	h := newTwoHosts(t, "loop")
	h.run("data/a=1 model=old same=1 out/")
	h.write(h.Dir, "model=trained out/curve=1")
	h.writeInRun(h.Dir, "same=1")
	h.check(h.Leave())
	h.has(h.Dir, "model=trained out/curve=1 same=1")

	h.write(h.home, "out/essay=1 words/a=1")
	h.run("data/a=1")
	h.has(h.Dir, "data/a=1 model=trained out/curve=1 same=1 words/a=1")
}

func TestAnotherRunKeepsTheCopy(t *testing.T) {
	h := newTwoHosts(t, "loop")
	h.run("data/a=1")
	second, err := h.installer.Prog.Data.Settle(h.Delivery, "", h.root, nil)
	h.check(err)

	h.check(h.Leave())
	h.has(h.Dir, "data/a=1")
	h.check(second.Leave())
	h.has(h.Dir, "")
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
	q := data.inquiry("other")
	delivery, err := in.deliver(t.Context(), "other", q.answer(), func(archive string) (string, error) { return archive, nil })
	h.check(err)

	_, err = data.Settle(delivery, "", h.root, nil)
	h.check(err)
	h.has(h.root, "data/a=1 data/b=1 run.json=1")
}

func TestResultsAreNotData(t *testing.T) {
	h := newTwoHosts(t, "loop")
	h.writeInRun(h.home, "model=1")
	h.run("model=2 data/a=1")
	if h.Dir != h.Copy {
		t.Errorf("another project's result has led the workers to %s", h.Dir)
	}

	// The launcher's model is newer than the one that a run has left there.
	h.write(h.root, "out/plan=1")
	h.writeInRun(h.root, "out/curve=1 out/model=1")
	h.launch("out/plan=1 out/model=22")
	model := h.installer.Prog.Data.inventory().Files["out/model"]
	model.Modified = time.Now().Add(time.Hour).UnixNano()
	h.installer.Prog.Data.inventory().Files["out/model"] = model
	h.deliver("other")
	if h.Difference != "" {
		t.Errorf("the host's result is named: %s", h.Difference)
	}
	h.has(h.root, "out/curve=1 out/model.~1~=1 out/model=22 out/plan=1")

	// What the user writes later is data again.
	h.write(h.root, "out/curve=2")
	h.check(os.Chtimes(filepath.Join(h.root, "out/curve"), time.Time{}, time.Now().Add(time.Hour)))
	h.run("out/plan=1")
	if h.differences() != "only there: out/curve" {
		t.Errorf("got %q", h.Difference)
	}
}

// The host has the data, but the user has edited the script.
func TestHostHasOtherCode(t *testing.T) {
	h := newTwoHosts(t, "train.py")
	const own = ".env=1 data/a=own net.py=1 train.py=1"
	h.write(h.root, own+" ../beside/a=1")

	h.run("data/a=own net.py=1 train.py=1")
	if h.Copy != "" {
		t.Errorf("equal code is not used: %v", h.Notes)
	}

	for _, edited := range []string{"train.py=1", "train.py=2"} {
		h.run("data/a=own " + edited)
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
	h.run("data/a=own pkg/net.py=1 train.py=3")
	for _, name := range large {
		if h.Dir != h.root || !exists(filepath.Join(h.Copy, name)) {
			t.Errorf("workers start in %s, and %s lacks %s", h.Dir, h.Copy, name)
		}
	}
	if got := entryNames(filepath.Join(h.Copy, "pkg")); !slices.Equal(got, []string{"net.py", "weights"}) {
		t.Errorf("the package has %v", got)
	}
}

func TestCopyStandsInForACheckout(t *testing.T) {
	h := newTwoHosts(t, "train.py")
	h.write(h.root, ".env=1 net.py=1 train.py=1 ../beside/a=1")
	h.writeInRun(h.root, "last=1")

	h.run("data/good=1 train.py=2")
	h.has(h.Dir, ".env=1 data/good=1 last=1 train.py=2")
	h.has(filepath.Join(h.Dir, "../beside"), "a=1")
	h.has(h.root, ".env=1 last=1 net.py=1 train.py=1")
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
}

func TestOtherEnvironmentIsNamed(t *testing.T) {
	s := Script{Python: "python3", Found: "/home/a/venv/bin/python3", Project: Project{Home: "/home/a"}, InEnvironment: true}
	for python, named := range map[string]bool{s.Found: false, "/users/a/venv/bin/python3": false, "/usr/bin/python3": true} {
		if note := s.NoteOn(python); strings.Contains(note, python) != named {
			t.Errorf("%s: note %q", python, note)
		}
	}
}
