package main

import (
	"flag"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
)

var commit = flag.String("commit", "", "BenchmarkAgainst compares the working tree with this `COMMIT`")

// A way is a workload on one host.
type way struct {
	name string
	workload
	// peers is 0 for a program without the launcher.
	peers, threads int
	// arguments are further ones of the program.
	arguments string
}

var (
	perceptronWork = workload{"mlp", 5000, stepRows, 24}
	gptWork        = workload{"gpt192", 400, 16, 1}
	convnetWork    = workload{"convnet", 2500, stepRows, 1}
	vaeWork        = workload{"vae", 5000, stepRows, 10}
)

var ways = []way{
	{"perceptron", perceptronWork, 1, 1, ""},
	{"perceptron-alone", perceptronWork, 0, 1, ""},
	{"perceptron-2-threads", perceptronWork, 1, 2, ""},
	{"perceptron-2-peers", perceptronWork, 2, 1, ""},
	{"perceptron-gorgonia-solver", perceptronWork, 1, 1, "-gorgonia-solver"},
	{"perceptron-evaluation", workload{"mlp", 5000, stepRows, 50}, 1, 1, "-evaluate"},
	{"perceptron-short-epochs", workload{"mlp", 200, stepRows, 300}, 2, 1, ""},
	{"autoencoder", vaeWork, 1, 1, ""},
	{"autoencoder-2-threads", vaeWork, 1, 2, ""},
	{"autoencoder-gorgonia-solver", vaeWork, 1, 1, "-gorgonia-solver"},
	{"recommender", workload{"recommender", 5000, stepRows, 15}, 1, 1, ""},
	{"recommender-2-peers", workload{"recommender", 5000, stepRows, 15}, 2, 1, ""},
	{"convnet", convnetWork, 1, 1, ""},
	{"convnet-2-peers", convnetWork, 2, 1, ""},
	{"lstm", workload{"lstm", 1000, 1, 1}, 1, 1, ""},
	{"gpt", gptWork, 1, 1, ""},
	{"gpt-2-threads", gptWork, 1, 2, ""},
	{"gpt-evaluation", gptWork, 1, 1, "-evaluate"},
	{"5000-tensors", workload{"deep", 1200, stepRows, 1}, 1, 1, ""},
	{"100-million-weights", workload{"wide", 500, stepRows, 1}, 1, 2, ""},
}

// BenchmarkAgainst builds today's program with the packages of another commit too, and runs both in turns, in float32. It reports
// today's speed, its ratio to that commit's, and on one host the ratio of the largest process's peak memory.
func BenchmarkAgainst(b *testing.B) {
	if *commit == "" {
		b.Skip("needs -commit")
	}
	program, launcher := build(b)
	oldProgram, oldLauncher := buildIn(b, checkOut(b, *commit))

	for _, w := range ways {
		b.Run(w.name, func(b *testing.B) {
			var results map[string][]float64
			for b.Loop() {
				oldRate, oldMemory := w.measure(b, oldProgram, oldLauncher)
				rate, memory := w.measure(b, program, launcher)
				results = withTurn(results, map[string]float64{"samples/s": rate, "x-speed": rate / oldRate, "x-memory": memory / oldMemory})
			}
			reportMedians(b, results)
		})
	}

	for _, gigabits := range []float64{1, 10} {
		for _, w := range betweenHosts {
			b.Run(fmt.Sprintf("2-hosts/rate=%vgbit/model=%s/batch=%d", gigabits, w.model, w.batch), func(b *testing.B) {
				needHosts(b)
				hosts := hostsOf(b, 2, gigabits*1e9/8)
				measure := func(program, launcher string) float64 {
					return figure(b, together(b, hosts, launcher, append([]string{program}, w.options(32, 1)...)), "samples/s")
				}

				var results map[string][]float64
				for b.Loop() {
					oldRate, rate := measure(oldProgram, oldLauncher), measure(program, launcher)
					results = withTurn(results, map[string]float64{"samples/s": rate, "x-speed": rate / oldRate})
				}
				reportMedians(b, results)
			})
		}
	}
}

// checkOut returns a folder with the files of a commit, except that this package has today's.
func checkOut(b *testing.B, commit string) string {
	const script = `git archive "$1" | tar -x -C "$2" && rm -rf "$2/$3" && cp -r "$3" "$2/$3"`
	dir := b.TempDir()
	cmd := exec.CommandContext(b.Context(), "sh", "-c", script, "sh", commit, dir, "bench/internal/wrapped")
	cmd.Dir = "../../.."
	if output, err := cmd.CombinedOutput(); err != nil {
		b.Fatalf("-commit %s: %v\n%s", commit, err, output)
	}
	return dir
}

func (w way) measure(b *testing.B, program, launcher string) (rate, memory float64) {
	command := []string{"env", fmt.Sprint("GOMAXPROCS=", w.threads)}
	if w.peers > 0 {
		command = append(command, launcher, "-n", fmt.Sprint(w.peers))
	}

	output, ended := runAndMeasure(b, slices.Concat(command, []string{program}, w.options(32, 1), strings.Fields(w.arguments)))
	return figure(b, output, "samples/s"), float64(ended.SysUsage().(*syscall.Rusage).Maxrss)
}

// withTurn adds the figures of one turn to those of the earlier ones, by their units.
func withTurn(results map[string][]float64, figures map[string]float64) map[string][]float64 {
	if results == nil {
		results = make(map[string][]float64)
	}
	for unit, value := range figures {
		results[unit] = append(results[unit], value)
	}
	return results
}
