package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
)

var buildFolds = sync.OnceValues(func() (string, error) { return buildProg("folds") })

// A foldsStage runs testdata/folds.
type foldsStage struct {
	*stage
	prog string
}

// newFoldsStage creates the files that hold the program up.
func newFoldsStage(t *testing.T, files ...string) foldsStage {
	t.Helper()
	parallel(t)
	s := newStage(t)
	prog, err := buildFolds()
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		writeFile(t, filepath.Join(s.dir, name), "", 0o600)
	}
	return foldsStage{s, prog}
}

func (s foldsStage) launch(options ...string) *command {
	s.t.Helper()
	return s.ringrun(append(options, "-silence", "20s", "-grace", "1m", s.prog, s.dir)...)
}

func (s foldsStage) remove(name string) {
	s.t.Helper()
	if err := os.Remove(filepath.Join(s.dir, name)); err != nil {
		s.t.Fatal(err)
	}
}

// pidAt waits until a worker is at a place such as "in fold 2", and returns its process ID.
func pidAt(l *command, worker int, place string) string {
	l.t.Helper()
	return l.until(1, fmt.Sprintf(`^\[%d\] %s, pid (\d+)`, worker, place))[0][1]
}

// foldResult returns the line of a fold that has ended rightly.
func foldResult(fold, peers int) string {
	return fmt.Sprintf("fold %d: %[1]d for each step, %d peers", fold, peers)
}

// TestTrainingsSurviveKills kills worker 0 in the first training, where it is replaced, and another worker in the
// second, which no new process may join.
func TestTrainingsSurviveKills(t *testing.T) {
	s := newFoldsStage(t, "slow-1", "slow-2")
	audit := filepath.Join(s.dir, "audit")
	l := s.launch("-n", "3", "-audit", audit)
	addr := l.until(1, `-join (\S+)`)[0][1]
	kill(t, pidAt(l, 0, "in fold 1"), syscall.SIGKILL)
	l.until(1, `p3 joined`)
	s.remove("slow-1")

	victim := pidAt(l, 1, "in fold 2")
	s.ringrun("status").ends(0, `p3`)
	s.launch("-join", addr).ends(1, `it is in training 2 of its program, and this process in training 1`)
	kill(t, victim, syscall.SIGKILL)
	l.until(1, `workers are not replaced`)
	l.until(1, `2 peers \(p1 was lost\)`)
	s.remove("slow-2")

	l.ends(0, foldResult(1, 3), foldResult(2, 2), foldResult(3, 2))
	s.ringrun("audit", audit).ends(0, `^training 2: steps 1 to`, `^training 3: steps 1 to`, `^ok`)
}

// TestTrainingsWait checks that the next training waits for a busy worker, but not for a dead one.
func TestTrainingsWait(t *testing.T) {
	s := newFoldsStage(t, "hold-p0-2", "hold-p1-2")
	l := s.launch("-n", "3")
	kill(t, pidAt(l, 0, "before fold 2"), syscall.SIGKILL)
	l.until(1, `the next training waits.*p1`)
	s.remove("hold-p1-2")
	l.ends(0, foldResult(1, 3), foldResult(2, 2), foldResult(3, 2))
}

// TestTrainingsLateWorker checks that a majority begins after the timeout, and that the late worker does not train alone.
func TestTrainingsLateWorker(t *testing.T) {
	s := newFoldsStage(t, "hold-p0-2", "impatient")
	l := s.launch("-n", "3")
	l.until(2, foldResult(3, 2))
	s.remove("hold-p0-2")
	l.ends(0, `^\[0\] .*too late for training 2`)
}

// TestTrainingsResume stops a run in its second training, and resumes it with one worker.
func TestTrainingsResume(t *testing.T) {
	s := newFoldsStage(t, "slow-2")
	saved := filepath.Join(s.dir, "saved")
	l := s.launch("-n", "2", "-checkpoint", saved, "-checkpoint-anew")
	pidAt(l, 0, "in fold 2")
	l.signal(syscall.SIGINT)
	if output := l.ends(130, `stopped unfinished`); strings.Contains(output, "training 3 begins") {
		t.Errorf("the workers have trained on; ringrun said:\n%s", output)
	}

	s.remove("slow-2")
	l = s.launch("-n", "1", "-checkpoint", saved)
	l.ends(0, `goes on from step \d+, with the checkpoint .*training-2-`, foldResult(1, 1), foldResult(2, 1), foldResult(3, 1))
}

// TestTrainingsOfOnlyWorker checks that no training resumes from the checkpoint of an earlier one.
func TestTrainingsOfOnlyWorker(t *testing.T) {
	s := newFoldsStage(t)
	s.launch("-n", "1", "-checkpoint", filepath.Join(s.dir, "saved")).ends(0, foldResult(1, 1), foldResult(2, 1), foldResult(3, 1))
}

// TestTrainingsOfStoppedOnlyWorker checks that the program trains no further.
func TestTrainingsOfStoppedOnlyWorker(t *testing.T) {
	s := newFoldsStage(t, "slow-1")
	l := s.launch("-n", "1")
	pidAt(l, 0, "in fold 1")
	l.signal(syscall.SIGTERM)
	if output := l.ends(0, `stopped unfinished`); strings.Contains(output, "in fold 2") {
		t.Errorf("the worker has trained on; ringrun said:\n%s", output)
	}
}

// TestTrainingsStopInBetween stops a run while one worker waits for the other.
func TestTrainingsStopInBetween(t *testing.T) {
	s := newFoldsStage(t, "hold-p0-2")
	l := s.launch("-n", "2")
	l.until(1, `training 2 begins`)
	l.signal(syscall.SIGTERM)
	l.until(1, `^\[1\] .*no further training`)
	s.remove("hold-p0-2")
	l.ends(0, `stopped unfinished`)
}

// TestTrainingsAfterDrain checks that a drained worker neither trains on nor decides the exit status.
func TestTrainingsAfterDrain(t *testing.T) {
	group(t)
	for name, dies := range map[string]bool{"the other finishes": false, "the other dies": true} {
		t.Run(name, func(t *testing.T) {
			s := newFoldsStage(t, "slow-1", "slow-2")
			l := s.launch("-n", "2")
			kill(t, pidAt(l, 0, "in fold 1"), syscall.SIGTERM)
			l.until(1, `^\[0\] .*no further training`)
			s.remove("slow-1")

			if dies {
				kill(t, pidAt(l, 1, "in fold 2"), syscall.SIGKILL)
				l.ends(1, `no worker has finished the last training`)
				return
			}
			s.remove("slow-2")
			l.ends(0, foldResult(3, 1))
		})
	}
}
