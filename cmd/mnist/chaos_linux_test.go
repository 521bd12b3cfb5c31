package main

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/ring/ringtest"
	"gorgonia.org/gorgonia"
)

// startChaos runs a script of faults on n workers; PROG stands for the program. It returns when
// all have happened, and what lasts is over.
func startChaos(t *testing.T, n int, script string, args ...string) *job {
	t.Helper()
	file := filepath.Join(t.TempDir(), "faults")
	if err := os.WriteFile(file, []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}
	j := startJob(t, append([]string{"chaos", "-n", strconv.Itoa(n), "-timeout", "3m", "-hang", "1m", "-script", file}, args...)...)
	j.until(`^ringrun: all faults have happened`)
	return j
}

// needNamespaces skips the test where networks cannot be cut.
func needNamespaces(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("network namespaces need root")
	}
	name := "partition-test-" + strconv.Itoa(os.Getpid())
	if out, err := exec.Command("ip", "netns", "add", name).CombinedOutput(); err != nil {
		t.Skipf("no network namespaces here: ip netns add: %v: %s", err, out)
	}
	if err := exec.Command("ip", "netns", "del", name).Run(); err != nil {
		t.Error(err)
	}
}

// where returns the numbers of the lines of output that match.
func (j *job) where(pattern string) (at []int) {
	re := regexp.MustCompile(pattern)
	for i, line := range j.seen {
		if re.MatchString(line) {
			at = append(at, i)
		}
	}
	return at
}

// has waits for a line that matches, if none has come yet.
func (j *job) has(pattern string) {
	j.t.Helper()
	if len(j.where(pattern)) == 0 {
		j.until(pattern)
	}
}

// Real processes in networks of their own are cut two against two: no half goes
// on, all say why, and they go on together. chaos itself looks for a second group,
// a lost or repeated sample, and different bits.
//
// Promise: one group.
// Promise: partitions.
func TestRealHalves(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	parallel(t)
	needNamespaces(t)
	j := startChaos(t, 4, "cut {p0 p1} {p2 p3} for 5s at step 10", "-silence", "1s", "PROG", "-steps", "40")
	for _, s := range j.succeed(4) {
		if s.Size != 4 {
			t.Errorf("rank %d ends among %d peers, want 4", s.Rank, s.Size)
		}
	}
	cut, healed := j.where(`^ringrun: cut`), j.where(`^ringrun: over: cut`)
	if len(cut) != 1 || len(healed) != 1 {
		t.Fatalf("no cut, or no end of it:\n%s", strings.Join(j.seen, "\n"))
	}
	for _, i := range j.where(`^ringrun: view`) {
		if cut[0] < i && i < healed[0] {
			t.Errorf("a half has gone on: %s", j.seen[i])
		}
	}
	if n := len(j.where(`no message since .* 2 of the 4 members .* this peer waits`)); n != 4 {
		t.Errorf("%d peers say that they wait, want 4:\n%s", n, strings.Join(j.seen, "\n"))
	}
}

// One of four is cut off: the three go on, and it comes back to them.
//
// Promise: one group.
func TestRealMinority(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	needNamespaces(t)
	j := startChaos(t, 4, "cut {p0 p1 p2} {p3} for 4s at step 10", "-silence", "1s", "PROG", "-batch", "1024", "-hidden", "512,256", "-steps", "200")
	j.has(`^ringrun: view \d+: 3 peers \(p3 was lost\)$`)
	j.has(`^ringrun: view \d+: 4 peers \(p3 joined\)$`)
	for _, s := range j.succeed(4) {
		if s.Size != 4 {
			t.Errorf("rank %d ends among %d peers, want 4", s.Rank, s.Size)
		}
	}
}

// Three peers join and three are killed; what is learned is what it would have been
// without. With fewer than four the others wait, or those who join might come when all is
// over. MNIST_DATA names a folder with the real digits.
func TestRealLossUnderFaults(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	parallel(t)
	const faults = `
join at step 5
kill p1 at step 8
join at step 20
kill p0 at step 23
join at step 35
kill p2 at step 38`
	launcher(t)
	data, file := cmp.Or(os.Getenv("MNIST_DATA"), built.dir), filepath.Join(t.TempDir(), "params")
	startChaos(t, 4, faults, "-min-n", "4", "PROG", "-steps", "80", "-data", data, "-save", file).succeed(4)
	a, b := trainingLoss(t, data, alone(t, "-steps", "80", "-data", data)), trainingLoss(t, data, readFloats(t, file))
	t.Logf("loss over the training data: %v with faults, %v without", b, a)
	if diff := b/a - 1; diff > 0.02 || diff < -0.02 {
		t.Errorf("loss %v with faults, %v without: %+.1f %%, want at most 2 %%", b, a, 100*diff)
	}
}

// trainingLoss is the mean cross-entropy of a model over what it was trained with.
func trainingLoss(t *testing.T, dir string, params []float32) float64 {
	t.Helper()
	data, _, err := readDataSet(dir, byDefault)
	if err != nil {
		t.Fatal(err)
	}
	const rows = 250
	m, err := newModel(rows, shape{hidden: []int{16}}, 0, false)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range m.Params {
		params = params[copy(p.Value().Data().([]float32), params):]
	}
	m.Start(gorgonia.WithEngine(blas.Engine{}))
	defer m.VM.Close()
	var sum float64
	for lo := 0; lo+rows <= data.count(); lo += rows {
		data.fill(m.xs, m.ys, sequence(lo, lo+rows))
		if err := m.VM.RunAll(); err != nil {
			t.Fatal(err)
		}
		for i, y := range m.ys {
			sum -= float64(y * m.LogP.Data().([]float32)[i])
		}
		m.VM.Reset()
	}
	return sum / float64(data.count())
}
