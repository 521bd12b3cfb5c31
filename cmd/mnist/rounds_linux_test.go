package main

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// Where peers take steps of their own, one that leaves, one that dies and one that joins in
// the middle of a round cost no sample, the others end alike, and the language model learns
// as much as undisturbed.
func TestRealRounds(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full) // TestRealCodecs has rounds, too
	launcher(t)
	charlm := filepath.Join(t.TempDir(), "charlm")
	if out, err := exec.Command("go", "build", "-o", charlm, "../charlm").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	args := []string{"-local", "50", charlm, "-steps", "12000", "-hidden", "64"}
	bits := func(j *job) (test float64) {
		t.Helper()
		params, rounds := "", uint64(0)
		for _, line := range j.seen {
			_, text, ok := strings.Cut(line, "summary ")
			if !ok {
				continue
			}
			var s struct {
				Test          float64 `json:"test_bits"`
				Params        string
				Steps, Rounds uint64
				Drained       bool
			}
			if err := json.Unmarshal([]byte(text), &s); err != nil {
				t.Fatal(err)
			}
			if s.Drained {
				continue
			}
			if params == "" {
				params, rounds, test = s.Params, s.Rounds, s.Test
			}
			if s.Params != params || s.Steps != 12000 || s.Rounds != rounds || rounds < 240 {
				t.Errorf("a peer ends with %+v, want parameters %s after 12000 steps in %d rounds", s, params, rounds)
			}
		}
		return test
	}

	calm := startJob(t, append([]string{"-n", "4"}, args...)...)
	if status := calm.wait(); status != 0 {
		t.Fatalf("status %d:\n%s", status, strings.Join(calm.seen, "\n"))
	}
	want := bits(calm)

	audit := filepath.Join(t.TempDir(), "audit")
	j := startJob(t, append([]string{"-n", "4", "-min-n", "3", "-audit", audit}, args...)...)
	addr := j.addr()
	j.until(`step \d+`)
	j.kill(2, syscall.SIGTERM)
	j.until(`worker 2 has left`)
	j.kill(1, syscall.SIGKILL) // two are too few: they wait for the latecomer
	j.until(`view \d+: 2 peers`)
	late := startJob(t, append([]string{"-n", "1", "-join", addr}, args...)...)
	if status := j.wait(); status != 0 {
		t.Fatalf("status %d:\n%s", status, strings.Join(j.seen, "\n"))
	}
	if status := late.wait(); status != 0 {
		t.Fatalf("the latecomer has status %d:\n%s", status, strings.Join(late.seen, "\n"))
	}
	late.seen = append(late.seen, j.seen...)
	if got := bits(late); !(got < want*1.02) {
		t.Errorf("%.3f bits a character, undisturbed %.3f", got, want)
	}
	if out := j.ringrun("audit", audit); !strings.Contains(out, "\nok: ") {
		t.Errorf("the audit says\n%s", out)
	}
}

// From a checkpoint rounds go on to the same bits as if nobody had been killed.
func TestRealRoundsRestart(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	parallel(t)
	run := func(dir, steps string) *job {
		return startJob(t, "-n", "2", "-shares", "even", "-local", "5", "-checkpoint", dir, "-checkpoint-every", "10", "PROG", "-steps", steps)
	}
	dir := t.TempDir()
	j := run(dir, "1000000")
	awaitCheckpoint(t, dir, 20)
	j.killAll()
	to := fmt.Sprint(5*newestCheckpoint(t, dir) + 50)
	restarted, undisturbed := run(dir, to).succeed(2), run(t.TempDir(), to).succeed(2)
	if restarted[0].Params != undisturbed[0].Params {
		t.Errorf("to step %s: parameters %s, undisturbed %s", to, restarted[0].Params, undisturbed[0].Params)
	}
}
