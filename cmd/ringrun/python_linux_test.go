package main

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
)

var pythonFlag = flag.String("python", "", "the `program` that imports torch; default: python3, or that of the system")

var findTorch = sync.OnceValue(func() string {
	if *pythonFlag != "" {
		return *pythonFlag
	}
	for _, python := range []string{"python3", "/usr/bin/python3"} {
		out, err := exec.Command(python, "-c", "import importlib.util as u, sys; assert u.find_spec('torch'); print(sys.executable)").Output()
		if err == nil {
			return strings.TrimSpace(string(out))
		}
	}
	return ""
})

// takeTorchTurns takes half of all turns: each script keeps a processor busy for seconds to import torch.
func takeTorchTurns(t *testing.T) {
	oneAtATime.Lock()
	defer oneAtATime.Unlock()
	for range cap(turns) / 2 {
		takeTurn(t)
	}
}

var oneAtATime sync.Mutex // else three tests might each hold a part of their turns, for ever

// A torchStage runs the scripts in testdata/torch.
type torchStage struct {
	*stage
	python string
	slow   string // batches are slow while this file exists
}

func newTorchStage(t *testing.T) torchStage {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Full)
	if findTorch() == "" {
		t.Skip("no Python with torch (Debian: python3-torch)")
	}
	if !ringtest.InTier(ringtest.Soak) {
		t.Parallel()
		takeTorchTurns(t)
	}
	s := torchStage{stage: newStage(t), python: findTorch()}
	s.env = append(s.env, "PYTHONDONTWRITEBYTECODE=1", "OMP_NUM_THREADS=1")
	s.slow = filepath.Join(s.dir, "slow")

	// The first of these tests run beside all tests that take no turn. Importing torch can then take minutes, so they
	// wait for as long as the launcher does.
	s.startup = 10 * time.Minute
	return s
}

// train starts train.py. options are ringrun's, args the script's. A run that is compared with one process needs
// the same batches, so it must not skip a straggler.
func (s torchStage) train(options, args string) *command {
	s.t.Helper()
	if strings.HasPrefix(args, "compare") && !strings.Contains(options, "-shares") {
		options += " -shares even"
	}
	return s.ringrun(slices.Concat(strings.Fields(options), []string{s.python, "testdata/torch/train.py"}, strings.Fields(args), []string{"--slow", s.slow})...)
}

func (s torchStage) slowDown() { writeFile(s.t, s.slow, "", 0o600) }

func (s torchStage) speedUp() {
	if err := os.Remove(s.slow); err != nil {
		s.t.Fatal(err)
	}
}

// scriptOf waits until a worker trains, and returns its script's process.
func scriptOf(l *command, worker int) string {
	l.t.Helper()
	return l.until(1, fmt.Sprintf(`^\[%d\] step \d+ of \d+ peers, script (\d+)`, worker))[0][1]
}

// peerOf returns the process of ringrun beside a script.
func (s torchStage) peerOf(script string) string {
	s.t.Helper()
	left := s.left()
	for _, pid := range s.below(script) {
		if strings.Contains(left[pid], " _python ") {
			return pid
		}
	}
	s.t.Fatalf("script %s has no peer among %v", script, left)
	return ""
}

// sameWeights checks that n workers have ended, and that all which report on an epoch or the end have the same weights.
func sameWeights(t *testing.T, text string, n int) {
	t.Helper()
	if ends := strings.Count(text, "end: weights"); ends != n {
		t.Errorf("%d workers have come to the end, want %d:\n%s", ends, n, text)
	}
	weights := map[string]string{}
	for _, m := range regexp.MustCompile(`(epoch \d+|end): weights (\w+)`).FindAllStringSubmatch(text, -1) {
		if was, ok := weights[m[1]]; ok && was != m[2] {
			t.Fatalf("%s: weights %s and %s:\n%s", m[1], was, m[2], text)
		}
		weights[m[1]] = m[2]
	}
}

// neverDiverged is sameWeights for a run in which no peer needed the state of another for that.
func neverDiverged(t *testing.T, text string, n int) {
	t.Helper()
	if sameWeights(t, text, n); strings.Contains(text, "diverged") {
		t.Errorf("peers have diverged:\n%s", text)
	}
}

// With "compare" the script fails unless its weights and its loss are those that plain torch gets from the same batches.
func TestPythonAsOneProcess(t *testing.T) {
	group(t)
	for _, tt := range []struct {
		name, options, args string
		peers               int
	}{
		{"workers and accumulation", "-n 2", "compare,workers,persistent,accumulate", 2},
		{"uneven shares in several passes", "-n 3 -transport tcp -shares 3,1,1", "compare,accumulate,cycle --width 200", 3},
		{"stand-in for the hook of torch 2", "-n 2 -transport tcp", "compare,stand-in --width 200", 2},
		{"embeddings in several passes", "-n 3 -transport tcp -sparse always", "compare,tables,accumulate --epochs 2", 3},
		{"embeddings and a peer without samples", "-n 2", "compare,tables --epochs 6", 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newTorchStage(t)
			neverDiverged(t, s.train(tt.options, tt.args).ends(0, `as one process`), tt.peers)
		})
	}
}

// The rows of embeddings travel without an option, status says how many, and the script ends as one process does.
func TestPythonEmbeddings(t *testing.T) {
	s := newTorchStage(t)
	s.slowDown()
	l := s.train("-n 2", "compare,tables --epochs 6 --count 350") // every batch has over 100 rows, whichever status sees
	l.until(1, `step 3 of 2 peers`)
	s.ringrun("status").ends(0, `^gradients were sent as sparse rows in the last step: \d{3} of 36000 `)
	s.speedUp()
	neverDiverged(t, l.ends(0, `as one process`), 2)
}

func TestPythonAlone(t *testing.T) {
	s := newTorchStage(t)
	writeFile(t, filepath.Join(s.dir, "ringrun.py"), s.ringrun("module").ends(0), 0o600)
	s.env = append(s.env, "PYTHONPATH="+s.dir)
	s.start(exec.Command(s.python, "testdata/torch/train.py", "compare,workers,best")).ends(0, `^as one process`, `^writes the best`)
}

// Batches are the same with newcomers and without, so all must end as one process does: with the optimizers'
// state and the schedule of the run.
func TestPythonNewcomer(t *testing.T) {
	group(t)
	for _, has := range []string{"accumulate", "gan"} {
		t.Run(has, func(t *testing.T) {
			s := newTorchStage(t)
			s.slowDown()
			args := "compare," + has + " --epochs 60 --count 353"
			l := s.train("-n 1", args)
			addr := l.until(1, `ringrun -join (\S+)`)[0][1]
			l.until(1, `epoch 1:`)
			newcomer := s.train("-join "+addr, args)
			newcomer.until(1, `step \d+ of 2 peers`)
			s.speedUp()
			text := newcomer.ends(0, `as one process`)
			if strings.Contains(text, "epoch 0:") {
				t.Errorf("the newcomer reports on an epoch that it has missed:\n%s", text)
			}
			neverDiverged(t, l.ends(0, `as one process`)+text, 2)
		})
	}
}

// SIGTERM reaches the workers of the DataLoader, too, unless they are kept from it.
func TestPythonCheckpoint(t *testing.T) {
	s := newTorchStage(t)
	options, args := "-n 2 -grace 1m -checkpoint "+filepath.Join(s.dir, "saved"), "compare,accumulate,workers --epochs 20"
	s.slowDown()
	l := s.train(options, args)
	l.until(1, `step 14 of`)
	l.signal(syscall.SIGTERM)
	if text := l.ends(0); strings.Contains(text, "end:") || strings.Contains(text, "Traceback") {
		t.Errorf("scripts go on after their peers have left:\n%s", text)
	}
	s.speedUp()
	args = strings.Replace(args, ",workers", "", 1)
	neverDiverged(t, s.train(options, args).ends(0, `the run goes on from step \d+`, `as one process`), 2)
}

// A newcomer joins, and either half of the elder worker is killed, in turns. In the soak tier no step may take
// 0.9 s longer than its pause.
func TestPythonKills(t *testing.T) {
	s := newTorchStage(t)
	const kills, epochs = 20, 200
	const pause = 500 * time.Millisecond // of each step, so that the run lasts until all newcomers have joined
	audit := filepath.Join(s.dir, "audit")
	options := "-restart never -audit " + audit
	args := fmt.Sprintf("norm,cycle,own-rate,best --epochs %d --pause %g --save %s", epochs, pause.Seconds(), filepath.Join(s.dir, "m.pt"))
	hold := filepath.Join(s.dir, "hold")
	args += " --hold " + hold
	s.slowDown()
	elder, text := s.train(options, args), ""
	join := func() *command {
		elder.until(1, `step \d+ of 1 peers`)

		// On a busy machine the run would use up its epochs while the newcomers import torch.
		if !ringtest.InTier(ringtest.Soak) {
			writeFile(t, hold, "", 0o600)
		}
		l := s.train(options+" -join "+s.ringrun("status", "-json").until(1, `"addr":"([^"]+)"`)[0][1], args)
		l.until(3, `step \d+ of 2 peers`)
		return l
	}
	for i := range kills {
		newcomer, pid := join(), scriptOf(elder, 0)
		if i%2 == 1 {
			pid = s.peerOf(pid)
		}
		kill(t, pid, syscall.SIGKILL)
		text += elder.ends(1, `^ringrun: worker 0 was killed by SIGKILL$`)
		elder = newcomer
	}
	last := join()
	before, _ := elder.output()
	longest := longestStep(text + before)
	t.Logf("the longest step took %v, %v of it asleep", longest, pause)
	within(t, longest-pause, 900*time.Millisecond)
	s.speedUp()
	sameWeights(t, text+elder.ends(0)+last.ends(0), 2)
	s.ringrun("audit", audit).ends(0, `exactly once`)
}

// longestStep returns the longest time between two steps that any worker has reported.
func longestStep(text string) (longest time.Duration) {
	var times []time.Duration
	for _, m := range regexp.MustCompile(`(?m), at ([\d.]+)$`).FindAllStringSubmatch(text, -1) {
		at, _ := time.ParseDuration(m[1] + "s")
		times = append(times, at)
	}
	slices.Sort(times)
	for i := 1; i < len(times); i++ {
		longest = max(longest, times[i]-times[i-1])
	}
	return longest
}

// status counts the memory of the script; a script that is stopped does not hold the others up; a drained one ends.
func TestPythonStatusStopDrain(t *testing.T) {
	s := newTorchStage(t)
	s.slowDown()
	l := s.train("-n 3 -restart never", "amp,norm --epochs 100")
	stopped := scriptOf(l, 2)
	s.ringrun("status").ends(0, `^ *2 +p2.* ([5-9]\d|\d{3,}) MB$`) // the peer alone has about 20 MB
	kill(t, stopped, syscall.SIGSTOP)
	l.until(1, `^\[2\] ringrun: the script has been stopped for`)
	l.until(1, `step \d+ of 2 peers`)
	s.ringrun("drain", "p0").ends(0)
	l.until(1, `step \d+ of 1 peers`)
	s.speedUp()
	neverDiverged(t, l.ends(0, `^\[1\] end: `), 1)
}

func TestPythonLocalSteps(t *testing.T) {
	s := newTorchStage(t)
	audit := filepath.Join(s.dir, "audit")
	s.slowDown()
	l := s.train("-n 2 -local 5 -codec int8 -audit "+audit, "norm,nan --epochs 60")
	l.until(1, `epoch 1:`)
	kill(t, scriptOf(l, 0), syscall.SIGKILL)
	scriptOf(l, 2)
	s.speedUp()
	neverDiverged(t, l.ends(0, `on p1\S* was not finite`, `epoch 59: .* accuracy 0\.[5-9]`), 2) // by chance: 0.33
	s.ringrun("audit", audit).ends(0, `exactly once`)
}

func TestPythonSameBits(t *testing.T) {
	group(t)
	t.Run("an old processor", func(t *testing.T) {
		s := newTorchStage(t)
		neverDiverged(t, s.train("-n 2 -on-divergence stop", "old,norm,nan --width 100 --epochs 8").ends(0, `changes nothing`), 2)
	})
	t.Run("a script that differs", func(t *testing.T) {
		s := newTorchStage(t)
		text := s.train("-n 2", "noise,stop,bfloat16 --epochs 40").ends(0, `diverged.* after step 11\..*The run continues with the state of`)

		// The script reports on the first epoch within step 11, before the peers have compared their weights.
		sameWeights(t, strings.ReplaceAll(text, "epoch 0: weights", "before the repair:"), 2)
	})
}

func TestPythonException(t *testing.T) {
	s := newTorchStage(t)
	sameWeights(t, s.train("-n 2 -restart never", "raise").ends(1, `^ringrun: worker \d failed with status 1`, `^\[\d\] ValueError: bad sample$`), 1)
	s.ringrun("autopsy").ends(0, `^  Traceback \(most recent call last\):\n    File ".*train.py", line \d+, in <module>\n(.*\n)+  ValueError: bad sample$`)
}

func TestPythonMissingScript(t *testing.T) {
	s := newTorchStage(t)
	s.ringrun(s.python, "-u", "tran.py").ends(1, `no such script: tran.py`)
}

func TestPythonHidesSecrets(t *testing.T) {
	s := newTorchStage(t)
	turn := "alice:hunter2@" + silentServer(t)
	s.ringrun("-turn", turn, s.python, "testdata/torch/secrets_hidden.py", "itself").ends(0, `trained`)

	writeFile(t, filepath.Join(s.dir, "ringrun.py"), s.ringrun("module").ends(0), 0o600)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	s.env = append(s.env, "PYTHONPATH="+s.dir, "RINGRUN_EXE="+self, "RINGRUN_FOUND=1", "RINGRUN_SECRET="+strings.Repeat("ab", 32), "RINGRUN_TURN="+turn)
	s.start(exec.Command(s.python, "testdata/torch/secrets_hidden.py", "spawn")).ends(0, `trained`)
}

// Hosts that share the disk run the script itself, which imports a module beside it, and a stale ringrun.py does no harm.
func TestPythonOnHosts(t *testing.T) {
	s := newTorchStage(t)
	s.withHosts()
	folder := filepath.Join(s.dir, "project")
	if err := os.CopyFS(folder, os.DirFS("testdata/torch")); err != nil {
		t.Fatal(err)
	}
	stale := strings.ReplaceAll(s.ringrun("module").ends(0), "def batches(", "def renamed(")
	writeFile(t, filepath.Join(folder, "ringrun.py"), stale, 0o600)
	neverDiverged(t, s.ringrun("-H", "a,b", "-shares", "even", s.python, filepath.Join(folder, "train.py"), "compare").ends(0, `as one process`), 2)
	if copies, _ := filepath.Glob(envOf(s.stage, "TEST_HOSTS") + "/b/.local/state/ringrun/scripts/*"); len(copies) > 0 {
		t.Errorf("host b has the copies %v", copies)
	}
}

// The examples learn, and write their models.
func TestPythonExamples(t *testing.T) {
	s := newTorchStage(t)
	folder, err := filepath.Abs("../../docs/examples/pytorch")
	if err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ launcher, script, args, want, writes string }{
		{"", "mlp.py", "", `epoch 2: .* accuracy 0\.[7-9]`, "mlp.pt"},
		{"-n 2", "conv.py", "--epochs 2", `epoch 1: .* accuracy (0\.9|1)`, "conv.pt"},
		{"-n 1", "text.py", "--steps 60 --save base.pt", `batch 59: loss [23]\.`, "base.pt"},
		{"-n 1", "text.py", "--steps 4 --base base.pt --text " + filepath.Join(folder, "../README.md"), `batch 3: loss [234]\.`, "text.pt"},
	} {
		words := slices.Concat([]string{s.python, filepath.Join(folder, tt.script)}, strings.Fields(tt.args))
		if tt.launcher != "" {
			words = slices.Concat([]string{self}, strings.Fields(tt.launcher), words)
		}
		cmd := exec.Command(words[0], words[1:]...)
		cmd.Dir = s.dir
		s.start(cmd).ends(0, tt.want)
		if _, err := os.Stat(filepath.Join(s.dir, tt.writes)); err != nil {
			t.Error(err)
		}
	}
}
