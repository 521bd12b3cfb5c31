package finetune

import (
	"bytes"
	"cmp"
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/ringrun/ringrun/bench"
)

//go:embed scripts/*.py
var scripts embed.FS

// patience is how long a run may go without a record.
const patience = 10 * time.Minute

// A Run is what a finished job has left.
type Run struct {
	job       Job
	start     time.Time
	records   []record
	peakBytes uint64
}

// A record is a line that a worker has written with the function of that name in scripts/job.py.
type record struct {
	Event  string // "update", "kill" or "end"
	Worker int
	Time   float64 // in seconds since 1970

	Step     int     // the number of the update, from 1
	Began    float64 // when the worker began its last forward pass
	Trained  int     // the samples in the model, each as often as it was used
	Distinct int     // the same, each once
	Distance float64 // at the end: how far training has moved some of the weights
}

// Run runs a job in a temporary folder, and copies the output of its processes to log. None of them outlives the call.
// If the job stalls, the error wraps bench.ErrDeadline.
func (t Tools) Run(ctx context.Context, job Job, way Way, log io.Writer) (*Run, error) {
	if way.round > 0 {
		job = job.inRoundsOf(way.round)
	}

	dir, err := os.MkdirTemp("", "ringbench-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)

	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	cmd, err := t.command(ctx, dir, job, way)
	if err != nil {
		return nil, err
	}
	var output bytes.Buffer
	cmd.Stdout = io.MultiWriter(&output, log)
	cmd.Stderr = cmd.Stdout

	run := &Run{job: job, start: time.Now()}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	if err := run.watch(cmd, stop); err != nil {
		return nil, fmt.Errorf("%w; its last output:\n%s", cmp.Or(context.Cause(ctx), err), lastLines(output.String(), 50))
	}
	return run, nil
}

// command writes the scripts into dir, and returns the command that runs the job there.
func (t Tools) command(ctx context.Context, dir string, job Job, way Way) (*exec.Cmd, error) {
	if err := os.CopyFS(dir, scripts); err != nil {
		return nil, err
	}
	argument, err := json.Marshal(struct {
		Job
		Backend string `json:"backend"`
	}{job, way.backend})
	if err != nil {
		return nil, err
	}

	cmd := isolated(ctx, append(way.launch(t, job), job.script, string(argument))...)
	cmd.Dir = filepath.Join(dir, "scripts")
	cmd.WaitDelay = 10 * time.Second
	cmd.Env = slices.Concat(cmd.Environ(), noTelemetry, []string{
		"OMP_NUM_THREADS=1", "OPENBLAS_NUM_THREADS=1", "MKL_NUM_THREADS=1", "CUDA_VISIBLE_DEVICES=",
		"GLOO_SOCKET_IFNAME=lo", "HF_HUB_OFFLINE=1", "HF_HUB_DISABLE_PROGRESS_BARS=1",
		"TMPDIR=" + dir, "XDG_STATE_HOME=" + dir, "XDG_RUNTIME_DIR=" + dir,
	})
	if way.tuned {
		cmd.Env = append(cmd.Env, tunedAllocator...)
	}
	return cmd, nil
}

// watch collects records and samples memory until the command has ended. stop kills the command.
func (r *Run) watch(cmd *exec.Cmd, stop context.CancelCauseFunc) error {
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()

	stalled := time.AfterFunc(patience, func() { stop(fmt.Errorf("%w: no update for %v", bench.ErrDeadline, patience)) })
	defer stalled.Stop()

	file := filepath.Join(cmd.Dir, "records.jsonl")
	memory := memoryMeter{root: cmd.Process.Pid}
	for {
		select {
		case err := <-ended:
			r.peakBytes = memory.peak
			return cmp.Or(err, r.read(file))
		case <-time.After(100 * time.Millisecond):
		}

		known := len(r.records)
		if err := r.read(file); err != nil {
			stop(err)
		}
		if len(r.records) > known {
			stalled.Reset(patience)
		}

		isTimed := len(r.records) >= r.job.WarmUp*r.job.Workers
		memory.sampleIfDue(isTimed)
	}
}

// read adds the complete lines of the file that are not yet among the records.
func (r *Run) read(file string) error {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	lines := bytes.Split(text, []byte("\n"))
	for i := len(r.records); i < len(lines)-1; i++ {
		var next record
		if err := json.Unmarshal(lines[i], &next); err != nil {
			return fmt.Errorf("a worker has recorded %s: %w", lines[i], err)
		}
		r.records = append(r.records, next)
	}
	return nil
}

// events returns the records of one kind, in the order of time.
func (r *Run) events(kind string) []record {
	found := slices.DeleteFunc(slices.Clone(r.records), func(each record) bool { return each.Event != kind })
	slices.SortStableFunc(found, func(a, b record) int { return cmp.Compare(a.Time, b.Time) })
	return found
}
