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

// A hostsBench starts the program of this package on two emulated hosts with one processor each. That needs root.
type hostsBench struct {
	program, launcher, secret string
}

func newHostsBench(b *testing.B) *hostsBench {
	if err := lab.Possible(); err != nil {
		b.Skip(err)
	}
	h := &hostsBench{secret: filepath.Join(b.TempDir(), "secret")}
	h.program, h.launcher = build(b)
	if err := os.WriteFile(h.secret, []byte(rand.Text()), 0o600); err != nil {
		b.Fatal(err)
	}
	return h
}

// training returns the command that takes some steps.
func (h *hostsBench) training(model string, batch, steps int) []string {
	return []string{h.program, "-model", model, "-float32", "-batch", fmt.Sprint(batch), "-rows", fmt.Sprint(steps * batch)}
}

// together returns the steps of a run on both hosts. words are further options of the launcher, and the training.
func (h *hostsBench) together(b *testing.B, hosts []*lab.Host, words ...string) []tracedStep {
	return traceOn(b, hosts, h.launcher, func(host int) []string {
		nodes := fmt.Sprintf("--nproc_per_node 1 --nnodes 2 --node_rank %d --master_addr %v --master_port 29500", host, hosts[0].Addr)
		return slices.Concat([]string{"-secret-file", h.secret}, strings.Fields(nodes), words)
	})[0]
}

// pairOf returns two hosts whose link carries so many bytes a second.
func pairOf(b *testing.B, rate float64) []*lab.Host {
	world := lab.New()
	b.Cleanup(world.Close)
	hosts, err := world.Pair(slow.Line{Rate: rate})
	if err != nil {
		b.Fatal(err)
	}
	return hosts
}

// BenchmarkTwoHosts trains with the default encryption, and without any ("clear"). It compares a step with its limit, which
// is the longer of two times:
//
//	apart   a step of hosts that train on their halves of the batch, and send nothing
//	link    a step that ends when the link has carried each bucket, from the time at which it was ready
func BenchmarkTwoHosts(b *testing.B) {
	h := newHostsBench(b)
	for _, model := range []struct {
		name  string
		steps int
	}{{"mlp", 200}, {"convnet", 30}} {
		for _, gigabits := range []float64{1, 10} {
			b.Run(fmt.Sprintf("model=%s/rate=%vgbit", model.name, gigabits), func(b *testing.B) {
				rate := gigabits * 1e9 / 8
				hosts := pairOf(b, rate)
				half, whole := h.training(model.name, *batchRows/2, model.steps), h.training(model.name, *batchRows, model.steps)

				results := map[string][]float64{}
				for b.Loop() {
					halves := traceOn(b, hosts, h.launcher, func(int) []string { return append([]string{"-n", "1"}, half...) })
					encrypted := h.together(b, hosts, whole...)
					unencrypted := h.together(b, hosts, append([]string{"-tls", "never"}, whole...)...)

					apart := max(medianOf(halves[0], tracedStep.duration), medianOf(halves[1], tracedStep.duration))
					link := medianOf(encrypted, func(s tracedStep) float64 { return s.onLink(rate, apart) })
					step := medianOf(encrypted, tracedStep.duration)
					exposed := medianOf(encrypted, func(s tracedStep) float64 { return s.reducing })
					b.Logf("step %.1f ms, of which %.1f wait for the sum; apart %.1f, link %.1f", step, exposed, apart, link)

					limit := max(apart, link)
					results["ms-step"] = append(results["ms-step"], step)
					results["ms-limit"] = append(results["ms-limit"], limit)
					results["x-limit"] = append(results["x-limit"], step/limit)
					results["x-limit-clear"] = append(results["x-limit-clear"], medianOf(unencrypted, tracedStep.duration)/limit)
				}
				reportMedians(b, results)
			})
		}
	}
}

// BenchmarkLimitedFlows trains the perceptron over a link of 100 Mbit/s, of which one TCP connection gets at most a fifth.
// It reports the share of the link's rate that the gradients use: by default, without encryption ("clear"), and with one
// lane. The limit is that of one lane where flows are not limited.
func BenchmarkLimitedFlows(b *testing.B) {
	const rate = 100e6 / 8
	h := newHostsBench(b)
	free, limited := pairOf(b, rate), pairOf(b, rate)
	for _, host := range limited {
		limitFlows(b, host, rate, rate/5)
	}

	results := map[string][]float64{}
	for b.Loop() {
		for _, way := range []struct {
			metric  string
			hosts   []*lab.Host
			options []string
			steps   int
		}{
			{"%-default", limited, nil, 120}, // the search for the number of lanes ends within the first half
			{"%-clear", limited, []string{"-tls", "never"}, 120},
			{"%-one-lane", limited, []string{"-lanes", "1"}, 8},
			{"%-limit", free, []string{"-lanes", "1"}, 20},
		} {
			steps := h.together(b, way.hosts, slices.Concat(way.options, h.training("mlp", *batchRows, way.steps))...)
			share := medianOf(steps[len(steps)/2:], func(s tracedStep) float64 { return s.bytes() / (s.duration() / 1000) / rate })
			results[way.metric] = append(results[way.metric], 100*share)
		}
	}
	reportMedians(b, results)
}

// limitFlows lets a host send rate bytes a second, and flowRate on each connection. Connections are told apart by eight
// bits of their port, without the lowest, which is the same in all ports that Linux gives to connect.
func limitFlows(b *testing.B, host *lab.Host, rate, flowRate float64) {
	var script strings.Builder
	fmt.Fprintln(&script, "qdisc replace dev eth0 root handle 1: htb")
	fmt.Fprintf(&script, "class add dev eth0 parent 1: classid 1:1 htb rate %.0fbit burst 128k cburst 128k quantum 60000\n", 8*rate)
	for i := range 256 {
		class := fmt.Sprintf("1:%x", 256+i)
		fmt.Fprintf(&script, "class add dev eth0 parent 1:1 classid %s htb rate 8kbit ceil %.0fbit cburst 64k quantum 60000\n", class, 8*flowRate)
		fmt.Fprintf(&script, "filter add dev eth0 parent 1: protocol ip prio 1 u32 match ip sport %d 0x1fe flowid %s\n", 2*i, class)
	}

	tc := exec.Command("sh", "-c", "PATH=$PATH:/usr/sbin:/sbin tc -batch -")
	tc.Stdin = strings.NewReader(script.String())
	err := host.Do(func() error {
		if out, err := tc.CombinedOutput(); err != nil {
			return fmt.Errorf("tc: %w: %s", err, out)
		}
		return nil
	})
	if err != nil {
		b.Fatal(err)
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

// bytes returns the size of the gradients, which is also what each of two peers sends.
func (s tracedStep) bytes() (total float64) {
	for _, bucket := range s.buckets {
		total += bucket.bytes
	}
	return total
}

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
	var summed float64
	for _, s := range spans {
		switch {
		case s.Pid != 0:
		case strings.HasPrefix(s.Name, "bucket"):
			step.buckets = append(step.buckets, tracedBucket{s.Ts / 1000, s.Args.Bytes})
		case s.Name == "reducing":
			step.reducing += s.Dur / 1000
			summed = (s.Ts + s.Dur) / 1000
		case s.Name == "applying" && step.reducing > 0: // a step has a second such span, after its end
			step.ended = (s.Ts + s.Dur) / 1000
			step.applying = step.ended - summed // the solver's Step is a part of the program, and has no span of its own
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
