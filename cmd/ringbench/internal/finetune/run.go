package finetune

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"embed"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/ring/slow"
)

//go:embed scripts/*.py
var scripts embed.FS

// patience is how long a run may go without a record.
const patience = 10 * time.Minute

// A Run is what a finished job has left.
type Run struct {
	job     Job
	way     Way
	link    slow.Line // that the job has asked for, even if the way uses none
	start   time.Time
	records []record
	memory  memoryMeter
}

// A record is a line that a worker has written with the function of that name in scripts/job.py.
type record struct {
	Event  string // "update", "kill" or "end"
	Host   int
	Worker int     // its process ID on the host
	Sent   int64   // bytes that the host has sent over the link
	Time   float64 // in seconds since 1970

	Step     int     // the number of the update, from 1
	Began    float64 // when the worker began its last forward pass
	Trained  int     // the samples in the model, each as often as it was used
	Distinct int     // the same, each once
	Distance float64 // at the end: how far training has moved some of the weights
	Weights  int     // at the end: how many were trained
	Needed   int64   // at the end of a sharded work: the bytes that the worker has to send in an update

	Ready []readyGradient // in an update of independent processes, in the order of time
}

// Run runs a job in a temporary folder, and copies the output of its processes to log. None of them outlives the call.
// If the job stalls, the error wraps bench.ErrDeadline.
func (t Tools) Run(ctx context.Context, job Job, way Way, log io.Writer) (*Run, error) {
	link := job.Link
	job = way.adapt(job)
	dir, err := os.MkdirTemp("", "ringbench-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	if err := writeFiles(dir); err != nil {
		return nil, err
	}

	world := lab.New()
	defer world.Close()
	hosts, err := hostsOf(job, world)
	if err != nil {
		return nil, err
	}

	// The first failure ends the launchers of all hosts.
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var launchers sync.WaitGroup
	output := &transcript{log: log}
	run := &Run{job: job, way: way, link: link, start: time.Now()}
	for _, h := range hosts {
		cmd, err := t.command(ctx, dir, job, way, h)
		if err != nil {
			stop(err)
			break
		}
		cmd.Stdout, cmd.Stderr = output, output
		release, err := h.start(cmd)
		if err != nil {
			stop(err)
			break
		}

		run.memory.roots = append(run.memory.roots, cmd.Process.Pid)
		launchers.Go(func() {
			defer release()
			if err := cmd.Wait(); err != nil {
				stop(err)
			}
		})
	}

	run.watch(filepath.Join(dir, "scripts", "records.jsonl"), &launchers, stop)
	if err := context.Cause(ctx); err != nil {
		return nil, fmt.Errorf("%w; its last output:\n%s", err, lastLines(output.text.String(), 50))
	}
	return run, nil
}

// A transcript keeps the output of all hosts, and copies it to log.
type transcript struct {
	mu   sync.Mutex
	text bytes.Buffer
	log  io.Writer
}

func (t *transcript) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text.Write(p)
	return t.log.Write(p)
}

// secretFile holds the secret that the launchers of ringrun share.
const secretFile = "secret"

// writeFiles makes the workers' folder in dir.
func writeFiles(dir string) error {
	if err := os.CopyFS(dir, scripts); err != nil {
		return err
	}
	secret := make([]byte, 32)
	rand.Read(secret)
	return os.WriteFile(filepath.Join(dir, "scripts", secretFile), hex.AppendEncode(nil, secret), 0o600)
}

// command returns the command that runs a host's part of the job in dir.
func (t Tools) command(ctx context.Context, dir string, job Job, way Way, h host) (*exec.Cmd, error) {
	own := filepath.Join(dir, h.name())
	if err := os.Mkdir(own, 0o700); err != nil {
		return nil, err
	}
	argument, err := json.Marshal(struct {
		Job
		ddpOptions
		Backend       string `json:"backend"`
		UnderTorchrun bool   `json:"under_torchrun"`
	}{job, way.ddp, way.backend, way.Launcher == Torchrun})
	if err != nil {
		return nil, err
	}

	cmd := h.command(ctx, append(way.launch(t, job, h), job.script, string(argument))...)
	cmd.Dir = filepath.Join(dir, "scripts")
	cmd.WaitDelay = 10 * time.Second
	cmd.Env = slices.Concat(cmd.Env, noTelemetry, []string{
		"OMP_NUM_THREADS=1", "OPENBLAS_NUM_THREADS=1", "MKL_NUM_THREADS=1", "CUDA_VISIBLE_DEVICES=",
		"HF_HUB_OFFLINE=1", "HF_HUB_DISABLE_PROGRESS_BARS=1",
		"PWD=" + cmd.Dir, "TMPDIR=" + own, "XDG_STATE_HOME=" + own, "XDG_RUNTIME_DIR=" + own,
	})
	if way.tuned {
		cmd.Env = append(cmd.Env, tunedAllocator...)
	}
	return cmd, nil
}

// watch collects the records of a file and samples memory until the launchers have ended. stop kills them.
func (r *Run) watch(file string, launchers *sync.WaitGroup, stop context.CancelCauseFunc) {
	ended := make(chan struct{})
	go func() {
		launchers.Wait()
		close(ended)
	}()

	stalled := time.AfterFunc(patience, func() { stop(fmt.Errorf("%w: no update for %v", bench.ErrDeadline, patience)) })
	defer stalled.Stop()

	for running := true; running; {
		select {
		case <-ended:
			running = false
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
		r.memory.sampleIfDue(isTimed)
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
