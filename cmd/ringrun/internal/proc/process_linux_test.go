package proc

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/gate"
)

// TestWorkersAreBound: what a gatekeeper becomes runs on the processors that it is
// told, and does not hear of it.
func TestWorkersAreBound(t *testing.T) {
	all := processors()
	if len(all) < 2 {
		t.Skip("one processor")
	}
	g, err := StartGuard()
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	cmd := exec.Command("/bin/sh", "-c", "grep Cpus_allowed_list: /proc/self/status; env")
	cmd.Env = append(os.Environ(), gate.CPUsEnv+"="+joinInts(all[1:2]))
	cmd.SysProcAttr = WorkerAttr()
	var out strings.Builder
	cmd.Stdout = &out
	if err := g.Start(cmd); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}
	list, rest, _ := strings.Cut(out.String(), "\n")
	if !strings.HasSuffix(list, "\t"+joinInts(all[1:2])) || strings.Contains(rest, gate.CPUsEnv) {
		t.Errorf("bound to %v, it runs on %q; its environment: %q", all[1:2], list, rest)
	}
}
