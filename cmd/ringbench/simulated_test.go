package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/bench/crowd"
	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/slow"
)

func TestCrowd(t *testing.T) {
	plot := filepath.Join(t.TempDir(), "crowd.svg")
	out, errs, status := ringbench(t, "crowd", "-n", "20,5", "-played", "10", "-parts", "-plot", plot)
	if status != 0 || errs != "" {
		t.Fatalf("status %d, says %q", status, errs)
	}
	for _, want := range []string{"messages", "connections", "\n       5  start ", "\n      20* death ", "\n            ring ", "\n# *: "} {
		if !strings.Contains(out, want) {
			t.Errorf("no %q in the table:\n%s", want, out)
		}
	}
	if b, err := os.ReadFile(plot); err != nil || !bytes.Contains(b, []byte("death")) {
		t.Errorf("the plot has %d bytes: %v", len(b), err)
	}
	out, errs, status = ringbench(t, "crowd", "-n", "4", "-latency", "10ms", "-json")
	if status != 0 || errs != "" {
		t.Fatalf("status %d, says %q", status, errs)
	}
	var events []string
	for line := range strings.Lines(out) {
		var r crowd.Row
		if err := json.Unmarshal([]byte(line), &r); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		events = append(events, r.Event)
		if r.Peers != 4 || !r.Played || r.MS < 20 || r.Messages < 2 || len(r.Parts) == 0 {
			t.Errorf("%+v", r)
		}
	}
	if got := strings.Join(events, " "); got != "start step death join" {
		t.Errorf("events %s", got)
	}
}

func TestCrowdRefuses(t *testing.T) {
	for args, want := range map[string]string{
		"-n 2":                      `-n: "2", expected 3 to`,
		"-n 1000000":                `-n: "1000000", expected 3 to`,
		"-n 8 -latency 0s":          `-latency: "0s", expected`,
		"-n 8 -rate 10":             `-rate: "10": bits or bytes?`,
		"-n 8 -plot x.jpg":          "-plot: ",
		"-n 8 x":                    `argument "x"`,
		"-n 16000 -played 16000000": `-played: "16000000", expected 0 to`,
		"-n 8 -played -1":           `-played: "-1", expected 0 to`,
	} {
		if out, errs, status := ringbench(t, append([]string{"crowd"}, strings.Fields(args)...)...); status != 1 || out != "" || !strings.Contains(errs, want) {
			t.Errorf("%s: status %d, %q, says %q, want %q", args, status, out, errs, want)
		}
	}
	if err := checkCrowdMemory([]int{8, 4000, 9000}, 4000, 4<<30); err != nil {
		t.Errorf("4000 peers in 4 GiB, and 9000 of which nothing is played: %v", err)
	}
	if err := checkCrowdMemory([]int{8, 4000, 9000}, 9000, 4<<30); err == nil || !strings.Contains(err.Error(), "9000 peers take about") {
		t.Errorf("9000 peers in 4 GiB: %v", err)
	}
	if err := checkCrowdMemory([]int{9000}, 9000, 0); err != nil {
		t.Errorf("nobody knows how much memory there is: %v", err)
	}
}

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

// Three peers learn the same, bit by bit, whether they reach each other by TCP, or by WebRTC
// and through the one that all reach.
func TestBitsBehindNAT(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	if err := lab.Possible(); err != nil {
		t.Skip(err)
	}
	p := &program{stdout: io.Discard, stderr: t.Output(), line: newStatusLine(io.Discard)}
	learn := func(gates ...string) (loss float64) {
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
		f := common{peer: elastic.Config{Transport: "auto", Codec: "raw"}}
		job := bench.Job{Perceptron: &bench.Perceptron{Widths: []int{20, 30, 10}, Batch: 16, Warmup: 50, Time: time.Millisecond}}
		if err := p.launchOn(t.Context(), on, len(on), f, job, func(r bench.Result) { loss = r.Train.Loss }); err != nil {
			t.Fatal(err)
		}
		return loss
	}
	near, far := learn("public", "public", "public"), learn("public", "port", "carrier")
	if near != far || near == 0 {
		t.Errorf("by TCP the loss is %v, from behind NATs %v", near, far)
	}
}

// Two peers that nobody gets in to meet directly nevertheless.
func TestNAT(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	if err := lab.Possible(); err != nil {
		t.Skip(err)
	}
	out, errs, status := ringbench(t, "nat", "-between", "port", "-patience", "1m", "-link", "rate=10mbit", "-json")
	var got meeting
	if err := json.Unmarshal([]byte(out), &got); err != nil || status != 0 || errs != "" {
		t.Fatalf("%q: %v; status %d, says %q", out, err, status, errs)
	}
	if got.A != "port" || got.B != "port" || got.By != "rtc" || got.MBps <= 0 {
		t.Errorf("%s; want a link by rtc", out)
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
