package main

import (
	"bytes"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
)

// A copy that was cut off goes on where it was, in the same run of ringrun.
func TestCopyGoesOn(t *testing.T) {
	parallel(t)
	s := newStage(t).withNewHosts()
	s.ringrun("-H", "cut", workerProg(t), "-env").ends(0,
		`^ringrun: host cut: copy \S+: interrupted: client_loop: send disconnect: Broken pipe; trying again$`,
		`^ringrun: copying \S+ \(\d+ MB, resuming after [1-9]\d* MB\) to cut$`, `^\[0\] HOME=`)
	if left, _ := filepath.Glob(envOf(s, "TEST_HOSTS") + "/cut/.cache/ringrun/*/*.part.*"); len(left) > 0 {
		t.Errorf("left behind: %q", left)
	}
}

// What another ringrun has left is gone on with, and found out if it is damaged.
func TestCopyOfAnother(t *testing.T) {
	r, p, out := cachedHost(t)
	here, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	part := p.In(r.Dir) + ".part." + here + ".999999999" // no process has that number
	whole, err := os.ReadFile(p.Path)
	if err != nil {
		t.Fatal(err)
	}
	for name, tt := range map[string]struct {
		left []byte
		want []string
	}{
		"good":     {whole[:1e6], []string{"resuming after 1 MB"}},
		"damaged":  {make([]byte, 1e6), []string{"resuming after 1 MB", "arrived damaged", "trying again", "copying prog (2 MB) to here"}},
		"too long": {make([]byte, 3e6), []string{"copying prog (2 MB) to here"}},
	} {
		os.RemoveAll(r.Dir)
		if err := os.MkdirAll(filepath.Dir(part), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(part, tt.left, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := out.Truncate(0); err != nil {
			t.Fatal(err)
		}
		if err := r.Put(t.Context(), p, "", console.NewPrinter(out, out)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		said, err := os.ReadFile(out.Name())
		if err != nil {
			t.Fatal(err)
		}
		rest := string(bytes.TrimLeft(said, "\x00")) // what was there before is a hole
		for _, w := range tt.want {
			_, after, ok := strings.Cut(rest, w)
			if !ok {
				t.Errorf("%s: no %q in:\n%s", name, w, said)
			}
			rest = after
		}
		if got, err := os.ReadFile(p.In(r.Dir)); err != nil || !bytes.Equal(got, whole) {
			t.Errorf("%s: a copy of %d bytes, %v", name, len(got), err)
		}
	}
}

func TestDiskFull(t *testing.T) {
	parallel(t)
	s := newStage(t).withNewHosts()
	bin := filepath.Join(envOf(s, "TEST_HOSTS"), "full", "bin")
	if err := os.MkdirAll(bin, 0o700); err != nil {
		t.Fatal(err)
	}
	df := "#!/bin/sh\necho Filesystem 1024-blocks Used Available Capacity Mounted on\necho /dev/my disk 1000 990 10 99% /\n"
	writeFile(t, filepath.Join(bin, "df"), df, 0o700)
	s.ringrun("-H", "full", workerProg(t)).ends(1, `^ringrun: host full: copy \S+: the disk with \S+/full/\.cache/ringrun has \d+ bytes left, `+
		`and \d+ MB are needed: make room there, or name a directory on another disk: -cache DIR \(ringrun doctor `)
	if left, _ := filepath.Glob(envOf(s, "TEST_HOSTS") + "/full/.cache/ringrun/*/*"); len(left) > 0 {
		t.Errorf("left behind: %q", left)
	}
	self, err := selfFile()
	if err == nil {
		err = keepCopy(self, filepath.Join(s.dir, "there")) // TestCopyGoesOn copies ringrun itself
	}
	if err != nil {
		t.Fatal(err)
	}
	s.ringrun("-H", "a", "-cache", filepath.Join(s.dir, "there"), workerProg(t)).ends(0)
	if copies, _ := filepath.Glob(s.dir + "/there/*/worker"); len(copies) != 1 {
		t.Errorf("-cache: copies %q", copies)
	}
	s.ringrun("-H", "a", "-cache", "there", workerProg(t)).ends(2, `-cache there: expected a path that begins with /`)
}

// cachedHost is a host that the ssh of the tests reaches, and a file for it.
func cachedHost(t *testing.T) (*remote.Remote, remote.File, *os.File) {
	t.Helper()
	s := newStage(t).withNewHosts()
	for _, name := range []string{"PATH", "TEST_HOSTS", "HOME"} {
		t.Setenv(name, envOf(s, name))
	}
	g, err := proc.StartGuard()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(g.Close)
	logins := remote.NewLogins(console.NewPrinter(os.Stdout, os.Stderr), false)
	t.Cleanup(logins.Close)
	r, err := (&remote.Installer{Guard: g, Logins: logins}).Reach(t.Context(), hosts.Host{Name: "here"})
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(s.dir, "prog")
	if err := os.WriteFile(file, noise(2e6), 0o700); err != nil {
		t.Fatal(err)
	}
	p, err := remote.NewFile(file)
	if err != nil {
		t.Fatal(err)
	}
	out, err := os.Create(filepath.Join(s.dir, "said"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { out.Close() })
	return r, p, out
}

func noise(n int64) []byte {
	b := make([]byte, n)
	rand.Read(b) // never fails: see its documentation
	return b
}
