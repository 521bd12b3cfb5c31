package remote

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestScriptAt(t *testing.T) {
	for _, tt := range []struct {
		args   string
		at     int
		module bool
	}{
		{"train.py -m 3", 0, false},
		{"-u -O train.py", 2, false},
		{"-W ignore -Xdev -uX utf8 train.py", 5, false},
		{"--check-hash-based-pycs never train.py", 2, false},
		{"-u -m pkg.train", -1, true},
		{"-umpkg.train", -1, true},
		{"-c pass", -1, false},
		{"- x", -1, false},
		{"", -1, false},
	} {
		if at, module := scriptAt(strings.Fields(tt.args)); at != tt.at || module != tt.module {
			t.Errorf("python %s: the script is at %d, -m %t; want %d, %t", tt.args, at, module, tt.at, tt.module)
		}
	}
}

// project returns a Script in a folder with these files.
func project(t *testing.T, files ...string) *Script {
	t.Helper()
	dir := t.TempDir()
	for _, name := range files {
		name = filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte("text"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	p, err := FindProgram(filepath.Join(dir, files[0]), []string{"--lr", "1"})
	if err != nil {
		t.Fatal(err)
	}
	return p.Script
}

func TestWhatComesAlong(t *testing.T) {
	s := project(t, "train.py", "notes.txt", "pkg/net.py", "pkg/__pycache__/net.pyc", ".env", ".git/HEAD", "venv/pyvenv.cfg", "saved/1.ckpt", "data/big", "data/small")
	if err := os.Truncate(filepath.Join(s.Folder, "data/big"), entryBytes+1); err != nil {
		t.Fatal(err)
	}
	s.Omit = []string{filepath.Join(s.Folder, "saved")}
	all, err := s.files()
	if err != nil || !slices.Equal(all.names, []string{"notes.txt", "pkg", "pkg/net.py", "train.py"}) || !slices.Equal(all.left, []string{"data"}) {
		t.Errorf("%v come along, %v are too large, error %v", all.names, all.left, err)
	}
	s.Home = s.Folder
	if all, err := s.files(); err != nil || !slices.Equal(all.names, []string{"train.py"}) {
		t.Errorf("of a home folder %v come along, error %v", all.names, err)
	}
}

// An executable .py file is copied by itself, like any program, unless it imports ringrun.
func TestExecutableScript(t *testing.T) {
	file := filepath.Join(t.TempDir(), "run.py")
	for text, want := range map[string]bool{"import os # for ringrun's workers\n": false, "import os\n": false, "import torch, ringrun\n": true} {
		if err := os.WriteFile(file, []byte("#!/usr/bin/python3\n"+text), 0o700); err != nil {
			t.Fatal(err)
		}
		if p, err := FindProgram(file, nil); err != nil || (p.Script != nil) != want {
			t.Errorf("%q: Script is %+v, error %v; want one: %t", text, p.Script, err, want)
		}
	}
}

// A host of another kind comes late, after the user has edited the script. It gets what the others run.
func TestProjectIsPackedOnce(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	s := project(t, "train.py")
	in := &Installer{Prog: Program{Script: s}}
	self, _ := os.Executable()
	loader, _ := linkageOf(self)

	var packed []entry
	for _, glibc := range []int{100, 101} {
		paths, err := in.Build(t.Context(), &Remote{platform: ThisPlatform, libc: libc{[]string{loader}, []int{glibc}}})
		if err != nil {
			t.Fatal(err)
		}
		packed = append(packed, entryAt(paths[1]))
		if err := os.WriteFile(s.File, []byte("edited"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if packed[0] != packed[1] {
		t.Error("the hosts get different files")
	}
}
