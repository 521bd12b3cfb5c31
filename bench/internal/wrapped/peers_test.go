package main

import (
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"testing"
)

var python = flag.String("python", "", "also run the models in PyTorch, with this `PYTHON` and the allocator's settings in TUNED")

// A workload trains for a few seconds.
type workload struct {
	model               string
	rows, batch, epochs int
}

// options returns those of a process that has 1/parts of each batch.
func (w workload) options(bits, parts int) []string {
	options := []string{"-model", w.model, "-rows", fmt.Sprint(w.rows / parts), "-epochs", fmt.Sprint(w.epochs)}
	if batch := w.batch / parts; batch != stepRows {
		options = append(options, "-batch", fmt.Sprint(batch))
	}
	if bits == 32 {
		options = append(options, "-float32")
	}
	return options
}

// each runs a benchmark for both float types of each workload.
func each(b *testing.B, all []workload, turn func(b *testing.B, w workload, bits int) map[string]float64) {
	for _, w := range all {
		for _, bits := range []int{32, 64} {
			b.Run(fmt.Sprintf("model=%s/float=%d", w.model, bits), func(b *testing.B) {
				results := map[string][]float64{}
				for b.Loop() {
					for unit, value := range turn(b, w, bits) {
						results[unit] = append(results[unit], value)
					}
				}
				reportMedians(b, results)
			})
		}
	}
}

func rate(b *testing.B, command ...[]string) float64 {
	b.Helper()
	return figure(b, run(b, slices.Concat(command...)), "samples/s")
}

// inPyTorch returns the command that trains a model's twin.
func inPyTorch(b *testing.B, threads int) []string {
	return append(tunedScript(b, *python, "wrapped.py"), "-threads", fmt.Sprint(threads))
}

// tunedScript returns the command that runs a script of bench/versus.
func tunedScript(b *testing.B, python, name string) []string {
	script, err := filepath.Abs("../../versus/" + name)
	if err != nil {
		b.Fatal(err)
	}
	return []string{"sh", "-c", `exec env $TUNED "$@"`, "sh", python, script}
}

// BenchmarkSecondCore reports the speed of two peers with one thread each: against one such peer, against two processes
// that each train alone on half of every batch, against one peer with two threads, and against PyTorch with two threads.
func BenchmarkSecondCore(b *testing.B) {
	program, launcher := build(b)
	onePeer, twoPeers := []string{launcher, "-n", "1", program}, []string{launcher, "-n", "2", program}

	all := []workload{{"shallow", 5000, stepRows, 40}, {"mlp", 5000, stepRows, 16}, {"vae", 5000, stepRows, 8}, {"convnet", 2000, stepRows, 1}, {"normnet", 3000, stepRows, 1}}
	each(b, all, func(b *testing.B, w workload, bits int) map[string]float64 {
		whole := w.options(bits, 1)
		one := rate(b, onePeer, whole)
		two := rate(b, twoPeers, whole)

		var apart [2]float64
		var both sync.WaitGroup
		for i := range apart {
			both.Go(func() { apart[i] = rate(b, onePeer, w.options(bits, 2)) })
		}
		both.Wait()

		ratios := map[string]float64{
			"x-one":         two / one,
			"x-independent": two / (apart[0] + apart[1]),
			"x-threads":     two / rate(b, []string{"env", "GOMAXPROCS=2"}, onePeer, whole),
		}
		if *python != "" && w.model != "normnet" {
			ratios["x-torch"] = two / rate(b, inPyTorch(b, 2), whole)
		}
		return ratios
	})
}

// BenchmarkOnePeer reports the speed of one peer with one thread against the plain program. The other ratios are against
// that peer: those of the wrapped program without the launcher, and of a peer with two threads.
func BenchmarkOnePeer(b *testing.B) {
	program, launcher := build(b)
	onePeer := []string{launcher, "-n", "1", program}

	all := []workload{{"lstm", 300, 1, 1}, {"table", 5000, stepRows, 8}, {"mlp", 5000, stepRows, 3}, {"convnet", 1000, stepRows, 1}}
	each(b, all, func(b *testing.B, w workload, bits int) map[string]float64 {
		options := w.options(bits, 1)
		one := rate(b, onePeer, options)
		return map[string]float64{
			"x-plain":   one / rate(b, []string{program, "-plain"}, options),
			"alone":     rate(b, []string{program}, options) / one,
			"2-threads": rate(b, []string{"env", "GOMAXPROCS=2"}, onePeer, options) / one,
		}
	})
}
