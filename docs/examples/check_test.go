package examples

import (
	"os/exec"
	"testing"
)

// TestCheck verifies that peers and failures do not change the models of the programs.
func TestCheck(t *testing.T) {
	ringrun := build(t, "../..", "./cmd/ringrun")
	for _, program := range append(programs(), "lines", "recipes") {
		steps := "70"
		if program == "recipes" {
			steps = "800" // it must reach its early stop
		}
		job := exec.Command(ringrun, "check", "-steps", steps, build(t, ".", "./"+program))
		job.Dir = t.TempDir()
		if out, err := job.CombinedOutput(); err != nil {
			t.Errorf("%s: %v:\n%s", program, err, out)
		}
	}
}
