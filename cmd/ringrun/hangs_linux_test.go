package main

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

func TestStepTimeoutReplaces(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	parallel(t)
	_, l, _ := stuckRun(t, "-step-timeout", "2s", trainerProg(t))
	l.until(1, `^\[1\] .*computing for \S+ in step 5, so -step-timeout kills it`)
	l.until(1, `^\[1\] +\S+main.go:\d+ in main.stick\b`)
	l.until(1, `^\[3\] step \d+`)

	l.signal(syscall.SIGTERM)
	if text := l.wait(); strings.Count(text, "kills it") != 1 {
		t.Errorf("a peer that has only waited was killed:\n%s", text)
	}
}

// TestAllPeersHang checks that the state is given up only if a checkpoint has it.
func TestAllPeersHang(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	parallel(t)
	s := newStage(t)
	l := s.ringrun("-n", "2", "-step-timeout", "1s", trainerProg(t), "-slow", "p")
	l.until(1, `-step-timeout spares it`)
	l.signal(syscall.SIGTERM)
	if text := l.wait(); strings.Contains(text, "kills it") {
		t.Errorf("a holder of the state was killed:\n%s", text)
	}

	s.ringrun("-n", "1", "-step-timeout", "1s", "-checkpoint", t.TempDir(), trainerProg(t), "-slow", "p").ends(1, `kills it`)
}

func TestHangPrintsStack(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	parallel(t)
	s, l, _ := stuckRun(t, trainerProg(t))
	l.until(1, `^\[1\] .*in step 5, .*-step-timeout replaces`)
	l.until(1, `^\[1\] .* in main.stick\b`)
	s.ringrun("status").ends(0, `p1-.*computing`)
	l.signal(syscall.SIGTERM)
	l.wait()
}

func TestScriptHangs(t *testing.T) {
	script, err := filepath.Abs("testdata/hangs.py")
	if err != nil {
		t.Fatal(err)
	}

	for name, tt := range map[string]struct {
		options, loop, hang string
		status              int
	}{
		"replica":    {"-restart never", "replica", "native", 0},
		"batch norm": {"-restart never", "batch-norm", "python", 0},
		"torchrun":   {"-max-restarts 0", "ddp", "native", 1},
		"recover":    {"-max-restarts 0 -recover", "ddp", "python", 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTorchStage(t)
			mark := filepath.Join(t.TempDir(), "mark")
			options := strings.Fields("-n 2 -step-timeout 12s " + tt.options)
			l := s.ringrun(append(options, s.python, script, tt.loop, tt.hang, mark)...)
			l.until(1, `stuck$`)
			writeFile(t, mark, "", 0o600)

			s.ringrun("stacks", "p1").ends(0, `hangs.py", line \d+ in read_sample$`)
			text := l.ends(tt.status, `^\[1\] .*-step-timeout kills it`, `^\[1\] +\S*hangs.py:\d+ in read_sample$`)
			if strings.Count(text, "kills it") != 1 || strings.Contains(text, "cannot restore") {
				t.Errorf("unexpected messages:\n%s", text)
			}
		})
	}
}
