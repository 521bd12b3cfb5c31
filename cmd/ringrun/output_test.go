package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/checks"
)

func TestDetach(t *testing.T) {
	parallel(t)
	for _, hosts := range []string{"localhost:3", "a:2,b"} {
		t.Run(hosts, func(t *testing.T) {
			s := newStage(t).withHosts()
			state := t.TempDir()
			s.env = append(s.env, "XDG_STATE_HOME="+state, "TEST_SESSION=1")
			s.ringrun("-H", hosts, "-detach", trainerProg(t)).ends(0,
				`^ringrun: 3 workers keep running without this launcher; see ringrun status \d+\.\d`)
			follow := s.ringrun("logs", "-f")
			follow.until(3, `^\[\d\] step \d1$`)
			if err := os.RemoveAll(filepath.Join(s.dir, "ringrun")); err != nil { // XDG_RUNTIME_DIR, when the user has logged out
				t.Fatal(err)
			}
			s.ringrun("status").ends(0, `^2 +p2-\w+`)
			s.ringrun("logs").ends(0, `^\[0\] step 1$`, `^\[2\] step 1$`)
			s.ringrun("stop").ends(0, `^ringrun: asking 3 peers to end$`)
			follow.ends(0)
			s.ringrun("status").ends(2, `this user has no live run on this host`)
			logs, _ := filepath.Glob(filepath.Join(state, "ringrun", "*", "worker-2.log"))
			if len(logs) != 1 {
				t.Fatalf("logs of worker 2: %q", logs)
			}
			if b, err := os.ReadFile(logs[0]); err != nil || !strings.HasPrefix(string(b), "step 1\nstep 11\n") {
				t.Errorf("%s: %.40q, %v", logs[0], b, err)
			}
		})
	}
}

func TestDetachRefusesAHostThatKillsAtLogout(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	s.env = append(s.env, "XDG_SESSION_ID=7")
	for host, kills := range map[string]string{"a": "false", "b": "true"} {
		bin := filepath.Join(envOf(s, "TEST_HOSTS"), host, "bin")
		if err := os.MkdirAll(bin, 0o700); err != nil {
			t.Fatal(err)
		}
		writeFile(t, filepath.Join(bin, "busctl"), "#!/bin/sh\necho b "+kills+"; echo as 0; echo 'as 1 \"another\"'\n", 0o700)
	}

	s.ringrun("-H", "a,b", "-detach", trainerProg(t)).ends(1, `^ringrun: -detach: host b would kill its workers .*KillUserProcesses=no`)
	s.nothingLeft()
	s.ringrun("-H", "a,b", workerProg(t)).ends(0)

	s.env = append(s.env, "PATH="+filepath.Join(envOf(s, "TEST_HOSTS"), "b", "bin")+":"+os.Getenv("PATH"))
	s.ringrun("-n", "2", "-detach", trainerProg(t)).ends(1, `^ringrun: -detach: this host would kill its workers .*KillUserProcesses=no`)
	s.nothingLeft()
	s.ringrun("-n", "2", workerProg(t)).ends(0)
}

func TestOutput(t *testing.T) {
	parallel(t)
	s := newStage(t)
	dir := filepath.Join(t.TempDir(), "out")
	s.ringrun("-n", "2", "-output", dir, workerProg(t), "-long", "10").ends(0, `^\[1\] xxxxxxxxxx\.$`)
	b, err := os.ReadFile(filepath.Join(dir, "worker-1.log"))
	if err != nil || !strings.Contains(string(b), "xxxxxxxxxx.\nno end\n") {
		t.Errorf("worker 1 wrote %q, %v", b, err)
	}
	s.ringrun("-output", "/proc/none", workerProg(t)).ends(1, `^ringrun: worker 0 cannot start on host localhost: create the output directory: `)
}

// With -log-format json nothing that a run writes is anything but an object: not
// what its workers print, not the error at the end.
func TestRunInObjects(t *testing.T) {
	parallel(t)
	for _, tt := range []struct {
		args   []string
		status int
		msg    string
		worker bool
	}{
		{[]string{"-n", "2", workerProg(t)}, 0, "view 2: 2 peers", true},
		{[]string{"-n", "1", "no-such-program"}, 1, "no-such-program", false},
	} {
		text := newStage(t).ringrun(append([]string{"-log-format", "json"}, tt.args...)...).ends(tt.status)
		said, line := false, false
		for _, o := range checks.DecodeLines(t, text) {
			msg, _ := o["msg"].(string)
			said = said || strings.Contains(msg, tt.msg)
			_, ok := o["line"].(string)
			line = line || ok && o["stream"] == "stdout"
		}
		if !said || line != tt.worker {
			t.Errorf("%v: %q %v, line of a worker %v:\n%s", tt.args, tt.msg, said, line, text)
		}
	}
}

// A run goes on though its output cannot be kept. The launcher says so, and the
// worker that it is about, to whoever asks.
func TestOutputLost(t *testing.T) {
	parallel(t)
	const full = "/dev/full"
	if _, err := os.Stat(full); err != nil {
		t.Skip(err)
	}
	s := newStage(t)
	out := t.TempDir()
	if err := os.Symlink(full, filepath.Join(out, "worker-1.log")); err != nil {
		t.Fatal(err)
	}
	l := s.ringrun("-n", "2", "-output", out, trainerProg(t))
	l.until(1, `^ringrun: \S+/worker-1.log: no space left on device: the output of worker 1 is not saved until the file can be written again; training continues$`)
	lost := regexp.MustCompile(`(?m)^\d+ bytes that p1-\w+ printed are missing in \S+/worker-1.log on host \S+: no space left on device$`)
	eventually(t, "a status that says what is lost", func() bool { return lost.MatchString(s.ringrun("status").ends(0)) })
	l.signal(syscall.SIGTERM)
	l.ends(128+int(syscall.SIGTERM), `^ringrun: \d+ bytes that worker 1 printed are missing in \S+: no space left on device$`)
}

// TestDetachedRunsShareCheckpoints checks that only a run on the same data is kept out of a directory in use.
func TestDetachedRunsShareCheckpoints(t *testing.T) {
	parallel(t)
	s := newStage(t)
	s.env = append(s.env, "XDG_STATE_HOME="+t.TempDir())
	launch := func(option string, args ...string) *command {
		return s.ringrun(append([]string{option, "-checkpoint", filepath.Join(s.dir, "saved"), trainerProg(t)}, args...)...)
	}

	launch("-detach", "-data", "1000").ends(0)
	defer func() { s.ringrun("stop").ends(0) }()

	launch("-checkpoint-anew", "-data", "1000").ends(1, `in use|another run`)
	launch("-checkpoint-anew", "-steps", "3").ends(0, `which another command has started`)
}
