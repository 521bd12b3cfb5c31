package main

import (
	"path/filepath"
	"syscall"
	"testing"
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
			if who == "by Ctrl-C" {
				status = 128 + int(syscall.SIGINT)
				l.until(1, `^ringrun: Ctrl-C: the workers finish their step, write a last checkpoint into .*/saved, and end; once more kills`)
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

// Slurm tells the processes that it has started itself, and means the whole job.
func TestNoticeOfSlurm(t *testing.T) {
	parallel(t)
	s := newStage(t).withSlurm("SLURM_JOB_NODELIST=n[1-2]", "SLURM_TASKS_PER_NODE=1(x2)")
	l := s.ringrun("-grace", "1m", trainerProg(t), "-leave")
	l.until(2, `^\[\d\] step 11$`)
	agent := l.one(" _agent ")
	kill(t, agent, syscall.SIGUSR1) // as from sbatch --signal=USR1@60
	kill(t, agent, syscall.SIGTERM)
	l.ends(0, `^ringrun: worker 0 has left after step \d+$`, `^ringrun: worker 1 has left after step \d+$`)
}
