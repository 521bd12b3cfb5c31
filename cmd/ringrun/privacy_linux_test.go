package main

import (
	"bytes"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/checks"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// silentServer returns the address of a UDP socket that never answers.
func silentServer(t *testing.T) string {
	t.Helper()
	c, err := net.ListenPacket("udp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c.LocalAddr().String()
}

func TestMistakesShowNoPassword(t *testing.T) {
	parallel(t)
	s := newStage(t)
	check := func(l *command, status int) {
		t.Helper()
		if text := l.ends(status, `(?i)turn|stun|line 1 has bytes that are not text`); strings.Contains(text, "hunter2") {
			t.Errorf("%q: %s", l.cmd.Args[1:], text)
		}
	}
	for _, args := range []string{
		"-turn alice:hunter2", "--turn=127.0.0.1@alice:hunter2", "-stun alice:hunter2", "-stun alice:hunter2@127.0.0.1", "-trun=alice:hunter2",
		"kubernetes -turn alice:hunter2", "doctor -turn=alice:hunter2", "chaos -stun alice:hunter2", "-env RINGRUN_TURN=alice:hunter2",
	} {
		check(s.ringrun(append(strings.Fields(args), "true")...), 2)
	}
	for _, line := range []string{"turn: alice:hunter2", "stun: [alice:hunter2]", "turn: alice:hunter2\xfc@127.0.0.1"} {
		check(s.ringrun("-config", checks.TempFile(t, line, 0o600), "true"), 2)
	}
	for _, v := range []string{"RINGRUN_TURN=hunter2", "RINGRUN_STUN=alice:hunter2"} {
		check(s.start(exec.Command("env", v, trainerProg(t))), 1)
	}
	s.env = append(s.env, "RINGRUN_TURN=alice:hunter2")
	check(s.ringrun("true"), 2)
}

// The password of a TURN server reaches the workers, and is on no command line, in no output and in no file.
func TestRunShowsNoPassword(t *testing.T) {
	parallel(t)
	s := newStage(t)
	server := silentServer(t)
	s.env = append(s.env, "RINGRUN_TURN=alice:hunter2@"+server)
	in := func(name string) string { return filepath.Join(s.dir, name) }
	l := s.ringrun("-n", "2", "-transport", "rtc", "-log", "debug", "-output", in("logs"), "-trace", in("trace"),
		"-audit", in("audit"), "-checkpoint", in("checkpoints"), "-checkpoint-every", "1", trainerProg(t), "-data", "1000", "-leave")
	l.until(1, `turn:`+server+`\S* does not answer`)
	eventually(t, "a checkpoint", func() bool { all, _ := filepath.Glob(in("checkpoints/[^.]*")); return len(all) > 0 })
	texts := map[string]string{"status": s.ringrun("status", "-json").ends(0), "ticket": s.ringrun("ticket").ends(0)}
	for pid, args := range s.left() {
		texts["command line of "+pid] = args
	}
	l.signal(syscall.SIGTERM)
	texts["output"] = l.wait()
	for where, text := range texts {
		if strings.Contains(text, "hunter2") {
			t.Errorf("%s: %s", where, text)
		}
	}
	err := filepath.WalkDir(s.dir, func(name string, _ fs.DirEntry, err error) error {
		if b, _ := os.ReadFile(name); bytes.Contains(b, []byte("hunter2")) {
			t.Errorf("%s has the password", name)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

// What a run creates is private, and what was there keeps its mode.
func TestFilesArePrivate(t *testing.T) {
	parallel(t)
	for _, existed := range []bool{false, true} {
		s := newStage(t)
		in := func(name string) string { return filepath.Join(s.dir, name) }
		run := func(script string, args ...string) *command {
			return s.start(exec.Command("sh", append([]string{"-c", "umask 022; cd; " + script}, args...)...))
		}
		file, folder := "600", "700"
		if existed {
			run("mkdir logs checkpoints; touch audit trace later logs/worker-0.log").ends(0)
			file, folder = "644", "755"
		}
		self, err := os.Executable()
		if err != nil {
			t.Fatal(err)
		}
		l := run(`exec "$0" -output logs -trace trace -audit audit -checkpoint checkpoints -checkpoint-every 1h "$1" -data 1000 -leave`, self, trainerProg(t))
		check := func(pattern, want string) {
			t.Helper()
			var names []string
			eventually(t, pattern, func() bool { names, _ = filepath.Glob(in(pattern)); return len(names) > 0 })
			if st, err := os.Stat(names[0]); err != nil {
				t.Error(err)
			} else if got := fmt.Sprintf("%o", st.Mode().Perm()); got != want {
				t.Errorf("%s has mode %s, want %s", names[0], got, want)
			}
		}
		check("checkpoints/.*.run", "600")
		eventually(t, "a step in the audit file", func() bool { b, _ := os.ReadFile(in("audit")); return bytes.Count(b, []byte("\n")) > 1 })
		run(`exec "$0" trace -for 1s -o later`, self).wait()
		l.signal(syscall.SIGTERM)
		l.wait()
		for pattern, want := range map[string]string{
			"checkpoints": folder, "checkpoints/[^.]*": "600", "logs": folder, "logs/*": file, "audit": file, "trace": file, "later": file,
		} {
			check(pattern, want)
		}
	}
}

// On a host with two networks, a run has sockets only on loopback and on the network that it is given.
func TestListensWhereTold(t *testing.T) {
	parallel(t)
	self, err := os.Executable()
	if _, missing := exec.LookPath("ss"); missing != nil {
		t.Skip(missing)
	} else if err != nil {
		t.Fatal(err)
	}
	n := newNetwork(t)
	for _, tt := range []struct{ options, want string }{
		{"-transport auto", "127.0.0.1"}, {"-transport rtc", "127.0.0.1"}, {"-transport rtc -network tob", "10.77.2.1"},
	} {
		l := newStage(t).start(n.command("r", slices.Concat([]string{self, "-n", "2"}, strings.Fields(tt.options), []string{trainerProg(t)})...))
		l.until(2, `^\[\d\] step 1$`)
		out, err := n.command("r", "ss", "-Hlntu").Output()
		if err != nil || !bytes.Contains(out, []byte(tt.want+":")) {
			t.Errorf("%s: nothing listens at %s: %v\n%s", tt.options, tt.want, err, out)
		}
		for line := range strings.Lines(string(out)) {
			if host, _, _ := net.SplitHostPort(strings.Fields(line)[4]); host != tt.want && host != "127.0.0.1" && host != "::1" {
				t.Errorf("%s: %s", tt.options, line)
			}
		}
		l.signal(syscall.SIGTERM)
		l.wait()
	}
}

// Without a folder for state, the secret is not written to the current one, even for a moment.
func TestNoStateFolder(t *testing.T) {
	parallel(t)
	s := newStage(t)
	s.env = append(s.env, "HOME="+checks.TempFile(t, "", 0o600), "XDG_CACHE_HOME=", "XDG_RUNTIME_DIR=")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	untouched := time.Unix(1e9, 0)
	if err := os.Chtimes(s.dir, untouched, untouched); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self, "-n", "2", "-port", strconv.Itoa(ringtest.FreePorts(t, 2)), trainerProg(t), "-steps", "3")
	cmd.Dir = s.dir
	s.start(cmd).ends(0, `the secret of this run cannot be recorded here`)
	if st, err := os.Stat(s.dir); err != nil || !st.ModTime().Equal(untouched) {
		left, _ := os.ReadDir(s.dir)
		t.Errorf("the run has written to the current folder, and left %v: %v", left, err)
	}
}
