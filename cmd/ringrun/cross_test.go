package main

import (
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
)

var crossed = flag.Bool("cross", false, "also build ringrun for another platform and run it, which takes a minute")

// withUname gives a host another answer to uname.
func (s *stage) withUname(host, answer string) *stage {
	s.t.Helper()
	bin := filepath.Join(envOf(s, "TEST_HOSTS"), host, "bin")
	if err := os.MkdirAll(bin, 0o700); err != nil {
		s.t.Fatal(err)
	}
	system, machine, _ := strings.Cut(answer, " ")
	script := "#!/bin/sh\ncase $1 in\n-s) echo " + system + " ;;\n-m) echo " + machine + " ;;\n*) echo somewhere ;;\nesac\n"
	writeFile(s.t, filepath.Join(bin, "uname"), script, 0o700)
	return s
}

func TestOtherPlatform(t *testing.T) {
	parallel(t)
	s := newStage(t).withNewHosts().withUname("apple", "Darwin arm64")
	s.ringrun("-H", "localhost,apple", workerProg(t)).ends(1,
		`^ringrun: host apple is darwin/arm64, and \S+/worker is for `+remote.ThisPlatform+`: give its Go code \(a folder with a main package\), `+
			`which is then built for each host, or an executable for darwin/arm64 \(ringrun doctor `)
	if _, err := os.Stat("/usr/bin/go"); err == nil {
		return // cannot be taken from PATH
	}
	ssh, _, _ := strings.Cut(envOf(s, "PATH"), ":")
	s.env = append(s.env, "PATH="+ssh+":/usr/bin:/bin")
	script := filepath.Join(s.dir, "anywhere")
	writeFile(t, script, "#!/bin/sh\nexit 3\n", 0o700)
	s.ringrun("-H", "apple", script).ends(1, `^ringrun: host apple is darwin/arm64: no go command in PATH to build ringrun for it: install Go, `+
		`or put ringrun of that platform and the same version here: \S+/ringrun-darwin-arm64 \(ringrun doctor `)
}

// Both are built for the host, and run there. The 32-bit cousin of this host's
// processor needs no other machine.
func TestCrossBuild(t *testing.T) {
	switch {
	case remote.ThisPlatform != "linux/amd64":
		t.Skipf("%s runs no programs of another platform", remote.ThisPlatform)
	case !*crossed:
		t.Skip("without -cross")
	}
	s := newStage(t).withNewHosts().withUname("old", "Linux i686")
	s.ringrun("-H", "localhost,old", "./testdata/worker", "-env").ends(0,
		`^ringrun: building ./testdata/worker for linux/386; `, `^ringrun: building ringrun for linux/386; `,
		`^ringrun: copying worker .* to old$`, `^\[1\] HOME=.*/old$`)
	copies, _ := filepath.Glob(envOf(s, "TEST_HOSTS") + "/old/.cache/ringrun/*/[a-z]*")
	for _, c := range copies {
		if is, err := remote.PlatformsOf(c); err != nil || !slices.Equal(is, []string{"linux/386"}) {
			t.Errorf("%s is for %s, %v", c, is, err)
		}
	}
	if len(copies) != 2 {
		t.Errorf("copies: %q, want two", copies)
	}
}
