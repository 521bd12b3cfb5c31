package slurm

import (
	"context"
	"os/exec"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// Srun returns a command that runs a script as a job step on one node of the allocation. The step overlaps
// other steps, may use all of the job's processors and memory there, and survives the failure of another node.
func Srun(ctx context.Context, node, script string, environ []string) *exec.Cmd {
	env, taken := withoutTaskOptions(environ)
	cmd := exec.CommandContext(ctx, "srun", "--overlap", "--nodes=1", "--ntasks=1", "--nodelist="+node,
		"--mem=0", "--cpu-bind=none", "--no-kill", "--kill-on-bad-exit=0", "--wait=0", "--mpi=none", "--export=ALL",
		"--quiet", "--unbuffered", "sh", "-c", taken+script)
	cmd.Env = env
	return cmd
}

// IsNoise reports whether a line from Srun's stderr only says that --cpu-bind=none was needless on this cluster.
func IsNoise(line string) bool { return strings.HasSuffix(line, "lacks support for cpu binding") }

// taskOptions are variables that sbatch and salloc set and that srun reads as options. They describe one
// task, or all nodes together, or change srun's output: none of that fits the step of an agent.
var taskOptions = []string{
	"SLURM_CPUS_PER_TASK", "SLURM_CPUS_PER_GPU", "SLURM_TRES_PER_TASK", "SLURM_GPUS", "SLURM_GPUS_PER_TASK", "SLURM_GPUS_PER_SOCKET", "SLURM_GPU_BIND",
	"SLURM_MEM_PER_CPU", "SLURM_MEM_PER_GPU", "SLURM_MEM_PER_NODE", "SLURM_MEM_BIND", "SLURM_CPU_BIND",
	"SLURM_NTASKS_PER_NODE", "SLURM_NTASKS_PER_GPU", "SLURM_NTASKS_PER_TRES", "SLURM_NTASKS_PER_CORE", "SLURM_NTASKS_PER_SOCKET",
	"SLURM_THREADS_PER_CORE", "SLURM_NCORES_PER_SOCKET", "SLURM_NSOCKETS_PER_NODE", "SLURM_CORE_SPEC", "SLURM_THREAD_SPEC", "SLURM_HINT",
	"SLURM_DISTRIBUTION", "SLURM_EXACT", "SLURM_EXCLUSIVE", "SLURM_HOSTFILE", "SLURM_SRUN_MULTI",
	"SLURM_LABELIO", "SLURM_STDINMODE", "SLURM_STDOUTMODE", "SLURM_STDERRMODE", "SLURM_TIMELIMIT",
}

// withoutTaskOptions returns the environment for srun, and shell commands that restore the taskOptions for
// the workers: a program may start as many threads as SLURM_CPUS_PER_TASK says.
func withoutTaskOptions(all []string) (env []string, back string) {
	for _, v := range all {
		name, value, _ := strings.Cut(v, "=")
		switch {
		case strings.HasPrefix(name, "SRUN_"):
		case slices.Contains(taskOptions, name):
			back += "export " + name + "=" + proc.Quote(value) + "\n"
		default:
			env = append(env, v)
		}
	}
	return env, back
}
