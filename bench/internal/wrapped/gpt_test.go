package main

import (
	"math"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"testing"
	"time"

	gonum "gonum.org/v1/gonum/blas"
	G "gorgonia.org/gorgonia"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
)

// TestGPTTrainsAsInGorgonia takes enough steps for the machine to reuse its memory, and to store in both ways.
func TestGPTTrainsAsInGorgonia(t *testing.T) {
	const batch, steps = 4, 8
	plain, wrapped := &model{graph: G.NewGraph(), batch: batch}, &model{graph: G.NewGraph(), batch: batch}
	plainCost, _ := gptOf(48, 3)(plain)
	wrappedCost, _ := gptOf(48, 3)(wrapped)
	for i, w := range plain.weights {
		copy(numbersOf(wrapped.weights[i]), numbersOf(w))
	}

	// Adam would turn the rounding errors of a gradient that is 0, as that of the keys' bias is, into whole steps.
	train := func(m *model, cost *G.Node, option func(...*G.Node) G.VMOpt) {
		_, err := G.Grad(cost, m.weights...)
		check(err)
		vm, solver := G.NewTapeMachine(m.graph, option(m.weights...)), G.NewMomentum(G.WithLearnRate(0.1))
		defer vm.Close()

		inputs, labels := m.dataset(batch * steps)
		for b := range steps {
			feed(m.inputs, inputs, b)
			feed(m.labels, labels, b)
			check(vm.RunAll())
			check(solver.Step(G.NodesToValueGrads(m.weights)))
			vm.Reset()
		}
	}
	train(plain, plainCost, G.BindDualValues)

	ring, err := bridge.JoinRing(t.Context())
	check(err)
	defer ring.Close()
	train(wrapped, wrappedCost, ring.VM)

	for i, w := range plain.weights {
		isNear := func(x, y float64) bool { return math.Abs(x-y) <= 1e-10 }
		if !slices.EqualFunc(numbersOf(wrapped.weights[i]), numbersOf(w), isNear) {
			t.Errorf("%s of the shape %v differs from that of the plain program", w.Name(), w.Shape())
		}
	}
}

func numbersOf(n *G.Node) []float64 { return n.Value().Data().([]float64) }

// BenchmarkGPT reports, for one peer with one thread, the share of its time that goes to matrix products, and its share of
// the core's peak. The other ratios are the gains of a second thread and of a second peer, and the speeds against PyTorch:
// the better of its eager mode and torch.compile.
func BenchmarkGPT(b *testing.B) {
	program, launcher := build(b)
	onePeer, twoPeers := []string{launcher, "-n", "1", program}, []string{launcher, "-n", "2", program}

	for _, w := range []workload{{"gpt64", 1600, 16, 2}, {"gpt192", 960, 16, 1}, {"gpt256", 640, 16, 1}} {
		b.Run("model="+w.model, func(b *testing.B) {
			options := w.options(32, 1)
			profile := filepath.Join(b.TempDir(), "profile")
			results := map[string][]float64{}
			note := func(unit string, value float64) { results[unit] = append(results[unit], value) }

			for b.Loop() {
				output := run(b, slices.Concat(onePeer, options))
				one := figure(b, output, "samples/s")
				threads := rate(b, []string{"env", "GOMAXPROCS=2"}, onePeer, options)
				peers := rate(b, twoPeers, options)
				note("samples/s", one)
				note("of-peak", figure(b, output, "GFLOP/s")/peakRate())
				note("2-threads", threads/one)
				note("2-peers", peers/one)

				run(b, slices.Concat(onePeer, options, []string{"-cpuprofile", profile}))
				note("in-products", shareOfProducts(b, profile))

				if *python != "" {
					best := func(threads int) float64 {
						return max(rate(b, inPyTorch(b, threads), options), rate(b, inPyTorch(b, threads), options, []string{"-compile"}))
					}
					rival := best(2)
					note("x-torch-1-core", one/best(1))
					note("x-torch-2-threads", threads/rival)
					note("x-torch-2-peers", peers/rival)
				}
			}
			reportMedians(b, results)
		})
	}
}

// peakRate stands for the peak of one core in GFLOP/s: the best rate of a product whose operands stay in its own cache.
func peakRate() (best float64) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))

	const m, n, k, repeats = 96, 96, 256, 100
	x, y, z := make([]float32, m*k), make([]float32, k*n), make([]float32, m*n)
	for range 50 {
		began := time.Now()
		for range repeats {
			blas.Implementation{}.Sgemm(gonum.NoTrans, gonum.NoTrans, m, n, k, 1, x, k, y, n, 0, z, n)
		}
		best = max(best, 2*m*n*k*repeats/time.Since(began).Seconds()/1e9)
	}
	return best
}

// shareOfProducts returns the share of a profile's samples that are within Sgemm.
func shareOfProducts(b *testing.B, profile string) float64 {
	b.Helper()
	cmd := exec.CommandContext(b.Context(), "go", "tool", "pprof", "-top", "-nodefraction=0", "-focus=Sgemm", profile)
	output, err := cmd.CombinedOutput()
	match := regexp.MustCompile(`accounting for \S+, ([\d.]+)% of`).FindSubmatch(output)
	if err != nil || match == nil {
		b.Fatalf("%v: %v\n%s", cmd, err, output)
	}

	percent, err := strconv.ParseFloat(string(match[1]), 64)
	if err != nil {
		b.Fatal(err)
	}
	return percent / 100
}
