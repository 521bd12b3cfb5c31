package membership

import (
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/membership/internal/hello"
)

func TestOtherLaunchers(t *testing.T) {
	secret := strings.Repeat("5a", minSecret)
	from := func(env ...string) (Config, error) {
		for _, name := range []string{"RINGRUN_SECRET", "RINGRUN_FOUND", "RINGRUN_JOIN", "MASTER_ADDR", "MASTER_PORT",
			"RANK", "WORLD_SIZE", "OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE", "PMI_RANK", "PMI_SIZE",
			"SLURM_PROCID", "SLURM_NTASKS", "SLURM_STEP_ID", "TORCHELASTIC_RUN_ID", "JOB_COMPLETION_INDEX", "RINGRUN_PEERS", "RINGRUN_BIND", "RINGRUN_ID", "RINGRUN_JOIN_WAIT"} {
			t.Setenv(name, "")
		}
		for _, v := range env {
			name, value, _ := strings.Cut(v, "=")
			t.Setenv(name, value)
		}
		return FromEnv()
	}
	meet := []string{"RINGRUN_SECRET=" + secret, "MASTER_ADDR=127.0.0.1", "MASTER_PORT=4711", "SLURM_STEP_ID=0"}
	for _, d := range launchers {
		c, err := from(append(meet, d.rank+"=0", d.size+"=3")...)
		if err != nil || !c.Found || c.Bind != "127.0.0.1:4711" || c.Expect != 3 {
			t.Errorf("%s=0: %+v, %v", d.rank, c, err)
		}
		c, err = from(append(meet, d.rank+"=2", d.size+"=3")...)
		if err != nil || c.Found || len(c.Join) != 1 || c.Join[0] != "127.0.0.1:4711" || c.Bind != "127.0.0.1:0" {
			t.Errorf("%s=2: %+v, %v", d.rank, c, err)
		}
	}
	if c, err := from(append(meet, "RANK=1", "WORLD_SIZE=2", "RINGRUN_FOUND=1")...); err != nil || !c.Found || c.Bind != "" {
		t.Errorf("our own words count less: %+v, %v", c, err)
	}
	again := append(meet, "RINGRUN_PEERS=127.0.0.1:4711,127.0.0.2:4711", "RINGRUN_BIND=127.0.0.1:4712", "RINGRUN_JOIN_WAIT=10m", "WORLD_SIZE=2")
	c, err := from(append(again, "JOB_COMPLETION_INDEX=0")...)
	if err != nil || !c.Found || strings.Join(c.Join, " ") != "127.0.0.2:4711" || c.Bind != "127.0.0.1:4712" || !strings.HasPrefix(c.ID, "p0-") {
		t.Errorf("the first, started anew: %+v, %v", c, err)
	}
	c, err = from(append(again, "JOB_COMPLETION_INDEX=1")...)
	if err != nil || c.Found || strings.Join(c.Join, " ") != "127.0.0.1:4711 127.0.0.2:4711" || c.JoinWait != 10*time.Minute {
		t.Errorf("the second, started anew: %+v, %v", c, err)
	}
	// mpirun in a batch script of Slurm, which has a rank of its own
	c, err = from(append(meet, "PMI_RANK=1", "PMI_SIZE=4", "SLURM_PROCID=0", "SLURM_NTASKS=8")...)
	if err != nil || c.Found || len(c.Join) != 1 || !strings.HasPrefix(c.ID, "p1-") {
		t.Errorf("mpirun within Slurm: %+v, %v", c, err)
	}
	for rank, found := range map[string]bool{"0": true, "1": false} {
		c, err := from(append(meet, "RANK="+rank, "WORLD_SIZE=2", "TORCHELASTIC_RUN_ID=none")...)
		if err != nil || c.Found != found || found && c.Bind != "127.0.0.1:4712" || !found && c.Join[0] != "127.0.0.1:4712" {
			t.Errorf("torchrun, which listens at MASTER_PORT: %+v, %v", c, err)
		}
	}
	for _, id := range []string{"", "-5", "4294967291", "-6", "4294967290"} {
		if c, err := from("SLURM_STEP_ID="+id, "SLURM_PROCID=0", "SLURM_NTASKS=8"); err != nil || !c.Found || c.Expect != 0 {
			t.Errorf("alone in the script of a Slurm job, SLURM_STEP_ID=%s: %+v, %v", id, c, err)
		}
	}
	if c, err := from("RANK=0", "WORLD_SIZE=1"); err != nil || !c.Found {
		t.Errorf("one process: %+v, %v", c, err)
	}
	if own, err := os.Hostname(); err == nil { // a name of this host: whatever it means here, others must reach it
		c, err := from(append(meet, "RANK=0", "WORLD_SIZE=2", "MASTER_ADDR="+own)...)
		if err == nil && c.Bind != own+":4711" && (c.Bind != "0.0.0.0:4711" || c.Advertise == "") {
			t.Errorf("at its own name: %+v", c)
		}
	}
	for want, env := range map[string][]string{
		"one of 2 processes, but RINGRUN_SECRET is not set": {"OMPI_COMM_WORLD_RANK=0", "OMPI_COMM_WORLD_SIZE=2"},
		"set MASTER_ADDR and MASTER_PORT":                   {"RINGRUN_SECRET=" + secret, "RANK=0", "WORLD_SIZE=2"},
		"expected a rank below the size":                    {"RANK=2", "WORLD_SIZE=2"},
		`MASTER_PORT is "x"`:                                {"RINGRUN_SECRET=" + secret, "RANK=0", "WORLD_SIZE=2", "MASTER_ADDR=h", "MASTER_PORT=x"},
	} {
		if _, err := from(env...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want an error with %q", env, err, want)
		}
	}
}

// Who is to wait for a group that is founded later waits for its name as well.
func TestJoinWait(t *testing.T) {
	unknown := []error{&net.DNSError{Err: "no such host", IsNotFound: true}}
	refused := []error{syscall.ECONNREFUSED}
	for _, tt := range []struct {
		errs         []error
		waited, wait time.Duration
		want         bool
	}{
		{unknown, 0, 0, true}, {unknown, time.Minute, 10 * time.Minute, false}, {unknown, 11 * time.Minute, 10 * time.Minute, true},
		{refused, time.Second, 0, false}, {refused, time.Minute, 0, true}, {refused, time.Minute, 10 * time.Minute, false},
		{[]error{&hello.MismatchError{Text: "another run"}}, 0, 10 * time.Minute, true},
	} {
		if got := giveUp(tt.errs, tt.waited, tt.wait); got != tt.want {
			t.Errorf("giveUp(%v, %v, %v) = %v", tt.errs, tt.waited, tt.wait, got)
		}
	}
}
