package main

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// withSlurm gives the stage an srun for which every name is a node.
func (s *stage) withSlurm(env ...string) *stage {
	s.t.Helper()
	bin := s.t.TempDir()
	script, err := filepath.Abs("testdata/srun")
	if err != nil {
		s.t.Fatal(err)
	}
	if err := os.Symlink(script, filepath.Join(bin, "srun")); err != nil {
		s.t.Fatal(err)
	}
	s.onHosts(bin)
	s.env = append(append(s.env, "SLURM_JOB_ID=7"), env...)
	return s
}

func TestSlurmAllocation(t *testing.T) {
	parallel(t)
	s := newStage(t).withSlurm("SLURM_JOB_NODELIST=n[1-2]", "SLURM_TASKS_PER_NODE=2,1")
	s.ringrun(workerProg(t), "-env").ends(0, `^\[0\] HOME=.*/n1$`, `^\[1\] HOME=.*/n1$`, `^\[2\] HOME=.*/n2$`)
	s.ringrun("-H", "localhost:2", workerProg(t), "-env").ends(0, `^\[1\] HOME=`)
	down := newStage(t).withSlurm("SLURM_JOB_NODELIST=n1,down")
	down.ringrun(workerProg(t)).ends(1, `^ringrun: host down: srun: error: Required node not available`)
	none := newStage(t).withSlurm("SLURM_JOB_NODELIST=n1", "PATH="+t.TempDir())
	none.ringrun(workerProg(t)).ends(1, `srun is not in PATH; add it \(module load slurm\).* \(ringrun doctor tells more\)$`)
}

func TestSlurmStep(t *testing.T) {
	parallel(t)
	dir := t.TempDir()
	var tasks []*command
	for i := range 3 {
		s := newStage(t).withSlurm("SLURM_STEP_ID=0", "SLURM_STEP_NUM_TASKS=3", "SLURM_STEP_NODELIST=localhost",
			fmt.Sprint("SLURM_PROCID=", i), "SLURM_SUBMIT_DIR="+dir)
		if i == 0 {
			s.ringrun("-detach", workerProg(t)).ends(2, `^ringrun: -detach: Slurm ends what a task of a step leaves behind`)
		}
		tasks = append(tasks, s.ringrun(workerProg(t), "-polite"))
	}
	for _, l := range tasks {
		l.until(1, `^ringrun: view 2: 3 peers$`)
		if st, err := os.Stat(filepath.Join(dir, ".ringrun-7.0")); err != nil || st.Mode().Perm() != 0o600 {
			t.Errorf("the founder's record: %v, %v", st, err)
		}
	}
	for _, l := range tasks {
		l.signal(syscall.SIGTERM)
	}
	for _, l := range tasks {
		l.ends(128 + int(syscall.SIGTERM))
	}
	if left, _ := os.ReadDir(dir); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}
