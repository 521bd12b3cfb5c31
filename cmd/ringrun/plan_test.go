package main

import (
	"encoding/json"
	"encoding/xml"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/preflight"
)

func TestPlan(t *testing.T) {
	parallel(t)
	s := newStage(t)
	svg := filepath.Join(t.TempDir(), "plan.svg")
	s.ringrun("plan", "-n", "64", "-params", "25M", "-batch", "32", "-compute", "180ms", "-bandwidth", "1Gbit", "-latency", "100us", "-plot", svg).ends(0,
		`^64 peers, 1 on each host; 25 M parameters of 4 bytes, codec raw; 180ms of computation in a step of 32 samples; links of 118 MB/s and 100µs$`,
		`^ +1 +180ms +0s +0s +0s +1\.00 +█{10} +1\.0 +178 *$`, `^ +64 +1\.\d+s `, `^limited by bandwidth: 196\.9 MB leave each host`,
		`^  -codec int8 +0\.\d\d → 0\.\d\d, 3\.\d+ times as fast  \(gradients are rounded`)
	text, err := os.ReadFile(svg)
	if err != nil || strings.Count(string(text), "<circle") != 7 {
		t.Errorf("%v\n%s", err, text)
	}
	for d := xml.NewDecoder(strings.NewReader(string(text))); err == nil; {
		if _, err = d.Token(); err != nil && !errors.Is(err, io.EOF) {
			t.Error(err)
		}
	}
	var f preflight.Forecast
	if err := json.Unmarshal([]byte(s.ringrun("plan", "-n", "3", "-slots", "3", "-params", "1M", "-compute", "1s", "-json").ends(0)), &f); err != nil {
		t.Fatal(err)
	}
	if n := len(f.Table); n != 3 || f.Table[2].Algorithm != "shared" || f.Table[2].Efficiency < 0.9 {
		t.Errorf("on one host: %+v", f.Table)
	}
	for args, want := range map[string]string{
		"plan": `-params: how many parameters`, "plan -params 1M": `-compute: what does a step`, "plan -params 1M -compute 1s": `-bandwidth: what do the links`,
		"plan -params x": `"x" is not a number such as 25M`, "plan -params 1M -compute 1s -bandwidth 3": `"3": bits or bytes`,
		"plan -params 1M -compute 1s -bandwidth 1Gbit -codec zstd": `codec "zstd"`, "plan -batch-policy x": `want constant, scale`,
		"plan -plot x.png": `want an \.svg`, "plan -params 1M -bucket 0": `-bucket 0: want`, "plan -params 1M -compute 1s -bandwidth 1Gbit -n 0": `-n 0: want at least 1`,
	} {
		s.ringrun(strings.Fields(args)...).ends(2, want)
	}
}

// A run that goes on tells what plan needs.
func TestPlanFromARun(t *testing.T) {
	parallel(t)
	s := newStage(t)
	const atLeast20ms = `(?:(?:[2-9]\d|\d{3,})(?:\.\d+)?ms|[1-9]\d*(?:\.\d+)?s)`
	l := s.ringrun("-n", "2", "-transport", "tcp", trainerProg(t), "-pause", "20ms")
	l.pid(1)
	addr := l.until(1, `-join (\S+) `)[0][1]
	s.ringrun("plan", "-from", addr, "-n", "4").ends(0, `^4 peers, 1 on each host; .*codec raw; `+atLeast20ms+` of computation in a step; links of `,
		`^the run of 2 peers takes `+atLeast20ms+` a step \(\d+ steps seen\); the model says `)
	l.signal(syscall.SIGTERM)
	<-l.done
}
