package main

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/launcher"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// Hosts come and go while a run goes on, and the script that tells so has its
// bad moments.
func TestHostsFrom(t *testing.T) {
	idle(t)
	s := newStage(t).withHosts()
	file := filepath.Join(t.TempDir(), "hosts")
	list := func(text string) {
		t.Helper()
		if err := os.WriteFile(file+".new", []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(file+".new", file); err != nil {
			t.Fatal(err)
		}
	}
	list("a slots=1\n")
	l := s.ringrun("-hosts-from", "cat "+file, "-max-n", "3", trainerProg(t))
	l.until(1, `^\[0\] step`)
	list("a:1\nb:2 # new\n")
	l.until(1, `^ringrun: host b is now listed by -hosts-from, with 2 slots$`)
	l.until(1, `^\[1\] step`)
	l.until(1, `^\[2\] step`)
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	l.until(1, `^ringrun: -hosts-from cat .*: cat: .*: No such file or directory; keeping the last list of hosts$`)
	list("dead:1\nb:2\n")
	l.until(1, `^ringrun: -hosts-from cat .*: the script works again$`)
	l.until(1, `^ringrun: host a is no longer listed by -hosts-from: worker 0 is asked to leave$`)
	l.until(2, `^ringrun: .*one more peer: `) // the first way in is gone
	l.until(1, `^ringrun: host dead: ssh: connect to host dead port 22: Connection refused: .*; retrying in \S+s, and for as long as the host is listed$`)
	list("b:1\nc:1\nd:1\ne:1\n")
	l.until(1, `^ringrun: host b has fewer slots: worker 2 is asked to leave$`)
	l.until(1, `^\[4\] step`)
	time.Sleep(launcher.FirstPause / 2) // nothing tells what does not happen
	l.signal(syscall.SIGTERM)
	text := l.ends(128 + int(syscall.SIGTERM))
	if strings.Contains(text, "[5]") {
		t.Errorf("there are more than 3 peers:\n%s", text)
	}
	s.nothingLeft()
}

func TestHostsFromBegin(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	prog := workerProg(t)
	s.ringrun("-hosts-from", "echo a:2; echo oh >&2", prog).ends(0, `^\[1\] together`)
	s.ringrun("-hosts-from", "echo a:2", "-max-n", "1", prog).ends(0, `^\[0\] together`)
	s.ringrun("-hosts-from", "echo oh >&2; exit 3", prog).ends(1, `^ringrun: -hosts-from echo oh >&2; exit 3: oh$`)
	s.ringrun("-hosts-from", "echo", prog).ends(1, `^ringrun: -hosts-from echo: no host is named$`)
	s.ringrun("-hosts-from", "echo", "-H", "a", prog).ends(2, `-hosts-from cannot be used together with -H or -hostfile`)
	l := s.ringrun("-hosts-from", "echo a; sleep 1000", prog)
	s.untilRunning("sleep 1000")
	l.signal(syscall.SIGKILL)
	s.nothingLeft()
}

// The agent of a host is killed, and the host comes back with new workers.
func TestHostComesBack(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	l := s.ringrun("-H", "a:1,b:1", workerProg(t), "-polite")
	for _, w := range l.until(2, `^\[(\d)\] waiting (\d+) (\d+)`) {
		if w[1] == "1" {
			kill(t, w[3], syscall.SIGKILL)
		}
	}
	l.until(1, `^ringrun: lost the agent on host b, and with it worker 1: `)
	l.until(1, `^ringrun: host b: restarting its agent in \S+s$`)
	l.until(1, `^ringrun: view \d+: 2 peers \(p2 joined\)$`)
	l.until(1, `^\[2\] waiting`)
	l.signal(syscall.SIGINT)
	l.ends(128 + int(syscall.SIGINT))
}

// An agent that does not answer is named at once and given up later; until then
// it may come back. The fake ssh becomes the agent, so that stopping it is a cut.
func TestSilentHost(t *testing.T) {
	idle(t)
	s := newStage(t).withHosts()
	l := s.ringrun("-restart", "never", "-lease", "12s", "-H", "a,b", workerProg(t), "-polite")
	agent := ""
	for _, w := range l.until(2, `^\[(\d)\] waiting (\d+) (\d+)`) {
		if w[1] == "1" {
			agent = w[3]
		}
	}
	kill(t, agent, syscall.SIGSTOP)
	l.until(1, `^ringrun: host b has not answered for \d(\.\d)?s: it is unreachable or overloaded; its workers count as lost after 12s$`)
	kill(t, agent, syscall.SIGCONT)
	l.until(1, `^ringrun: host b answers again$`)
	began := time.Now()
	kill(t, agent, syscall.SIGSTOP)
	l.until(1, `^ringrun: lost the agent on host b, and with it worker 1: no answer for 12s: `)
	took := time.Since(began)
	if took < 8*time.Second {
		t.Errorf("host b is given up after %v, want about 12s", took)
	}
	within(t, took, 14*time.Second)
	l.until(1, `^ringrun: view 3: 1 peer \(p1 was lost\)$`)
	l.signal(syscall.SIGINT)
	l.ends(128 + int(syscall.SIGINT))
}

// A launcher that is silent is gone, for all that its agents can know: they end
// their workers.
func TestSilentLauncher(t *testing.T) {
	idle(t)
	s := newStage(t).withHosts()
	l := s.ringrun("-lease", "5s", "-H", "a,b", workerProg(t), "-stubborn", "-child")
	l.until(4, `^\[\d\] waiting`)
	l.signal(syscall.SIGSTOP)
	began := time.Now()
	s.await("end of the workers of a silent launcher", func(left map[string]string) bool {
		maps.DeleteFunc(left, func(_, cmd string) bool { return !strings.Contains(cmd, "stubborn") || strings.Contains(cmd, "-lease") })
		return len(left) == 0
	})
	within(t, time.Since(began), 8*time.Second)
	l.signal(syscall.SIGCONT)
	l.ends(1, `^ringrun: host a: ringrun: no message from the launcher for 5s: stopping its workers on this host$`)
}

// Whoever does not take the output of ringrun for a while does not cut it off.
func TestOutputIsNotTaken(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	idle(t)
	s := newStage(t).withHosts()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("sh", "-c", `"$0" -lease 2s -H a "$1" -long 300000 2>&1 | (sleep 4; cat)`, exe, workerProg(t))
	cmd.Env = s.env
	out, err := cmd.CombinedOutput()
	if text := string(out); err != nil || !strings.Contains(text, "no end") || strings.Contains(text, "answer") {
		t.Errorf("%v; ringrun said:\n%.2000s", err, text[max(0, len(text)-2000):])
	}
}
