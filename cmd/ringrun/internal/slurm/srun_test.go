package slurm

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// All workers of a node are in one step. It has what the job has on that node, not what
// the user wants for a task; the workers may still read that.
func TestSrun(t *testing.T) {
	t.Setenv("SLURM_JOB_ID", "7")
	t.Setenv("SLURM_CPUS_PER_TASK", "8")
	t.Setenv("SLURM_LABELIO", "1")
	t.Setenv("SLURM_GPUS", "8")
	t.Setenv("SRUN_CPUS_PER_TASK", "8")
	cmd := Srun(t.Context(), "n1", `echo "$SLURM_CPUS_PER_TASK of $SLURM_JOB_ID"`, os.Environ())
	for _, want := range []string{"--nodelist=n1", "--overlap", "--mem=0", "--cpu-bind=none", "--no-kill", "--kill-on-bad-exit=0", "--wait=0"} {
		if !slices.Contains(cmd.Args, want) {
			t.Errorf("no %s in %q", want, cmd.Args)
		}
	}
	for _, v := range cmd.Env {
		if strings.Contains(v, "CPUS_PER_TASK") || strings.HasPrefix(v, "SLURM_LABELIO") || strings.HasPrefix(v, "SLURM_GPUS") {
			t.Errorf("srun takes %s for an option", v)
		}
	}
	sh := exec.Command("sh", "-c", cmd.Args[len(cmd.Args)-1])
	sh.Env = cmd.Env
	if out, err := sh.Output(); err != nil || string(out) != "8 of 7\n" {
		t.Errorf("workers see %q, %v", out, err)
	}
}
