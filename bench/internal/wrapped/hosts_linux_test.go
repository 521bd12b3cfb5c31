package main

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/bench/machine"
	"github.com/ringrun/ringrun/ring/slow"
)

// BenchmarkTwoHosts trains the convnet on two emulated hosts with one processor each, and with the default encryption.
// It compares a step with its limit, which is the longer of two times:
//
//	apart   a step of hosts that train on their halves of the batch, and send nothing
//	link    a step that ends when the link has carried each bucket, from the time at which it was ready
//
// It needs root.
func BenchmarkTwoHosts(b *testing.B) {
	if err := lab.Possible(); err != nil {
		b.Skip(err)
	}
	program, launcher := build(b)
	secret := filepath.Join(b.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte(rand.Text()), 0o600); err != nil {
		b.Fatal(err)
	}

	const steps = 30
	training := func(batch int) []string {
		return []string{program, "-model", "convnet", "-float32", "-batch", fmt.Sprint(batch), "-rows", fmt.Sprint(steps * batch)}
	}
	for _, gigabits := range []float64{1, 10} {
		b.Run(fmt.Sprintf("rate=%vgbit", gigabits), func(b *testing.B) {
			world := lab.New()
			defer world.Close()
			line := slow.Line{Rate: gigabits * 1e9 / 8}
			hosts, err := world.Pair(line)
			if err != nil {
				b.Fatal(err)
			}

			results := map[string][]float64{}
			for b.Loop() {
				halves := traceOn(b, hosts, launcher, func(int) []string { return append([]string{"-n", "1"}, training(*batchRows/2)...) })
				together := traceOn(b, hosts, launcher, func(host int) []string {
					nodes := fmt.Sprintf("--nproc_per_node 1 --nnodes 2 --node_rank %d --master_addr %v --master_port 29500", host, hosts[0].Addr)
					return slices.Concat([]string{"-secret-file", secret}, strings.Fields(nodes), training(*batchRows))
				})

				apart := max(medianOf(halves[0], tracedStep.duration), medianOf(halves[1], tracedStep.duration))
				link := medianOf(together[0], func(s tracedStep) float64 { return s.onLink(line.Rate, apart) })
				step := medianOf(together[0], tracedStep.duration)
				exposed := medianOf(together[0], func(s tracedStep) float64 { return s.reducing })
				b.Logf("step %.1f ms, of which %.1f wait for the sum; apart %.1f, link %.1f", step, exposed, apart, link)

				limit := max(apart, link)
				results["ms-step"] = append(results["ms-step"], step)
				results["ms-limit"] = append(results["ms-limit"], limit)
				results["x-limit"] = append(results["x-limit"], step/limit)
			}
			reportMedians(b, results)
		})
	}
}

// traceOn runs a launcher on each host, and returns the steps in the trace of each.
func traceOn(b *testing.B, hosts []*lab.Host, launcher string, arguments func(host int) []string) (all [][]tracedStep) {
	b.Helper()
	var commands []*exec.Cmd
	for i, host := range hosts {
		// With one name and one /dev/shm, the peers would share memory.
		setup := fmt.Sprintf(`hostname host%d && mount -t tmpfs shm /dev/shm && exec "$@"`, i)
		words := append([]string{"--uts", "--mount", "sh", "-c", setup, "sh", launcher, "-trace", "trace.json"}, arguments(i)...)
		cmd := exec.CommandContext(b.Context(), "unshare", words...)
		cmd.Dir = b.TempDir()
		cmd.Stderr = new(strings.Builder)

		leave, err := machine.Seated(func() error { return host.Do(cmd.Start) })
		if err != nil {
			b.Fatal(err)
		}
		defer leave()
		commands = append(commands, cmd)
	}

	for _, cmd := range commands {
		if err := cmd.Wait(); err != nil {
			b.Fatalf("%v: %v\n%s", cmd, err, cmd.Stderr)
		}
		all = append(all, readSteps(b, filepath.Join(cmd.Dir, "trace.json")))
	}
	return all
}

// A tracedStep has times in milliseconds.
type tracedStep struct {
	began, ended       float64
	reducing, applying float64
	buckets            []tracedBucket
}

type tracedBucket struct{ ready, bytes float64 }

func (s tracedStep) duration() float64 { return s.ended - s.began }

// onLink returns the duration of the step if only the link delayed it. Each of two peers sends all bytes of a bucket.
// Sending has slowed the traced pass, so its times are scaled to those of a step apart.
func (s tracedStep) onLink(bytesPerSecond, apart float64) float64 {
	scale := (apart - s.applying) / (s.duration() - s.reducing - s.applying)
	sent := 0.0
	for _, bucket := range s.buckets {
		sent = max(sent, scale*(bucket.ready-s.began)) + 1000*bucket.bytes/bytesPerSecond
	}
	return sent + s.applying
}

// readSteps returns the steps of the first peer in a trace, except the first step.
func readSteps(b *testing.B, path string) (steps []tracedStep) {
	b.Helper()
	type span struct {
		Name    string
		Pid     int
		Ts, Dur float64 // µs
		Args    struct{ Bytes float64 }
	}
	var spans []span
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &spans)
	}
	if err != nil {
		b.Fatal(err)
	}
	slices.SortFunc(spans, func(x, y span) int { return cmp.Compare(x.Ts, y.Ts) })

	var step tracedStep
	for _, s := range spans {
		switch {
		case s.Pid != 0:
		case strings.HasPrefix(s.Name, "bucket"):
			step.buckets = append(step.buckets, tracedBucket{s.Ts / 1000, s.Args.Bytes})
		case s.Name == "reducing":
			step.reducing += s.Dur / 1000
		case s.Name == "applying":
			step.applying = s.Dur / 1000
			step.ended = (s.Ts + s.Dur) / 1000
			steps = append(steps, step)
			step = tracedStep{began: step.ended}
		}
	}
	if len(steps) < 2 {
		b.Fatalf("%s has %d steps", path, len(steps))
	}
	return steps[1:]
}

func medianOf(steps []tracedStep, measure func(tracedStep) float64) float64 {
	var all []float64
	for _, s := range steps {
		all = append(all, measure(s))
	}
	slices.Sort(all)
	return all[len(all)/2]
}
