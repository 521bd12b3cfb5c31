package datafiles

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic"
)

type project struct {
	*testing.T
	Scope
}

func newProject(t *testing.T) project {
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_STATE_HOME", "")
	t.Setenv("XDG_CACHE_HOME", "")
	return project{t, Scope{Dir: t.TempDir()}}
}

func (p project) check(err error) {
	p.Helper()
	if err != nil {
		p.Fatal(err)
	}
}

// do carries out actions: "name=text" writes a file, "-name" removes it, "name/" lists a folder, and "name" reads a file.
func (p project) do(actions string) {
	p.Helper()
	for action := range strings.FieldsSeq(actions) {
		name, text, isWrite := strings.Cut(action, "=")
		var err error
		switch {
		case isWrite:
			p.check(os.MkdirAll(filepath.Dir(p.path(name)), 0o700))
			err = os.WriteFile(p.path(name), []byte(text), 0o600)
		case name[0] == '-':
			err = os.RemoveAll(p.path(name[1:]))
		case strings.HasSuffix(name, "/"):
			_, err = os.ReadDir(p.path(name))
		default:
			_, err = os.ReadFile(p.path(name))
		}
		p.check(err)
	}
}

// awaitFileClock returns once a written file gets a later time. The times of files follow a coarser clock than time.Now.
func (p project) awaitFileClock(after time.Time) {
	p.Helper()
	probe := filepath.Join(p.TempDir(), "probe")
	for {
		p.check(os.WriteFile(probe, []byte("now"), 0o600))
		info, err := os.Stat(probe)
		if p.check(err); info.ModTime().After(after) {
			return
		}
	}
}

// run acts as a program that resumes from a checkpoint with these files. It returns the first answer that refuses, or the last.
func (p project) run(actions string, earlier json.RawMessage, isOtherCommand bool) elastic.InputsAnswer {
	p.Helper()
	inputs := WatchInputs(p.Scope)
	defer inputs.Close()

	question := elastic.InputsQuestion{Earlier: earlier, IsOtherCommand: isOtherCommand}
	answer, err := inputs.Answer(question)
	if p.check(err); answer.OtherData != "" {
		return answer
	}

	p.awaitFileClock(inputs.began)
	p.do(actions)
	question.HasStep = true
	answer, err = inputs.Answer(question)
	p.check(err)
	return answer
}

func TestResumeOnOtherFiles(t *testing.T) {
	const files = "labels.txt=1 other.txt=2 notes.txt=3 run.yaml=4 train.py=5 img/a/1.png=6 img/a/2.png=7 img/b/3.png=8 runs/old.pt=9 runs/best.pt=0"
	for _, tt := range []struct {
		what, first, between, second string
		isOtherCommand               bool
		data, settings               string
	}{
		{what: "nothing has changed", first: "labels.txt img/ img/a/1.png", second: "labels.txt img/ img/b/3.png"},
		{what: "corrected labels", first: "labels.txt", between: "labels.txt=9", data: "changed: labels.txt"},
		{what: "a fresh copy", first: "labels.txt", between: "-labels.txt labels.txt=1", second: "labels.txt"},
		{what: "files that it does not read", first: "labels.txt train.py", between: "notes.txt=0 train.py=0 new.txt=0 img/a/1.png=0", second: "labels.txt train.py"},
		{what: "a file that it writes", first: "curve.csv=1 curve.csv", between: "curve.csv=22", second: "curve.csv"},
		{what: "settings", first: "run.yaml", between: "run.yaml=0", second: "run.yaml", settings: "run.yaml has changed"},
		{what: "a sample of a listed folder", first: "img/ img/a/1.png", between: "img/b/3.png=0", data: "changed: img/b/3.png"},
		{what: "a sample beside those that it has read", first: "img/a/1.png img/a/2.png", between: "img/b/3.png=0", data: "changed: img/b/3.png"},
		{what: "other samples", first: "img/ img/a/1.png", between: "-img/b/3.png img/b/4.png=0", second: "img/ img/a/1.png",
			data: "missing: img/b/3.png; new: img/b/4.png"},
		{what: "a file beside its first weights", first: "runs/old.pt", between: "runs/best.pt=1", second: "runs/old.pt"},
		{what: "another file", first: "labels.txt", second: "other.txt", isOtherCommand: true, data: "missing: labels.txt; new: other.txt"},
		{what: "a file in place of a removed one", first: "labels.txt", between: "-labels.txt", second: "other.txt", data: "missing: labels.txt; new: other.txt"},
		{what: "another shard comes first", first: "labels.txt", second: "other.txt"},
		{what: "moved data", first: "labels.txt", between: "-labels.txt data/labels.txt=1", second: "data/labels.txt", isOtherCommand: true},
		{what: "no first weights", first: "labels.txt runs/old.pt", between: "-runs", second: "labels.txt", isOtherCommand: true},
		{what: "a further validation set", first: "labels.txt", second: "labels.txt other.txt", isOtherCommand: true},
	} {
		t.Run(tt.what, func(t *testing.T) {
			p := newProject(t)
			p.do(files)
			first := p.run(tt.first, nil, false)
			p.do(tt.between)
			if got := p.run(tt.second, first.Files, tt.isOtherCommand); got.OtherData != tt.data || got.OtherSettings != tt.settings {
				t.Errorf("got %q and %q, want %q and %q; the checkpoint has %s", got.OtherData, got.OtherSettings, tt.data, tt.settings, first.Files)
			}
		})
	}
}

func TestDataOutsideOfTheProject(t *testing.T) {
	p := newProject(t)
	labels := filepath.Join(t.TempDir(), "labels")
	p.Named = []string{labels}
	p.do(labels + "=1 " + labels + "2=1")
	first := p.run(labels+" "+labels+"2", nil, false)

	p.do(labels + "=2 " + labels + "2=2")
	if got := p.run("", first.Files, false); got.OtherData != "changed: "+labels {
		t.Errorf("got %q", got.OtherData)
	}
}

// A program loads its best model at the start, and saves a better one later.
func TestResultThatIsRead(t *testing.T) {
	p := newProject(t)
	p.do("best.pt=1")
	first := p.run("best.pt", nil, false)

	p.do("best.pt=2")
	info, err := os.Stat(p.path("best.pt"))
	p.check(err)
	Written{p.path("best.pt"): {Modified: info.ModTime()}}.Record()
	if got := p.run("best.pt", first.Files, false); got.OtherData != "" {
		t.Errorf("got %q", got.OtherData)
	}
}

func TestAllFilesCountWithoutAWatch(t *testing.T) {
	p := newProject(t)
	p.do("labels.txt=1 data/a=1 nohup.out=1")
	inputs := WatchInputs(p.Scope)
	inputs.Close()
	first, err := inputs.Answer(elastic.InputsQuestion{HasStep: true})
	p.check(err)

	p.do("labels.txt=2 data/a=2 nohup.out=2")
	if got := p.run("", first.Files, false); got.OtherData != "changed: data/a, labels.txt" {
		t.Errorf("got %q", got.OtherData)
	}
}

func FuzzEarlierFiles(f *testing.F) {
	f.Add(`[{"name":"labels","size":1,"sum":"0","folder":"a"}]`)
	f.Add(`[{"name":"/dev/zero","size":0,"sum":"0"}]`)
	f.Add(`{`)
	f.Fuzz(func(t *testing.T, earlier string) {
		inputs := WatchInputs(newProject(t).Scope)
		defer inputs.Close()
		_, err := inputs.Answer(elastic.InputsQuestion{Earlier: []byte(earlier), HasStep: true})
		if err == nil && !json.Valid([]byte(earlier)) {
			t.Errorf("%q was accepted", earlier)
		}
	})
}
