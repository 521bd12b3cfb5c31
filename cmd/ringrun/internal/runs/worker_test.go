package runs

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
)

// The others meet task 0 however long it takes to listen, once its file is there;
// when that goes, it has ended.
func TestSlurmMeet(t *testing.T) { synctest.Test(t, slurmMeet) }

func slurmMeet(t *testing.T) {
	env := map[string]string{"SLURM_JOB_ID": "7", "SLURM_STEP_ID": "0", "SLURM_STEP_NUM_TASKS": "2", "SLURM_PROCID": "1",
		"SLURM_STEP_NODELIST": "localhost", "SLURM_SUBMIT_DIR": t.TempDir()}
	step := func() *SlurmStep {
		s, err := FindStep(func(name string) string { return env[name] })
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	s := step()
	remove, err := s.Tell("", []byte("the secret"))
	if err != nil {
		t.Fatal(err)
	}
	met := make(chan string, 1)
	meet := func() {
		rec, err := s.Meet(t.Context(), t.Logf)
		met <- fmt.Sprintf("%s %s %v", rec.Addr, rec.Secret, err)
	}
	go meet()
	select {
	case got := <-met:
		t.Fatalf("met %s before there was an address", got)
	case <-time.After(3 * meetCheck):
	}
	if _, err = s.Tell("10.0.0.1:7", []byte("the secret")); err != nil {
		t.Fatal(err)
	}
	if got := <-met; got != "10.0.0.1:7 the secret <nil>" {
		t.Errorf("met %s", got)
	}
	if _, err = s.Tell("", []byte("the secret")); err != nil {
		t.Fatal(err)
	}
	go meet()
	time.AfterFunc(3*meetCheck, remove)
	if got := <-met; !strings.HasSuffix(got, "has ended before other tasks could join it") {
		t.Errorf("met %s after task 0 had ended", got)
	}

	env["SLURM_RESTART_COUNT"] = "1"
	if again := step(); again.file == s.file {
		t.Errorf("a job that was requeued reads %s, too, which may be left from before", s.file)
	}
}

// The script of sbatch, from Slurm 26.05 on, and the shell of salloc may have the number
// of a step, and are none.
func TestSlurmScriptIsNoStep(t *testing.T) {
	for _, id := range []string{"", "-5", "4294967291", "-6", "4294967290"} {
		env := map[string]string{"SLURM_JOB_ID": "7", "SLURM_STEP_ID": id, "SLURM_STEP_NUM_TASKS": "1", "SLURM_PROCID": "0",
			"SLURM_NTASKS": "8", "SLURM_JOB_NODELIST": "n[1-2]", "SLURM_TASKS_PER_NODE": "4(x2)"}
		getenv := func(name string) string { return env[name] }
		if hosts, err := hosts.Slurm(getenv); err != nil || len(hosts) != 2 || hosts[1].Slots != 4 {
			t.Errorf("SLURM_STEP_ID=%s: hosts %v, %v", id, hosts, err)
		}
		if step, err := FindStep(getenv); step != nil || err != nil {
			t.Errorf("SLURM_STEP_ID=%s: step %v, %v", id, step, err)
		}
	}
}
