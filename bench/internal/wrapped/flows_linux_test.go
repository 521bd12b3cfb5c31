package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/bench/lab"
)

// BenchmarkLimitedFlows trains the perceptron over a link of 100 Mbit/s, of which one TCP connection gets at most a fifth.
// It reports the share of the link's rate that the gradients use: by default, without encryption ("clear"), and with one
// lane. The limit is that of one lane where flows are not limited.
func BenchmarkLimitedFlows(b *testing.B) {
	const rate = 100e6 / 8
	needHosts(b)
	program, launcher := build(b)
	free, limited := hostsOf(b, 2, rate), hostsOf(b, 2, rate)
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
			// With -robust bound all gradients are summed, so the trace has their bytes.
			trace := filepath.Join(b.TempDir(), "trace.json")
			training := workload{"mlp", way.steps * stepRows, stepRows, 1}.options(32, 1)
			together(b, way.hosts, launcher, slices.Concat(way.options, []string{"-robust", "bound", program}, training), "-trace", trace)

			share := median(laterRates(b, trace)) / rate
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

// laterRates returns the bytes of gradients in a second, for each step in the second half of a trace.
func laterRates(b *testing.B, path string) (rates []float64) {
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

	var began, bytes float64
	for _, s := range spans {
		switch {
		case s.Pid != spans[0].Pid:
		case strings.HasPrefix(s.Name, "bucket"):
			bytes += s.Args.Bytes
		case s.Name == "applying" && bytes > 0: // a step has a second such span, after its end
			ended := s.Ts + s.Dur
			rates = append(rates, 1e6*bytes/(ended-began))
			began, bytes = ended, 0
		}
	}
	if len(rates) < 2 {
		b.Fatalf("%s has %d steps", path, len(rates))
	}
	return rates[len(rates)/2:]
}
