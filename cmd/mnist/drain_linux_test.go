package main

import (
	"cmp"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// ringrun runs the launcher for one of its commands, in the place of a job.
func (j *job) ringrun(args ...string) string {
	j.t.Helper()
	cmd := exec.Command(built.launcher, args...)
	cmd.Env, cmd.Dir = j.cmd.Env, j.cmd.Dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		j.t.Errorf("ringrun %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// drained waits until the workers named have left, and lets the others leave, too. It
// checks that those end alike and that nobody reduced a step twice, and returns how many
// steps there were.
func (j *job) drained(n int, leavers ...int) (steps uint64) {
	j.t.Helper()
	for left := map[string]bool{}; len(left) < len(leavers); {
		worker := leaves.FindStringSubmatch(j.until(leaves.String()))[1]
		if w, err := strconv.Atoi(worker); err != nil || !slices.Contains(leavers, w) {
			j.t.Errorf("worker %s has left, only %v were to", worker, leavers)
		}
		left[worker] = true
	}
	j.until(`step \d+ .* ` + strconv.Itoa(n-len(leavers)) + ` peer`) // they go on
	if err := j.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		j.t.Fatal(err)
	}
	return j.disbanded(n, n-len(leavers))
}

var leaves = regexp.MustCompile(`worker (\d+) has left after step`)

// disbanded waits for the end of n workers, of which the last ones leave together.
func (j *job) disbanded(n, last int) (steps uint64) {
	j.t.Helper()
	if status := j.wait(); status != 0 {
		j.t.Fatalf("status %d, want 0:\n%s", status, strings.Join(j.seen, "\n"))
	}
	all := j.summaries()
	slices.SortFunc(all, func(a, b summary) int { return cmp.Compare(b.Steps, a.Steps) })
	if len(all) != n || len(j.where(leaves.String())) != n {
		j.t.Fatalf("not all of %d workers have left:\n%s", n, strings.Join(j.seen, "\n"))
	}
	for i, s := range all {
		if s.Retries > 0 || !s.Drained {
			j.t.Errorf("rank %d reduced %d steps twice, drained %v; want none, and that it is", s.Rank, s.Retries, s.Drained)
		}
		if i < last && (s.Params != all[0].Params || s.Steps != all[0].Steps) {
			j.t.Errorf("rank %d ends with %s after %d steps, another with %s after %d", s.Rank, s.Params, s.Steps, all[0].Params, all[0].Steps)
		}
	}
	return all[0].Steps
}

// audited checks that all steps are in the audit, and consumed what they should.
func (j *job) audited(file string, steps uint64) {
	j.t.Helper()
	if out := j.ringrun("audit", file); !strings.Contains(out, fmt.Sprintf("steps 1 to %d in ", steps)) || !strings.Contains(out, "\nok: ") {
		j.t.Errorf("the audit of %d steps says\n%s", steps, out)
	}
}

// A worker that gets SIGTERM, or that ringrun drain names, leaves between two
// steps, whichever it is.
//
// Promise: planned changes.
func TestRealDrain(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	parallel(t)
	for _, victims := range [][]int{{0}, {2}, {1, 3}} {
		t.Run(fmt.Sprint(victims), func(t *testing.T) {
			if len(victims) == 1 {
				ringtest.NeedTier(t, ringtest.Full)
			}
			file := filepath.Join(t.TempDir(), "audit")
			j := startJob(t, "-n", "4", "-audit", file, "PROG", "-epochs", endless)
			j.until(`step \d+`)
			for _, v := range victims {
				j.kill(v, syscall.SIGTERM)
			}
			j.audited(file, j.drained(4, victims...))
		})
	}
	t.Run("by name", func(t *testing.T) {
		j := startJob(t, "-n", "3", "PROG", "-epochs", endless)
		j.until(`step \d+`)
		if out := j.ringrun("drain", "p0", "p1"); !strings.Contains(out, "2 peers left") {
			t.Errorf("drain says %q", out)
		}
		j.drained(3, 0, 1)
	})
}

// A launcher that gets SIGTERM drains its workers; nobody goes on, and that is no
// failure.
//
// Promise: planned changes.
func TestRealDrainOfAll(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	parallel(t)
	j := startJob(t, "-n", "3", "PROG", "-epochs", endless)
	j.until(`step \d+`)
	if err := j.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	j.disbanded(3, 3)
}

// The audit is right although the worker that writes it is killed in the middle.
//
// Promise: complete audit.
func TestRealAudit(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	parallel(t)
	file := filepath.Join(t.TempDir(), "audit")
	j := startJob(t, "-n", "4", "-audit", file, "PROG", "-steps", "60")
	for _, v := range []int{0, 1} {
		j.until(`step \d+`)
		j.kill(v, syscall.SIGKILL)
		j.until(fmt.Sprintf(`view \d+: \d peers.*p%d`, v))
		j.upTo(50) // p1 tells of a step before it is killed
	}
	j.audited(file, j.succeed(2)[0].Steps)
}
