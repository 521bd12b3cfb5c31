package finetune

import (
	"bufio"
	"context"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

func TestPrepareNamesMissingRival(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	empty := t.TempDir()
	if err := exec.Command("python3", "-m", "venv", "--without-pip", empty).Run(); err != nil {
		t.Skip("needs python3 with venv:", err)
	}

	_, err := Prepare(t.Context(), filepath.Join(empty, "bin", "python"), []Job{{Work: Failures, Model: Tiny}}, FailureWays)
	if want := "-m pip install torch torchft==0.2.0 opentelemetry"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

// TestIsolated checks that a run has only loopback, and that even its detached processes are measured, and end with it.
func TestIsolated(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	if err := (host{}).command(t.Context(), "python3", "-V").Run(); err != nil {
		t.Skip("needs namespaces and python3:", err)
	}

	links, err := (host{}).command(t.Context(), "ip", "-o", "link", "show", "up").Output()
	if err != nil || strings.Count(string(links), "\n") != 1 || !strings.Contains(string(links), "LOOPBACK") {
		t.Errorf("the interfaces are %q, %v", links, err)
	}

	const orphan = `import time; held = b"x" * (64 << 20); print(flush=True); time.sleep(60); print("survived")`
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	cmd := (host{}).command(ctx, "sh", "-c", `setsid --fork python3 -c "$0"; sleep 60`, orphan)
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()

	output := bufio.NewReader(pipe)
	if _, err := output.ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	if got := treeBytes(cmd.Process.Pid) >> 20; got < 64 || got >= 128 {
		t.Errorf("the processes have %d MB, want a little over 64", got)
	}

	cancel()
	if rest, err := io.ReadAll(output); err != nil || len(rest) > 0 {
		t.Errorf("output after the end: %q, %v", rest, err)
	}
}
