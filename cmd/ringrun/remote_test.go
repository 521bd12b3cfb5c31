package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
)

// withHosts gives the stage an ssh for which every name is a host.
func (s *stage) withHosts() *stage {
	s.t.Helper()
	bin := s.t.TempDir()
	script, err := filepath.Abs("testdata/ssh")
	if err != nil {
		s.t.Fatal(err)
	}
	if err := os.Symlink(script, filepath.Join(bin, "ssh")); err != nil {
		s.t.Fatal(err)
	}
	s.onHosts(bin)
	return s
}

// onHosts lets the ssh, or srun, in a folder find the hosts, which have had ringrun before.
func (s *stage) onHosts(bin string) {
	s.t.Helper()
	had, err := oldHost()
	if err != nil {
		s.t.Fatal(err)
	}
	s.env = append(s.env, "PATH="+bin+":"+fastSums()+":"+os.Getenv("PATH"), "TEST_HOSTS="+s.t.TempDir(), "TEST_HAD="+had)
}

// withNewHosts are hosts to which nothing was copied yet.
func (s *stage) withNewHosts() *stage {
	s.withHosts()
	s.env = append(s.env, "TEST_HAD=")
	return s
}

func TestHosts(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	args := []string{"-H", "a:2,me@b", newWorkerProg(t), "-env"}
	s.ringrun(args...).ends(0, `^ringrun: copying worker \(\d+\.\d MB\) to a$`, `^ringrun: copying worker .* to me@b$`,
		`^\[0\] HOME=.*/a$`, `^\[1\] HOME=.*/a$`, `^\[2\] HOME=.*/me@b$`, `^\[2\] RINGRUN_ID=p2-`)
	if text := s.ringrun(args...).ends(0); strings.Contains(text, "copying") {
		t.Errorf("what was there is copied again:\n%s", text)
	}
	file, err := remote.NewFile(args[2])
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(file.In(envOf(s, "TEST_HOSTS")+"/a/.cache/ringrun"), 1000); err != nil {
		t.Fatal(err)
	}
	text := s.ringrun(args...).ends(0, `^ringrun: copying worker .* to a$`)
	if strings.Count(text, "copying") != 1 {
		t.Errorf("want the damaged copy replaced, nothing else:\n%s", text)
	}
}

// A host's login script may print a title and no end of a line, and go on in the
// background.
func TestTalkativeLoginScript(t *testing.T) {
	parallel(t)
	newStage(t).withHosts().ringrun("-H", "titled", trainerProg(t), "-steps", "301").ends(0, `^\[0\] step 301$`)
}

// Workers on other hosts have what -env names, and it is said what they may miss.
func TestEnvOfOtherHosts(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	s.env = append(s.env, "TEST_BARE=a", "DATA=/data", "RATE=0.1, say")
	prog := filepath.Join(s.dir, "start.sh")
	writeFile(t, prog, "#!/bin/sh\necho \"DATA is $DATA, RATE is $RATE\"\nexec '"+workerProg(t)+"'\n", 0o700)
	s.ringrun("-H", "localhost,a", prog).ends(0, `^\[0\] DATA is /data, RATE is 0.1, say$`, `^\[1\] DATA is , RATE is $`,
		`^ringrun: DATA, RATE are set here and not on host a, and start.sh seems to read them: -env DATA,RATE takes them along$`)
	text := s.ringrun("-H", "a", "-env", "RATE", "-env", "DATA=x,y", prog).ends(0, `^\[0\] DATA is x,y, RATE is 0.1, say$`)
	if strings.Contains(text, "-env") {
		t.Errorf("nothing is missing:\n%s", text)
	}
}

// envOf returns the value that counts: the last.
func envOf(s *stage, name string) string {
	for _, v := range slices.Backward(s.env) {
		if value, ok := strings.CutPrefix(v, name+"="); ok {
			return value
		}
	}
	return ""
}

func TestHostOutOfReach(t *testing.T) {
	t.Parallel()
	for hosts, want := range map[string]string{
		"localhost,a,dead": `^ringrun: host dead: ssh: connect to host dead port 22: Connection refused: .*start sshd`,
		"silent,a":         `^ringrun: host silent: no answer within 9s: ssh waits for something`,
	} {
		t.Run(hosts, func(t *testing.T) {
			idle(t)
			s := newStage(t).withHosts()
			begin := time.Now()
			s.ringrun("-H", hosts, workerProg(t)).ends(1, want)
			within(t, time.Since(begin), 11*time.Second)
			s.nothingLeft()
		})
	}
}

func TestHostIsLost(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	l := s.ringrun("-restart", "never", "-H", "localhost:2,b:1", workerProg(t), "-stay", "p0,p1,p2")
	for _, w := range l.until(3, `^\[(\d)\] waiting (\d+) (\d+)`) {
		if w[1] == "2" {
			kill(t, w[3], syscall.SIGKILL)
		}
	}
	l.until(1, `^ringrun: lost the agent on host b, and with it worker 2: `)
	l.until(1, `^ringrun: view 3: 2 peers \(p2 was lost\)$`)
	for _, w := range l.until(3, `^\[(\d)\] waiting (\d+) (\d+)`) {
		if w[1] != "2" {
			kill(t, w[2], syscall.SIGTERM)
		}
	}
	l.ends(0, `^ringrun: done: 2 of 3 workers finished$`)
}

func TestNoOrphansOnHosts(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	l := s.ringrun("-H", "a,b", workerProg(t), "-stubborn", "-child")
	l.until(4, `waiting`)
	l.signal(syscall.SIGKILL)
	s.nothingLeft()
}
