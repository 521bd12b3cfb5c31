package finetune

import (
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// Tools are the programs that run jobs, with absolute paths.
type Tools struct {
	Python                Python
	Ringrun, OtherRingrun string
}

// A Python is an interpreter that has all that some jobs need.
type Python struct {
	Path     string
	Versions string // of the needed packages
}

//go:embed scripts/prepare.py
var prepareScript string

// noTelemetry keeps the libraries from reporting, whatever the user's environment says.
var noTelemetry = []string{"TORCHFT_USE_OTEL=false", "OTEL_SDK_DISABLED=true", "HF_HUB_DISABLE_TELEMETRY=1"}

// Prepare checks that the jobs can run in these ways, and downloads their model, because a run has no network.
// The error for a missing package has the command that installs it.
func Prepare(ctx context.Context, program string, jobs []Job, ways []Way) (Python, error) {
	model, packages := needs(jobs, ways)
	cmd := exec.CommandContext(ctx, program, append([]string{"-c", prepareScript, model}, packages...)...)
	cmd.Env = append(os.Environ(), noTelemetry...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if ctx.Err() != nil {
		return Python{}, context.Cause(ctx)
	}
	if err != nil {
		return Python{}, fmt.Errorf("-python %s: %s", program, cmp.Or(lastLines(stderr.String(), 10), err.Error()))
	}

	var python Python
	if json.Unmarshal([]byte(lastLines(string(out), 1)), &python) != nil {
		return Python{}, fmt.Errorf("-python: %s is not a Python interpreter", program)
	}

	if out, err := (host{}).command(ctx, "true").CombinedOutput(); err != nil {
		return Python{}, fmt.Errorf("this command needs Linux with the programs unshare and ip, and root or user namespaces: %w: %s",
			err, bytes.TrimSpace(out))
	}
	return python, nil
}

// needs returns the model to download, if any, and the packages that the workers import.
func needs(jobs []Job, ways []Way) (model string, packages []string) {
	packages = []string{"torch"}
	for _, job := range jobs {
		packages = append(packages, job.packages...)
		if job.Net == namedNet && job.Model != Tiny {
			model = job.Model
		}
	}
	for _, way := range ways {
		packages = append(packages, way.packages...)
	}

	slices.Sort(packages)
	return model, slices.Compact(packages)
}

func lastLines(text string, n int) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}
