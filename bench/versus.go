package bench

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"embed"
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

	"github.com/ringrun/ringrun/allreduce"
)

// A Rival is another library's all-reduce (Open MPI, MPICH, gloo), for "ringbench versus". A small C or C++
// program, embedded from the directory versus, benchmarks it and prints SizeResults as JSON lines. Build
// compiles that program, Run runs it, and Compare compares its times with ringrun's.
type Rival struct {
	Name      string // appears as SizeResult.Peer
	Transport string // the ringrun transport to compare with: "shm" or "tcp"

	compiler []string // the compiler and its flags
	starter  string   // the mpirun command, if one is needed
	source   string
	args     func(program string, peers int) []string
	env      []string
}

func (r Rival) String() string { return r.Name }

//go:embed versus
var rivalSources embed.FS

// Pinned reports whether the launcher ringrun would pin each of so many peers to one processor. A comparison then
// pins ringrun's peers and MPI's ranks alike. gloo stays free, because its ranks have several threads.
func Pinned(peers int) bool { return peers%runtime.NumCPU() == 0 }

// mpi returns a rival for an MPI implementation; kind is "openmpi" or "mpich".
func mpi(name, transport, kind string, env []string, options ...string) Rival {
	r := Rival{Name: name, Transport: transport, env: env, source: "mpi_allreduce.c", starter: "mpirun." + kind}
	r.compiler = []string{"mpicc." + kind, "-O3", "-march=native"}
	r.args = func(program string, peers int) []string {
		args := append([]string{r.starter, "-np", strconv.Itoa(peers)}, options...)
		if kind == "openmpi" {
			args = append(args, "--allow-run-as-root", "--oversubscribe")
			if peers > runtime.NumCPU() {
				args = append(args, "--mca", "mpi_yield_when_idle", "1")
			}
		}
		args = append(args, program)
		if Pinned(peers) {
			args = append(args, "--pin")
		}
		return args
	}
	return r
}

func gloo(name string, options ...string) Rival {
	r := Rival{Name: name, Transport: "tcp", source: glooSource}
	r.compiler = []string{"g++", "-std=c++23", "-O3", "-march=native"}
	r.args = func(program string, peers int) []string {
		return append([]string{program, "--np", strconv.Itoa(peers)}, options...)
	}
	return r
}

const glooSource = "gloo_allreduce.cc"

// Rivals returns all known rivals, installed or not. Each transport or algorithm of a library is a separate rival.
func Rivals() []Rival {
	tcpOnly := []string{"--mca", "pml", "ob1", "--mca", "btl", "tcp,self", "--mca", "btl_tcp_if_include", "lo"}
	ucx := []string{"--mca", "pml", "ucx", "--mca", "pml_ucx_tls", "any", "--mca", "pml_ucx_devices", "any"}
	return []Rival{
		mpi("openmpi-shm", "shm", "openmpi", nil),
		mpi("openmpi-ucx-shm", "shm", "openmpi", []string{"UCX_TLS=self,sysv,posix,cma"}, ucx...),
		mpi("mpich-shm", "shm", "mpich", nil),
		mpi("openmpi-tcp", "tcp", "openmpi", nil, tcpOnly...),
		mpi("mpich-tcp", "tcp", "mpich", []string{"UCX_TLS=self,tcp", "UCX_NET_DEVICES=lo", "MPIR_CVAR_NOLOCAL=1"}),
		gloo("gloo-ring", "--algo", "ring"),
		gloo("gloo-bcube", "--algo", "bcube"),
		gloo("gloo-hd", "--algo", "old-hd"),
		gloo("gloo-hd-busy", "--algo", "old-hd", "--sync", "busy"),
	}
}

// ErrNotInstalled reports a rival that this machine does not have.
var ErrNotInstalled = errors.New("not installed")

// Build compiles the rival's program into a folder and returns its path. Without
// its compiler or library the error wraps ErrNotInstalled.
func (r Rival) Build(ctx context.Context, dir string) (program string, err error) {
	for _, tool := range []string{r.compiler[0], r.starter} {
		if _, err := exec.LookPath(tool); tool != "" && err != nil {
			return "", fmt.Errorf("%s: %w: no %s", r.Name, ErrNotInstalled, tool)
		}
	}
	files, err := rivalSources.ReadDir("versus")
	if err != nil {
		return "", err
	}
	for _, f := range files {
		text, err := rivalSources.ReadFile("versus/" + f.Name())
		if err != nil {
			return "", err
		}
		if err := os.WriteFile(filepath.Join(dir, f.Name()), text, 0o644); err != nil {
			return "", err
		}
	}
	program = filepath.Join(dir, r.compiler[0]+"-"+strings.TrimSuffix(r.source, filepath.Ext(r.source)))
	if _, err := os.Stat(program); err == nil {
		return program, nil // already built for another rival
	}
	args := append(slices.Clone(r.compiler[1:]), "-o", program, filepath.Join(dir, r.source))
	if r.source == glooSource {
		args = append(args, "-lgloo", "-lpthread")
	}
	out, err := exec.CommandContext(ctx, r.compiler[0], args...).CombinedOutput()
	switch {
	case err == nil:
		return program, nil
	case bytes.Contains(out, []byte("No such file or directory")):
		return "", fmt.Errorf("%s: %w: no headers of the library", r.Name, ErrNotInstalled)
	}
	return "", fmt.Errorf("%s: build: %w\n%s", r.Name, err, out)
}

// Run runs the benchmark once and returns a result per size. Its processes do not outlive ctx. If a size takes far
// too long, the error wraps ErrDeadline.
func (r Rival) Run(ctx context.Context, program string, peers int, s Sweep) ([]SizeResult, error) {
	s = s.withDefaults()
	args := append(r.args(program, peers), "--peer", r.Name, "--sizes", joinInts(s.Sizes),
		"--rounds", strconv.Itoa(s.Rounds), "--min-time", strconv.FormatFloat(s.MinTime.Seconds(), 'f', -1, 64),
		"--max-foreign", strconv.FormatFloat(s.MaxForeign, 'f', -1, 64), "--max-tries", strconv.Itoa(s.MaxTries))
	if r.source == glooSource { // otherwise the program creates its own directory, and leaks it if killed
		store, err := os.MkdirTemp(filepath.Dir(program), "store")
		if err != nil {
			return nil, err
		}
		defer os.RemoveAll(store)
		args = append(args, "--store", store)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	out := newWatchedOutput(len(s.Sizes), s.patience(peers), cancel)
	defer out.timer.Stop()

	var stderr bytes.Buffer
	cmd := rivalCommand(ctx, args[0], args[1:]...)
	cmd.Env = append(os.Environ(), r.env...)
	cmd.Stdout, cmd.Stderr = out, &stderr
	err := cmd.Run()
	if err != nil {
		err = cmp.Or(context.Cause(ctx), err)
	}

	results, parseErr := parseResults(&out.text)
	for i := range results { // fields that the programs do not print, because they are fixed
		l := &results[i]
		l.Count, l.Type, l.Op, l.Collective = l.Bytes/4, allreduce.Float32.String(), allreduce.Sum.String(), "allreduce"
		l.Transport, l.Codec = r.Transport, "raw"
	}
	if errors.Is(err, ErrDeadline) && len(results) == len(s.Sizes) {
		return results, fmt.Errorf("%s: did not exit after its last result, so it was stopped", r.Name)
	}
	if err != nil {
		return results, fmt.Errorf("%s: %w: %s", r.Name, err, tail(&stderr))
	}
	return results, parseErr
}

// tail returns the last 500 bytes of a program's standard error, for an error message.
func tail(stderr *bytes.Buffer) string {
	text := strings.TrimSpace(stderr.String())
	return text[max(0, len(text)-500):]
}

func parseResults(r io.Reader) ([]SizeResult, error) {
	var results []SizeResult
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		if !bytes.HasPrefix(lines.Bytes(), []byte("{")) {
			continue
		}
		var s SizeResult
		if err := json.Unmarshal(lines.Bytes(), &s); err != nil {
			return results, fmt.Errorf("bench: %q: %w", lines.Text(), err)
		}
		results = append(results, s)
	}
	return results, lines.Err()
}

// A Comparison compares ringrun with the fastest rival at one size. Times are medians over all turns.
type Comparison struct {
	Size   int     `json:"np"`
	Bytes  int     `json:"bytes"`
	Ours   string  `json:"ours"`
	OursUS float64 `json:"ours_us"`
	Best   string  `json:"best"` // the rival with the least median
	BestUS float64 `json:"best_us"`
	Ratio  float64 `json:"ratio"` // how many times as fast as the best rival
	Low    float64 `json:"ratio_lo"`
	High   float64 `json:"ratio_hi"` // over the turns
	Turns  int     `json:"turns"`
}

// Compare returns a Comparison for each size. A turn is one run of ringrun and of each rival; turns[i]
// holds all results of turn i. Results whose Peer equals ours are ringrun's.
func Compare(ours string, turns [][]SizeResult) []Comparison {
	times := make(map[int]map[string][]float64)  // by size and peer name: one time per turn that has a result
	ratios := make(map[int]map[string][]float64) // likewise, divided by ringrun's time in the same turn
	var sizes []int
	peers := 0
	for _, turn := range turns {
		mine := make(map[int]float64)
		for _, r := range turn {
			if times[r.Bytes] == nil {
				times[r.Bytes], ratios[r.Bytes] = make(map[string][]float64), make(map[string][]float64)
				sizes = append(sizes, r.Bytes)
			}
			times[r.Bytes][r.Peer] = append(times[r.Bytes][r.Peer], r.MedianUS)
			peers = r.Size
			if r.Peer == ours {
				mine[r.Bytes] = r.MedianUS
			}
		}
		for _, r := range turn {
			if us := mine[r.Bytes]; us > 0 {
				ratios[r.Bytes][r.Peer] = append(ratios[r.Bytes][r.Peer], r.MedianUS/us)
			}
		}
	}
	slices.Sort(sizes)
	var out []Comparison
	for _, size := range sizes {
		c := Comparison{Size: peers, Bytes: size, Ours: ours, OursUS: Median(times[size][ours]), Turns: len(times[size][ours])}
		for peer, v := range times[size] {
			if m := Median(v); peer != ours && (c.Best == "" || m < c.BestUS || m == c.BestUS && peer < c.Best) {
				c.Best, c.BestUS = peer, m
			}
		}
		single := ratios[size][c.Best]
		if len(single) == 0 { // no turn has results of both ringrun and a rival
			continue
		}
		c.Ratio, c.Low, c.High = c.BestUS/c.OursUS, slices.Min(single), slices.Max(single)
		out = append(out, c)
	}
	return out
}

// Median returns the median of the values, or 0 if there are none.
func Median(v []float64) float64 {
	if len(v) == 0 {
		return 0
	}
	v = slices.Sorted(slices.Values(v))
	return (v[(len(v)-1)/2] + v[len(v)/2]) / 2
}

// CompareHeader writes the table header for Comparison.WriteRow.
func CompareHeader(w io.Writer) {
	fmt.Fprintf(w, "#%12s %12s %18s %12s %8s %17s\n", "size", "ours", "best rival", "its time", "ratio", "ratio, turns")
	fmt.Fprintf(w, "#%12s %12s %18s %12s %8s %17s\n", "(B)", "(us)", "", "(us)", "", "")
}

// WriteRow writes one line of the table.
func (c Comparison) WriteRow(w io.Writer) {
	fmt.Fprintf(w, " %12d %12s %18s %12s %8s %17s\n",
		c.Bytes, formatNumber(c.OursUS), c.Best, formatNumber(c.BestUS), formatNumber(c.Ratio), formatNumber(c.Low)+" - "+formatNumber(c.High))
}

func joinInts(numbers []int) string {
	words := make([]string, len(numbers))
	for i, n := range numbers {
		words[i] = strconv.Itoa(n)
	}
	return strings.Join(words, ",")
}
