package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/slow"
	"golang.org/x/sys/unix"
)

// wrapped writes a script that starts a program, as people have them, and does not
// become it.
func (s *stage) wrapped(prog string) string {
	s.t.Helper()
	name := filepath.Join(s.dir, "start.sh")
	writeFile(s.t, name, "#!/bin/sh\nexport DATA=/data\n'"+prog+"' -leave\nexit $?\n", 0o700)
	return name
}

// Who is told to end by SIGTERM, whichever of the processes hear it, leaves between two
// steps and writes a last checkpoint.
func TestNotice(t *testing.T) {
	group(t)
	for who, tell := range map[string]func(l *command){
		"the launcher": func(l *command) { l.signal(syscall.SIGTERM) },
		"by Ctrl-C":    func(l *command) { l.signal(syscall.SIGINT) },
		"all processes, as at shutdown": func(l *command) {
			l.signal(syscall.SIGTERM) // first, or the run may end before its turn
			for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGHUP} {
				for pid := range l.left() {
					_ = syscall.Kill(atoi(t, pid), sig) // gone already: nothing to do
				}
			}
		},
		"the agent": func(l *command) { kill(t, l.one(" _agent "), syscall.SIGTERM) },
	} {
		t.Run(who, func(t *testing.T) {
			parallel(t)
			s := newStage(t)
			saved := filepath.Join(s.dir, "saved")
			l := s.ringrun("-n", "2", "-grace", "1m", "-checkpoint", saved, "-checkpoint-every", "1h", s.wrapped(trainerProg(t)))
			l.until(2, `^\[\d\] step 11$`)
			tell(l)
			status := 0
			if who == "the agent" {
				status = 1 // nobody has asked the run to stop
			}
			if who == "by Ctrl-C" {
				status = 128 + int(syscall.SIGINT)
				l.until(1, `^ringrun: Ctrl-C: the workers finish their step, write a last checkpoint into .*/saved, and exit; a second signal kills`)
			}
			l.ends(status, `^ringrun: worker 0 has left after step \d+$`, `^ringrun: worker 1 has left after step \d+$`)
			if files, _ := filepath.Glob(filepath.Join(saved, "*.ckpt")); len(files) == 0 {
				t.Error("there is no checkpoint")
			}
		})
	}
}

// At shutdown the launcher may be out of reach before the last step ends.
func TestNoticeWithoutLauncher(t *testing.T) {
	parallel(t)
	s := newStage(t)
	saved := filepath.Join(s.dir, "saved")
	l := s.ringrun("-n", "2", "-grace", "1m", "-checkpoint", saved, "-checkpoint-every", "1h", trainerProg(t), "-leave", "-pause", "1s")
	l.until(2, `^\[\d\] step 1$`)
	agent := l.one(" _agent ")
	l.signal(syscall.SIGSTOP) // or all may have ended before it is killed
	kill(t, agent, syscall.SIGTERM)
	l.signal(syscall.SIGKILL)
	s.gone(agent)
	if files, _ := filepath.Glob(filepath.Join(saved, "*.ckpt")); len(files) == 0 {
		t.Error("there is no checkpoint")
	}
}

// While workers do not come, status lists them with what is known of them, and stop
// ends them all, and their launcher.
func TestStopBeforeTheyAreTogether(t *testing.T) {
	parallel(t)
	s := newStage(t)
	l := s.ringrun("-n", "16", "-min-n", "16", trainerProg(t), "-mute", "p1") // p10 to p15; the others would begin without them
	l.until(1, `^ringrun: listening; `)
	eventually(t, "a status of all workers", func() bool { // they start one after the other
		return strings.Contains(s.ringrun("status").ends(0), "of 16 workers")
	})
	s.ringrun("status").ends(0, `^- +p15-\w+ .* (starting|joining) \d`,
		`^the group is still forming: of 16 workers, .* in no view yet \(p\d+-\w+, p\d+-\w+, p\d+-\w+ and \d+ others\)$`)
	s.ringrun("stop").ends(0, `^ringrun: asking 16 peers to end$`)
	l.ends(128 + int(syscall.SIGTERM))
	s.ringrun("status").ends(2, `this user has no live run on this host`)
}

// A run on a server and in two homes, whose peers nobody can dial: at home one sees all of it, and
// it ends for stop when the server's peer, the only way to the others, has left with them.
func TestStopBehindNAT(t *testing.T) {
	parallel(t)
	i := newInternet(t)
	server := i.at("public", slow.Line{})
	runs := []*command{server.train("-network", "eth0", "-n", "1")}
	runs[0].until(1, `step 1$`)
	ticket := server.ticket()
	homes := []*place{i.at("symmetric", slow.Line{}), i.at("symmetric", slow.Line{})}
	for _, h := range homes {
		runs = append(runs, h.train("-join", ticket))
	}
	for _, r := range runs {
		r.until(1, `view \d+: 3 peers`)
	}
	if text := homes[0].ringrun("status").ends(0, `(\n[012] .*){3}`); strings.Contains(text, "\n?") {
		t.Errorf("at home not all peers answer:\n%s", text)
	}
	if text := server.ringrun("stop").ends(0, `asking 3 peers to end`); strings.Contains(text, "killing") {
		t.Errorf("who has left is to be killed:\n%s", text)
	}
	for _, r := range runs {
		<-r.done
	}
}

// terminal returns both ends of one.
func terminal(t *testing.T) (ours, theirs *os.File) {
	t.Helper()
	ours, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { ours.Close() })
	if err := unix.IoctlSetPointerInt(int(ours.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	n, err := unix.IoctlGetInt(int(ours.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	theirs, err = os.OpenFile(fmt.Sprint("/dev/pts/", n), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	return ours, theirs
}

// On a terminal a run ends with one sentence; where programs read, with the lines of its workers.
func TestEndOnATerminal(t *testing.T) {
	parallel(t)
	s := newStage(t)
	prog := filepath.Join(s.dir, "prog.sh")
	script := "#!/bin/sh\n" + trainerProg(t) + ` -steps 5 && echo "summary {\"rank\":0${RINGRUN_TERMINAL:+,\"text\":\"all is learned\"}}"` + "\n"
	writeFile(t, prog, script, 0o700)
	text := s.ringrun("-n", "2", prog).ends(0, `^\[0\] summary {"rank":0}$`, `^\[1\] summary {"rank":0}$`)
	if strings.Contains(text, "done:") {
		t.Errorf("a program reads what is for people:\n%s", text)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	ours, theirs := terminal(t)
	cmd := exec.Command(exe, "-n", "2", prog)
	cmd.Env, cmd.Stdout, cmd.Stderr = s.env, theirs, theirs
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	theirs.Close()
	seen, _ := io.ReadAll(ours) // its error says that nobody has the other end any more
	if err := cmd.Wait(); err != nil {
		t.Errorf("%v", err)
	}
	if !regexp.MustCompile(`(?m)^ringrun: done: all is learned, 2 peers, 5 steps in [\d.]+m?s\r$`).Match(seen) || strings.Contains(string(seen), "summary") {
		t.Errorf("on a terminal one reads\n%s", seen)
	}
}
