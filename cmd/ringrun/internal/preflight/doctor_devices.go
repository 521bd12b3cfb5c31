package preflight

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/check"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/python"
)

// ringrun doctor -devices trains a small model on this host's accelerators: once with plain torch, and once in a run that
// loses a worker.

const (
	trialModule    = "ringrun.integrations.checkup"
	trialTimeout   = 4 * time.Minute
	trialKillStep  = 6
	trialTolerance = 1e-4 // for any weight

	reportFault = "do not train on this device with ringrun, and report this output together with the version of torch"
)

// A deviceTrial is one such check.
type deviceTrial struct {
	host   string
	python string
	dir    string
	guard  *proc.Guard
}

// A measuredDevice is the result of measure_copies in checkup.py.
type measuredDevice struct {
	Name             string
	ToDevice, ToHost float64 // bytes per second
	Intact, Overlaps bool
}

// A trialWorker is the result of train_as_worker in checkup.py.
type trialWorker struct {
	Device   string
	Distance float64
}

// tryDevices runs the check with a Python.
func tryDevices(ctx context.Context, guard *proc.Guard, host, interpreter string) ([]doctor.Finding, error) {
	path, err := exec.LookPath(interpreter)
	if err != nil {
		return nil, console.Usagef("-devices needs a Python with torch: %v; name one with -python", err)
	}
	if path, err = filepath.Abs(path); err != nil {
		return nil, err
	}

	dir, err := os.MkdirTemp("", "ringrun-doctor")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)

	ctx, cancel := context.WithTimeoutCause(ctx, trialTimeout, fmt.Errorf("it has not ended within %v", trialTimeout))
	defer cancel()
	t := deviceTrial{host: host, python: path, dir: dir, guard: guard}
	return t.findings(ctx), nil
}

func (t deviceTrial) findings(ctx context.Context) []doctor.Finding {
	torch, devices, err := t.trainAlone(ctx)
	if err != nil {
		return []doctor.Finding{{Status: doctor.Fail, Host: t.host, Check: "devices", Found: err.Error(),
			Cause: t.python + " cannot train in one process", Remedy: "name a Python with a working torch, with -python"}}
	}

	var all []doctor.Finding
	if len(devices) == 0 {
		all = append(all, doctor.Finding{Status: doctor.Warn, Host: t.host, Check: "devices", Found: "none, so the training uses the CPU",
			Cause: "torch " + torch + " sees no accelerator", Remedy: "if this host has one, install its driver, and a build of torch for it"})
	}
	for _, d := range devices {
		all = append(all, t.judgeCopies(d))
	}

	workers, err := t.trainTogether(ctx, max(len(devices), 2))
	if err != nil {
		return append(all, doctor.Finding{Status: doctor.Fail, Host: t.host, Check: "training", Found: err.Error(),
			Cause: "one process can train, but the run has failed", Remedy: "check that the devices have free memory, and that a single one admits two processes"})
	}
	return append(all, t.judgeTraining(workers))
}

func (t deviceTrial) trainAlone(ctx context.Context) (torch string, devices []measuredDevice, err error) {
	env, err := python.Env(os.Getenv("PYTHONPATH"))
	if err != nil {
		return "", nil, err
	}
	env = append(env, "RINGRUN_JOINED=1") // it trains outside of a run on purpose; see sitecustomize.py
	if err := t.execute(ctx, env, t.python, "-m", trialModule, "alone"); err != nil {
		return "", nil, err
	}

	var found struct {
		Torch   string
		Devices []measuredDevice
	}
	err = t.read("alone.json", &found)
	return found.Torch, found.Devices, err
}

func (t deviceTrial) trainTogether(ctx context.Context, count int) ([]trialWorker, error) {
	files, err := check.RunWithKill(ctx, t.dir, []string{t.python, "-m", trialModule, "worker"}, count, trialKillStep)
	if err != nil {
		return nil, err
	}

	workers := make([]trialWorker, count)
	for slot := range workers {
		if err := json.Unmarshal(files[fmt.Sprintf("worker-%d.json", slot)], &workers[slot]); err != nil {
			return nil, fmt.Errorf("worker %d has no result: %w", slot, err)
		}
	}
	return workers, nil
}

// execute runs a program without the user's settings for runs, such as a folder of checkpoints. Its error has the last
// line of the output.
func (t deviceTrial) execute(ctx context.Context, env []string, program string, args ...string) error {
	inherited := slices.DeleteFunc(os.Environ(), func(variable string) bool { return strings.HasPrefix(variable, "RINGRUN_") })

	var output bytes.Buffer
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = t.dir
	cmd.Env = append(inherited, env...)
	cmd.Stdout, cmd.Stderr = &output, &output

	err := proc.RunGuarded(cmd, t.guard)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	text := strings.TrimSpace(output.String())
	return fmt.Errorf("%w: %s", err, text[strings.LastIndex(text, "\n")+1:])
}

func (t deviceTrial) read(name string, result any) error {
	text, err := os.ReadFile(filepath.Join(t.dir, name))
	if err != nil {
		return err
	}
	return json.Unmarshal(text, result)
}

func (t deviceTrial) judgeCopies(d measuredDevice) doctor.Finding {
	f := doctor.Finding{Status: doctor.OK, Host: t.host, Check: "copies"}
	f.Found = fmt.Sprintf("%s: %.2f GB/s to the host, %.2f GB/s to the device", d.Name, d.ToHost/1e9, d.ToDevice/1e9)
	if !d.Overlaps {
		f.Found += "; they block the backward pass"
	}
	if !d.Intact {
		f.Status = doctor.Fail
		f.Cause, f.Remedy = "the values have changed on their way to the device and back", reportFault
	}
	return f
}

func (t deviceTrial) judgeTraining(workers []trialWorker) doctor.Finding {
	var devices []string
	distance := 0.0
	for _, w := range workers {
		devices = append(devices, w.Device)
		distance = max(distance, w.Distance)
	}

	f := doctor.Finding{Status: doctor.OK, Host: t.host, Check: "training"}
	f.Found = fmt.Sprintf("workers on %s, one of them killed: the weights are within %.1g of one process", strings.Join(devices, ", "), distance)
	if distance > trialTolerance {
		f.Status = doctor.Fail
		f.Cause, f.Remedy = fmt.Sprintf("rounding explains at most %g", trialTolerance), reportFault
	}
	return f
}
