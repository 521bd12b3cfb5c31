package main

import (
	"flag"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// The promise that matters most: whoever is killed, nothing is left. The
// workers are stubborn and have children.
func TestNoOrphans(t *testing.T) {
	parallel(t)
	for _, who := range []string{"launcher", "agent", "launcher and agent", "guard"} {
		t.Run(who, func(t *testing.T) {
			s := newStage(t)
			l := s.ringrun("-n", "2", workerProg(t), "-stubborn", "-child")
			agent := agentOf(t, l)
			switch who {
			case "launcher":
				l.signal(syscall.SIGKILL)
			case "agent":
				kill(t, agent, syscall.SIGKILL)
				l.ends(1, `^ringrun: lost the agent on host localhost, and with it workers 0, 1: `)
			case "launcher and agent":
				l.signal(syscall.SIGKILL)
				kill(t, agent, syscall.SIGKILL)
			case "guard":
				killGuards(t, s)
				l.signal(syscall.SIGKILL)
			}
			s.nothingLeft()
		})
	}
}

// The kernel kills workers whose agent is gone, guard or no guard.
func TestNoOrphansWithoutGuard(t *testing.T) {
	parallel(t)
	s := newStage(t)
	l := s.ringrun("-n", "2", workerProg(t), "-stubborn")
	agent := l.until(2, `waiting (\d+) (\d+)`)[0][2]
	killGuards(t, s)
	kill(t, agent, syscall.SIGKILL)
	l.ends(1, `^ringrun: lost the agent on host localhost, and with it workers 0, 1: `)
	s.nothingLeft()
}

func killGuards(t testing.TB, s *stage) {
	t.Helper()
	killed := 0
	for pid, cmdline := range s.left() {
		if regexp.MustCompile(`^` + proc.GuardName).MatchString(cmdline) {
			kill(t, pid, syscall.SIGKILL)
			killed++
		}
	}
	if killed != 2 {
		t.Fatalf("%d guards, want one of the launcher and one of the agent", killed)
	}
}

// agentOf is the parent of the workers, which are parents themselves.
func agentOf(t testing.TB, l *command) string {
	t.Helper()
	parents := map[string]bool{}
	var own [][]string
	for _, p := range l.until(4, `waiting (\d+) (\d+)`) {
		parents[p[2]] = true
		own = append(own, p)
	}
	for _, p := range own {
		if parents[p[1]] {
			return p[2]
		}
	}
	t.Fatalf("no agent among %q", own)
	return ""
}

func TestKilledWhileBuilding(t *testing.T) {
	parallel(t)
	s := newStage(t)
	bin := t.TempDir()
	writeFile(t, bin+"/go", "#!/bin/sh\necho compiling; sleep 1000 & wait\n", 0o700)
	s.env = append(s.env, "PATH="+bin+":"+os.Getenv("PATH"))
	l := s.ringrun("./testdata/worker")
	l.until(1, `compiling`)
	l.signal(syscall.SIGKILL)
	s.nothingLeft()
	l = s.ringrun("./testdata/worker")
	l.until(1, `compiling`)
	l.signal(syscall.SIGINT)
	l.ends(128 + int(syscall.SIGINT))
}

func TestInterruptWhileReaching(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	l := s.ringrun("-H", "silent", workerProg(t))
	s.untilRunning("sleep 1000")
	l.signal(syscall.SIGINT)
	l.ends(128 + int(syscall.SIGINT))
	s.nothingLeft()
}

var orphanRounds = flag.Int("orphans", 2, "in so many runs somebody is killed at a random moment")

// A runPhase is how far a run has come when somebody is killed.
type runPhase struct {
	name    string
	args    string // of ringrun; PROG stands for a program whose workers do not end by themselves
	reached func(l *command)
}

var runPhases = []runPhase{
	{"reaching a host", "-H silent PROG", asleep},
	{"copying", "-H stuck PROG", asleep},
	{"starting an agent", "-H agentless PROG", asleep},
	{"asking for hosts", "-hosts-from sleep\x001000 PROG", asleep},
	{"founding", "-H a:2 PROG -mute", func(l *command) { l.until(1, `^\[0\] mute`) }},
	{"joining", "-H a:2,b PROG -on p1 -mute", func(l *command) { l.until(1, `^\[1\] mute`) }},
	{"running", "-H a:2,b PROG -stubborn -child", func(l *command) { l.until(6, `waiting`) }},
	{"waiting to start one again", "-H a:2 PROG -stay p0 -exit 3", func(l *command) { l.until(1, `starts again`) }},
	{"ending", "-grace 30s -H a:2,b PROG -stubborn -child", func(l *command) {
		l.until(6, `waiting`)
		l.signal(syscall.SIGTERM)
		l.until(3, `got terminated`)
	}},
	{"before it detaches", "-H a,b -detach PROG -on p1 -mute", func(l *command) { l.until(1, `^\[1\] mute`) }},
}

func asleep(l *command) { l.untilRunning("sleep 1000") }

func (s *stage) inPhase(p runPhase) *command {
	s.t.Helper()
	args := strings.Fields(strings.Replace(p.args, "PROG", workerProg(s.t), 1))
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "\x00", " ")
	}
	return s.ringrun(args...)
}

// The launcher is killed, and nothing is left.
func TestKilledInEachPhase(t *testing.T) {
	group(t)
	for _, p := range runPhases {
		t.Run(p.name, func(t *testing.T) {
			parallel(t)
			s := newStage(t).withHosts()
			l := s.inPhase(p)
			p.reached(l)
			l.signal(syscall.SIGKILL)
			s.nothingLeft()
		})
	}
}

// While the launcher reaches a host, the project has a file by which that host would recognize a shared disk.
func TestKilledLauncherLeavesNoFile(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	project := filepath.Join(t.TempDir(), `my "new" project`)
	if err := os.Mkdir(project, 0o700); err != nil {
		t.Fatal(err)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command(exe, "-H", "silent", workerProg(t))
	cmd.Dir = project
	l := s.start(cmd)
	asleep(l)
	if files, err := os.ReadDir(project); len(files) != 1 {
		t.Fatalf("the project has %v, want one file; error: %v", files, err)
	}

	l.signal(syscall.SIGKILL)
	s.nothingLeft()
	if files, err := os.ReadDir(project); len(files) != 0 || err != nil {
		t.Errorf("the project still has %v; error: %v", files, err)
	}
}

// An agent, or a worker, is killed: nothing of it is left, and nothing of the
// others when the launcher is killed after it.
func TestOthersKilledInEachPhase(t *testing.T) {
	group(t)
	for _, p := range runPhases[4:] {
		for _, who := range []string{"_agent", "worker"} {
			t.Run(p.name+"/"+who, func(t *testing.T) {
				parallel(t)
				s := newStage(t).withHosts()
				l := s.inPhase(p)
				p.reached(l)
				victim := s.one(who)
				below := s.below(victim)
				_ = syscall.Kill(atoi(t, victim), syscall.SIGKILL) // it may have ended
				s.gone(append(below, victim)...)
				_ = l.cmd.Process.Kill() // it may have ended
				s.nothingLeft()
			})
		}
	}
}

// Whoever is killed, whenever that is, nothing is left when the launcher is
// killed as well. The launcher's guard is spared: it is there for the death of one.
func TestKilledAtRandom(t *testing.T) {
	parallel(t)
	for range *orphanRounds {
		p := runPhases[rand.IntN(len(runPhases))]
		after := rand.N(time.Second)
		s := newStage(t).withHosts()
		l := s.inPhase(p)
		time.Sleep(after)
		left := s.left()
		maps.DeleteFunc(left, func(_, cmdline string) bool { return strings.HasPrefix(cmdline, proc.GuardName) })
		all := slices.Sorted(maps.Keys(left))
		if len(all) > 0 {
			victim := all[rand.IntN(len(all))]
			who, _, _ := strings.Cut(left[victim], "\n")
			t.Logf("%s: %v after the start somebody kills %s", p.name, after, who)
			if n := atoi(t, victim); n != l.cmd.Process.Pid {
				_ = syscall.Kill(n, syscall.SIGKILL) // it may have ended
			}
		}
		time.Sleep(rand.N(time.Second))
		_ = l.cmd.Process.Kill()
		s.nothingLeft()
	}
}
