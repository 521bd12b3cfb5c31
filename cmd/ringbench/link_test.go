package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/slow"
)

// What peers send over a line of 20 ms there and back takes half of that each way.
func TestLink(t *testing.T) {
	t.Parallel()
	if err := lab.Possible(); err != nil {
		t.Skip(err)
	}
	out, errs, status := ringbench(t, "allreduce", "-n", "2", "-sizes", "4", "-link", "rtt=20ms,rate=100mbit", "-json", "-rounds", "1", "-min-time", "100ms", "-max-foreign", "100")
	var r bench.SizeResult
	if err := json.Unmarshal([]byte(out), &r); err != nil || status != 0 || errs != "" {
		t.Fatalf("%q: %v; status %d, says %q", out, err, status, errs)
	}
	if r.MeanUS < 9000 || !r.OK {
		t.Errorf("4 bytes took %v us, want 10000 or more; right: %v", r.MeanUS, r.OK)
	}
}

// rounding names the file to which a rounder writes.
const rounding = "RINGBENCH_TEST_ROUNDING"

// A rounder begins with sums whose rounding shows the order of their additions. Rank 0 writes them to a file.
type rounder struct {
	bench.Comm
	file string
	done bool
}

func (r *rounder) AllReduce(ctx context.Context, x allreduce.Vector, op allreduce.Op) error {
	if !r.done {
		r.done = true
		if err := r.writeSums(ctx); err != nil {
			return err
		}
	}
	return r.Comm.AllReduce(ctx, x, op)
}

func (r *rounder) writeSums(ctx context.Context) error {
	random := rand.New(rand.NewPCG(uint64(r.Rank()), 1))
	var sums []byte
	for _, length := range []int{10, 1000, 100_000} {
		terms := make([]float32, length)
		for i := range terms {
			terms[i] = float32(random.NormFloat64())
		}
		if err := r.Comm.AllReduce(ctx, allreduce.Of(terms), allreduce.Sum); err != nil {
			return err
		}
		sums = append(sums, allreduce.Of(terms).Bytes()...)
	}

	if r.Rank() != 0 {
		return nil
	}
	return os.WriteFile(r.file, sums, 0o600)
}

// Three peers get the same sums, bit by bit, whether they reach each other by TCP, or by WebRTC
// and through the one that all reach.
func TestBitsBehindNAT(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	if err := lab.Possible(); err != nil {
		t.Skip(err)
	}
	p := &program{stdout: io.Discard, stderr: t.Output(), line: newStatusLine(io.Discard)}
	sum := func(gates ...string) []byte {
		world := lab.New()
		defer world.Close()
		var on []*lab.Host
		for _, name := range gates {
			g, err := lab.GateNamed(name)
			if err != nil {
				t.Fatal(err)
			}
			h, err := world.Internet.Site(g, slow.Line{}).Host()
			if err != nil {
				t.Fatal(err)
			}
			on = append(on, h)
		}

		file := filepath.Join(t.TempDir(), "sums")
		t.Setenv(rounding, file)
		f := common{peer: elastic.Config{Transport: "auto", Codec: "raw"}}
		job := bench.Job{Sweep: &bench.Sweep{Sizes: []int{4}, Rounds: 1, MinTime: time.Millisecond, MaxForeign: 100}}
		if err := p.launchOn(t.Context(), on, len(on), f, job, func(bench.Result) {}); err != nil {
			t.Fatal(err)
		}
		sums, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return sums
	}
	if !bytes.Equal(sum("public", "public", "public"), sum("public", "port", "carrier")) {
		t.Error("the sums from behind NATs differ from those by TCP")
	}
}

// says runs a command that must succeed and print a match of each pattern.
func says(t *testing.T, args string, patterns ...string) string {
	t.Helper()
	out, errs, status := ringbench(t, strings.Fields(args)...)
	for _, p := range patterns {
		if status != 0 || !regexp.MustCompile(p).MatchString(out) {
			t.Fatalf("ringbench %s: status %d, %s\n%s\nwant %s", args, status, errs, out, p)
		}
	}
	return out
}

// The advice follows the cluster.
func TestMethods(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	plot := filepath.Join(t.TempDir(), "methods.svg")
	says(t, "methods -passes 300 -rate 100Gbit -controls ring int8 gossip", `\n gossip without averaging +[12]\.`, `\nOn this cluster use ring \(ringrun with no option\)`)
	says(t, "methods -passes 300 -json -plot "+plot+" ring int8", `"method":"int8".*"curve":\[\{"seconds":`, `"advised":"int8"`)
	if svg, err := os.ReadFile(plot); !strings.Contains(string(svg), "On this cluster use int8") {
		t.Errorf("the plot has no advice (%v)", err)
	}
	says(t, "methods -rate 1Kbit -plot "+plot+" ring", "No method has made a step")
	says(t, "simulate -n 100 -patience 1ns raw", `0\.\d+ +0 +- +- +- .* no view after 1ns`)
	says(t, "simulate -scenario sites -n 12 -deaths 1h -plot "+plot, `\n +12 +raw .* 0\.1\d\d +1 `, `\n +12 +int8\+50 .* 0\.9\d\d\n`)
}

// A real program under the real launcher; and its result is no different from itself.
func TestReport(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	t.Setenv("XDG_STATE_HOME", t.TempDir())
	t.Setenv("RINGRUN_SILENCE", "30s")
	page, result := filepath.Join(t.TempDir(), "r.html"), filepath.Join(t.TempDir(), "r.json")
	out := says(t, "report -n 2 -turns 1 -time 1ms -json -o "+page, `"strong","np":1,`, `"weak","np":2,"hosts":1,"step_ms":\d.*"sent":[1-9]`)
	html, err := os.ReadFile(page)
	if err := errors.Join(err, os.WriteFile(result, []byte(strings.Repeat(out, 5)), 0o600)); err != nil || strings.Count(string(html), `src="data:image/svg`) != 2 {
		t.Errorf("%v: %.2000s", err, html)
	}
	says(t, "compare "+result+" "+result, `\nscaling=weak np=2 step_ms .* samples/s +5, 5 +1 +1 to 1 +no difference shown\n`)
}
