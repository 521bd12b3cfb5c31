package bench

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/ringrun/ringrun/bench/machine"
)

// A Torch is PyTorch's side of "ringbench versus-torch": a Python interpreter that can import torch, and
// the embedded script versus/torch_train.py, which trains the same model as a Perceptron.
type Torch struct {
	Python  string
	Version string
	Fused   bool // use torch's fused optimizers, which CanFuse

	CanFuse    bool // it has fused optimizers for the CPU
	HasHorovod bool

	script  string
	batches int // if not 0, the script trains a Lookup with so many
}

const describeTorch = `
import importlib.util, json, torch
print(json.dumps({
    "Version": torch.__version__,
    "CanFuse": [int(part) for part in torch.__version__.split(".")[:2]] >= [2, 4],
    "HasHorovod": bool(importlib.util.find_spec("horovod")),
}))`

// lastObject decodes the last JSON object in a program's output. Launchers and gloo print other text before it.
func lastObject(out []byte, to any) error {
	text := out[max(bytes.LastIndexByte(out, '{'), 0):]
	if err := json.NewDecoder(bytes.NewReader(text)).Decode(to); err != nil {
		return fmt.Errorf("said %q: %w", out, err)
	}
	return nil
}

// FindTorch looks for a Python that can import torch, first among pythons, and writes the
// script to dir. If there is none, the error wraps ErrNotInstalled.
func FindTorch(ctx context.Context, dir string, pythons ...string) (*Torch, error) {
	ctx, cancel := Perceptron{}.withDeadline(ctx, 1)
	defer cancel()

	var tried []string
	for _, python := range append(pythons, "python3", "/usr/bin/python3") {
		if python == "" {
			continue
		}
		out, err := torchCommand(ctx, python, "-c", describeTorch).Output()
		if err != nil {
			tried = append(tried, python)
			continue
		}
		text, err := rivalSources.ReadFile("versus/torch_train.py")
		if err != nil {
			return nil, err
		}
		t := &Torch{Python: python, script: filepath.Join(dir, "torch_train.py")}
		if err := lastObject(out, t); err != nil {
			return nil, fmt.Errorf("%s: %w", python, err)
		}
		return t, os.WriteFile(t.script, text, 0o644)
	}
	return nil, fmt.Errorf("torch: %w: none of %s imports it (Debian: python3-torch and libopenblas0-pthread)",
		ErrNotInstalled, strings.Join(tried, ", "))
}

// torchCommand runs Python with one thread for each library, and with the kernels
// that the library itself chooses for this processor.
func torchCommand(ctx context.Context, python string, args ...string) *exec.Cmd {
	cmd := rivalCommand(ctx, python, args...)
	for _, e := range os.Environ() {
		if !strings.HasPrefix(e, "OPENBLAS_") {
			cmd.Env = append(cmd.Env, e)
		}
	}
	cmd.Env = append(cmd.Env, "OMP_NUM_THREADS=1", "OPENBLAS_NUM_THREADS=1", "MKL_NUM_THREADS=1", "GLOO_SOCKET_IFNAME=lo")
	return cmd
}

// Train runs the same training as Perceptron, with DistributedDataParallel if
// there are several peers. Its processes do not outlive ctx.
func (t *Torch) Train(ctx context.Context, p Perceptron, peers int) (TrainResult, error) {
	return t.trainIn(ctx, nil, p, peers)
}

// trainIn is Train with the processes spread over network namespaces, if there are any.
func (t *Torch) trainIn(ctx context.Context, netns []Netns, p Perceptron, peers int) (TrainResult, error) {
	p = p.WithDefaults()
	dir, err := os.MkdirTemp(filepath.Dir(t.script), "store")
	if err != nil {
		return TrainResult{}, err
	}
	defer os.RemoveAll(dir)
	ctx, cancel := p.withDeadline(ctx, peers) // the first failure stops the other ranks
	defer cancel()
	outs, errs := make([][]byte, peers), make([]error, peers)
	var all sync.WaitGroup
	for rank := range peers {
		all.Go(func() {
			if outs[rank], errs[rank] = t.run(ctx, netns, p, rank, peers, filepath.Join(dir, "store")); errs[rank] != nil {
				cancel()
			}
		})
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		return TrainResult{}, err
	}
	var r TrainResult
	if err := lastObject(outs[0], &r); err != nil {
		return TrainResult{}, fmt.Errorf("torch: %w", err)
	}
	return r, nil
}

// TrainOnRing is Train for a script that the executable ringrun starts, with these options.
func (t *Torch) TrainOnRing(ctx context.Context, ringrun string, p Perceptron, peers int, options ...string) (r TrainResult, err error) {
	launcher := slices.Concat([]string{ringrun, "-n", strconv.Itoa(peers), "-shares", "even"}, options)
	return t.trainUnder(ctx, "ringrun", launcher, p, peers)
}

// TrainWithHorovod is Train with Horovod over MPI, in place of DistributedDataParallel.
func (t *Torch) TrainWithHorovod(ctx context.Context, p Perceptron, peers int) (TrainResult, error) {
	python, _ := exec.LookPath(t.Python)
	mpiexec, err := exec.LookPath(filepath.Join(filepath.Dir(python), "mpiexec")) // that of a conda environment
	if err != nil {
		mpiexec = "mpiexec"
	}
	return t.trainUnder(ctx, "horovod", []string{mpiexec, "-n", strconv.Itoa(peers)}, p, peers)
}

// trainUnder lets a launcher start the script, which has an option with the name of each library.
func (t *Torch) trainUnder(ctx context.Context, library string, launcher []string, p Perceptron, peers int) (r TrainResult, err error) {
	ctx, cancel := p.withDeadline(ctx, peers)
	defer cancel()

	args := slices.Concat(launcher[1:], []string{t.Python}, t.args(p.WithDefaults(), peers), []string{"--" + library})
	cmd := torchCommand(ctx, launcher[0], args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err == nil {
		err = lastObject(out, &r)
	}
	if err != nil {
		return r, fmt.Errorf("torch on %s: %w: %s", library, cmp.Or(context.Cause(ctx), err), tail(&stderr))
	}
	return r, nil
}

// args returns the script and its arguments.
func (t *Torch) args(p Perceptron, peers int) []string {
	number := func(x float64) string { return strconv.FormatFloat(x, 'g', -1, 64) }
	return []string{t.script, "--batches", strconv.Itoa(t.batches), "--widths", joinInts(p.Widths), "--batch", strconv.Itoa(p.Batch),
		"--filters", joinInts(p.Filters), "--embedding", strconv.Itoa(p.Embedding), "--solver", p.Solver,
		"--layers", strconv.Itoa(p.Layers), "--fused", strconv.FormatBool(t.Fused),
		"--seconds", number(p.Time.Seconds()), "--warmup", strconv.Itoa(p.Warmup), "--rate", number(p.Rate), "--world", strconv.Itoa(peers)}
}

func (t *Torch) run(ctx context.Context, netns []Netns, p Perceptron, rank, peers int, store string) ([]byte, error) {
	args := slices.Concat([]string{t.Python}, t.args(p, peers), []string{"--rank", strconv.Itoa(rank), "--store", store})
	if ns, ok := placeOf(netns, rank, peers); ok {
		args = slices.Concat([]string{"ip", "netns", "exec", ns.Name}, args, []string{"--address", ns.Addr})
	}
	cmd := torchCommand(ctx, args[0], args[1:]...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	leave, err := func() {}, error(nil)
	if peers == 1 {
		leave, err = machine.Seated(cmd.Start)
	} else { // not pinned: DistributedDataParallel has background threads, and torchrun does not pin either
		err = cmd.Start()
	}
	if err == nil {
		err = cmd.Wait()
		leave()
	}
	if err != nil {
		return nil, fmt.Errorf("torch, rank %d: %w: %s", rank, cmp.Or(context.Cause(ctx), err), tail(&stderr))
	}
	return stdout.Bytes(), nil
}

func joinInts(numbers []int) string {
	words := make([]string, len(numbers))
	for i, n := range numbers {
		words[i] = strconv.Itoa(n)
	}
	return strings.Join(words, ",")
}
