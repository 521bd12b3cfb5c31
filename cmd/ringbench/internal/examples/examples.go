// Package examples benchmarks real training. It runs this module's example programs (mnist, charlm) under the
// ringrun launcher with several numbers of peers, reads the throughput from the summary line that they print,
// and reports the speedup over one peer.
package examples

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/bench/chart"
)

// An Example is an example program that trains a network and prints its throughput at the end.
type Example struct {
	Name string
	Net  string   // what it trains, in words
	rate string   // the summary's JSON key for the throughput
	ends []string // the flags before the number of steps
}

// Language is charlm, the character-level language model.
var Language = Example{"charlm", "a language model that reads Go, AdamW, a batch of 128 over all peers", "characters_per_second", []string{"-steps"}}

var examples = []Example{
	{"mnist", "a perceptron that reads digits, Adam, a batch of 128 over all peers", "samples_per_second", []string{"-epochs", "0", "-steps"}},
	Language,
}

// All returns all example programs.
func All() []Example { return examples }

// A Run holds the settings with which an example is run.
type Run struct {
	Example
	Ringrun   string // path of the launcher
	Program   string // path of the example's executable
	Args      []string
	Steps     int
	Transport string
	Codec     string
	Link      string // see elastic.Config.Link
}

// Measure runs the example with one peer and with each number of peers. As a baseline it also runs the
// same number of independent processes. It repeats the whole series turns times.
func (r Run) Measure(ctx context.Context, peers []int, turns int, progress func(string)) ([]Pace, error) {
	if !slices.Contains(peers, 1) {
		peers = append([]int{1}, peers...)
	}
	paces := make([]Pace, len(peers))
	for turn := range turns {
		for i, n := range peers {
			progress(fmt.Sprintf("%s, turn %d of %d: %d peers", r.Name, turn+1, turns, n))
			together, err := r.Together(ctx, n)
			if err != nil {
				return nil, err
			}
			apart := together
			if n > 1 {
				progress(fmt.Sprintf("%s, turn %d of %d: %d independent processes", r.Name, turn+1, turns, n))
				if apart, err = r.Apart(ctx, n); err != nil {
					return nil, err
				}
			}
			p := &paces[i]
			p.Model, p.Size = r.Name, n
			p.Together, p.Apart = append(p.Together, together), append(p.Apart, apart)
			p.One = append(p.One, paces[slices.Index(peers, 1)].Together[turn])
		}
	}
	return paces, nil
}

// Together runs peers that train one model, and returns the samples per second of
// all of them.
func (r Run) Together(ctx context.Context, peers int) (float64, error) {
	args := []string{"-n", strconv.Itoa(peers), "-transport", r.Transport, "-codec", r.Codec, "-restart", "never"}
	if r.Link != "" {
		args = append(args, "-link", r.Link)
	}
	return r.run(ctx, r.Ringrun, append(append(args, r.Program), r.args()...))
}

// Apart runs independent copies of the example concurrently, and returns their total samples per
// second. The cores are divided among them, as among the workers of ringrun.
func (r Run) Apart(ctx context.Context, processes int) (sum float64, err error) {
	var env []string
	if _, said := os.LookupEnv("GOMAXPROCS"); !said {
		env = []string{"GOMAXPROCS=" + strconv.Itoa(max(1, runtime.GOMAXPROCS(0)/processes))}
	}
	ctx, cancel := context.WithCancel(ctx) // the first failure stops the others
	defer cancel()
	rates, errs := make([]float64, processes), make([]error, processes)
	var all sync.WaitGroup
	for i := range processes {
		all.Go(func() {
			if rates[i], errs[i] = r.run(ctx, r.Program, r.args(), env...); errs[i] != nil {
				cancel()
			}
		})
	}
	all.Wait()
	for _, rate := range rates {
		sum += rate
	}
	return sum, errors.Join(errs...)
}

// args returns the example's arguments. The user's come last, so that they win.
func (r Run) args() []string {
	return slices.Concat(r.ends, []string{strconv.Itoa(r.Steps)}, r.Args)
}

// run runs a program and returns the throughput from its summary.
func (r Run) run(ctx context.Context, program string, args []string, env ...string) (float64, error) {
	out, err := r.output(ctx, program, args, env...)
	if err != nil {
		return 0, err
	}
	var all map[string]any
	if err := summary(out, &all); err != nil {
		return 0, fmt.Errorf("%s: %w", program, err)
	}
	if rate, _ := all[r.rate].(float64); rate > 0 {
		return rate, nil
	}
	return 0, fmt.Errorf("%s: the summary has no %s: %v", program, r.rate, all)
}

// output runs a program and returns what it prints.
func (r Run) output(ctx context.Context, program string, args []string, env ...string) (string, error) {
	cmd := exec.CommandContext(ctx, program, args...)
	for _, e := range os.Environ() {
		if !strings.HasPrefix(e, "RINGRUN_") { // do not inherit the settings of another run
			cmd.Env = append(cmd.Env, e)
		}
	}
	cmd.Env = append(cmd.Env, env...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 10 * time.Second
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		if ctx.Err() != nil {
			return "", context.Cause(ctx)
		}
		lines := strings.Split(strings.TrimSpace(stderr.String()), "\n")
		return "", fmt.Errorf("%s: %w:\n%s", r.Name, err, strings.Join(lines[max(0, len(lines)-3):], "\n"))
	}
	return stdout.String(), nil
}

// summary decodes the first summary line in the output, with or without the number of a peer
// before it.
func summary(out string, into any) error {
	for line := range strings.Lines(out) {
		_, text, ok := strings.Cut(line, "summary {")
		if !ok {
			continue
		}
		if err := json.Unmarshal([]byte("{"+text), into); err != nil {
			return fmt.Errorf("the summary is not valid JSON: %w", err)
		}
		return nil
	}
	return errors.New("printed no summary: it is not the example of this name")
}

// A Pace holds an example's throughput with one number of peers: one value per turn, in total
// samples per second.
type Pace struct {
	Model    string
	Size     int
	One      []float64 // of one peer
	Together []float64
	Apart    []float64 // of Size independent processes
}

// A Result summarizes a Pace. Ratios are computed within each turn.
type Result struct {
	Model       string  `json:"model"`
	Size        int     `json:"np"`
	Rate        float64 `json:"samples_per_s"` // of all peers, the median of the turns
	Low         float64 `json:"samples_per_s_lo"`
	High        float64 `json:"samples_per_s_hi"`
	Speedup     float64 `json:"speedup"` // times the rate of one peer
	SpeedupLow  float64 `json:"speedup_lo"`
	SpeedupHigh float64 `json:"speedup_hi"`
	Efficiency  float64 `json:"efficiency"`          // speedup over the number of peers
	Apart       float64 `json:"apart_samples_per_s"` // total rate of independent processes
	OfApart     float64 `json:"of_apart"`            // Rate relative to Apart
	ApartTimes  float64 `json:"apart_speedup"`       // Apart relative to the rate of one peer
	Turns       int     `json:"turns"`
}

// Result returns the medians over the turns.
func (p Pace) Result() Result {
	r := Result{Model: p.Model, Size: p.Size, Turns: len(p.Together)}
	r.Low, r.Rate, r.High = middle(p.Together)
	r.SpeedupLow, r.Speedup, r.SpeedupHigh = middle(ratios(p.Together, p.One))
	r.Efficiency = r.Speedup / float64(p.Size)
	_, r.Apart, _ = middle(p.Apart)
	_, r.OfApart, _ = middle(ratios(p.Together, p.Apart))
	_, r.ApartTimes, _ = middle(ratios(p.Apart, p.One))
	return r
}

func ratios(a, b []float64) []float64 {
	out := make([]float64, len(a))
	for i := range a {
		out[i] = a[i] / b[i]
	}
	return out
}

// middle returns the least, the median and the greatest of at least one value.
func middle(v []float64) (lo, mid, hi float64) {
	v = slices.Sorted(slices.Values(v))
	return v[0], (v[(len(v)-1)/2] + v[len(v)/2]) / 2, v[len(v)-1]
}

// Header writes the table header for Result.WriteRow.
func Header(w io.Writer) {
	fmt.Fprintf(w, "#%9s %6s %12s %17s %9s %11s %12s %9s\n", "model", "peers", "samples/s", "turns", "times one", "efficiency", "independent", "of those")
}

// WriteRow writes one line of the table.
func (r Result) WriteRow(w io.Writer) {
	fmt.Fprintf(w, " %9s %6d %12.0f %17s %9.2f %11.2f %12.0f %9.2f\n",
		r.Model, r.Size, r.Rate, fmt.Sprintf("%.0f - %.0f", r.Low, r.High), r.Speedup, r.Efficiency, r.Apart, r.OfApart)
}

// Plot draws the speedup over one peer, for peers and for the same number of independent processes.
func Plot(file string, results []Result) error {
	c := chart.Chart{Title: "Training", X: "peers", Y: "times the samples/s of one peer"}
	for _, r := range results {
		n, mark := float64(r.Size), strconv.Itoa(r.Size)
		c.Add(r.Model, chart.Point{X: n, Y: r.Speedup, Low: r.SpeedupLow, High: r.SpeedupHigh}, mark)
		c.Add(r.Model+", independent processes", chart.Point{X: n, Y: r.ApartTimes}, mark)
	}
	return c.Save(file)
}

const module = "github.com/ringrun/ringrun"

// FindPrograms returns the paths of the named commands of this module. If they can be built in the current directory,
// it builds them into dir. Otherwise it looks beside this executable and in PATH, and then builds them in the source that
// the current directory's module requires. If there is no source, the error wraps bench.ErrNotInstalled.
func FindPrograms(ctx context.Context, dir string, names ...string) (map[string]string, error) {
	if goCommand(ctx, names, "list", "-mod=readonly", "-deps").Run() == nil {
		return buildPrograms(ctx, ".", dir, names)
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	files := map[string]string{}
	var missing []string
	for _, name := range names {
		file, err := installed(name)
		if err != nil {
			missing = append(missing, name)
		}
		files[name] = file
	}
	if len(missing) > 0 {
		// A user's go.sum may lack the commands' dependencies, which this module's own has.
		if source := findSource(ctx); source != "" {
			return buildPrograms(ctx, source, dir, names)
		}
		return nil, fmt.Errorf("%s: %w, and there is no source here to build it from: run this in a clone of %s, or install it once from a clone: go install ./cmd/%s",
			strings.Join(missing, ", "), bench.ErrNotInstalled, module, strings.Join(missing, " ./cmd/"))
	}
	return files, nil
}

// findSource returns the directory of this module's source, or "".
func findSource(ctx context.Context) string {
	out, err := exec.CommandContext(ctx, "go", "list", "-mod=readonly", "-m", "-f", "{{.Dir}}", module).Output()
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(out))
}

// goCommand returns a go command on the named commands of this module.
func goCommand(ctx context.Context, names []string, args ...string) *exec.Cmd {
	for _, name := range names {
		args = append(args, module+"/cmd/"+name)
	}
	return exec.CommandContext(ctx, "go", args...)
}

// buildPrograms runs go build in the directory source.
func buildPrograms(ctx context.Context, source, dir string, names []string) (map[string]string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}

	build := goCommand(ctx, names, "build", "-o", dir+string(filepath.Separator))
	build.Dir = source
	out, err := build.CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("go build: %w\n%s", err, out)
	}
	files := map[string]string{}
	for _, name := range names {
		files[name] = filepath.Join(dir, name)
	}
	return files, nil
}

// installed looks for a program beside this one, and then in PATH.
func installed(name string) (string, error) {
	if self, err := os.Executable(); err == nil {
		if file, err := exec.LookPath(filepath.Join(filepath.Dir(self), name)); err == nil {
			return file, nil
		}
	}
	return exec.LookPath(name)
}
