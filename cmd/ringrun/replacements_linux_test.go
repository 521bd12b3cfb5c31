package main

import (
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/journal"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/ring/ringtest"
)

var replacements = flag.Int("replacements", 0, "let TestReplacementsLevelOff replace `N` workers, at least 160")

const (
	// Of the soakWorkers, the first two are never killed.
	soakWorkers    = 6
	lastingWorkers = 2
	// killsPerRound is the number of replacements between two measurements.
	killsPerRound = 20
	// leastRounds lets caches and the kept black boxes reach their sizes in the first half of the test.
	leastRounds = 8
)

// TestReplacementsLevelOff kills workers again and again, and checks that neither the files of the run nor its other
// processes keep growing. Each replacement waits a minute unless the linker sets steadyBackoff; see .ci/stages.sh.
func TestReplacementsLevelOff(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Soak)
	if *replacements < leastRounds*killsPerRound {
		t.Skipf("without -replacements %d or more", leastRounds*killsPerRound)
	}

	t.Run("Go", func(t *testing.T) {
		replaceInRounds(newStage(t), trainerProg(t), "-pause", "100ms", "-weights", "1000000")
	})
	t.Run("Replica", func(t *testing.T) {
		s := newTorchStage(t)
		s.env = append(s.env, "PYTHONDONTWRITEBYTECODE=") // else each worker compiles the package ringrun
		replaceInRounds(s.stage, s.preloadedPython(), "testdata/torch/endless.py")
	})
}

// preloadedPython returns a Python whose scripts are forked from a process that has imported torch.
func (s torchStage) preloadedPython() string {
	server := exec.Command(s.python, "-uc", "import preloaded, sys; print(preloaded.python()); sys.stdin.read()")
	server.Dir = "../../elastic/pytorch/tests"
	input, err := server.StdinPipe()
	if err != nil {
		s.t.Fatal(err)
	}

	running := s.start(server)
	s.t.Cleanup(func() {
		input.Close()
		running.wait()
	})
	return running.until(1, `^/.*/python3$`)[0][0]
}

func replaceInRounds(s *stage, program ...string) {
	temporary := s.t.TempDir()
	s.env = append(s.env, "TMPDIR="+temporary, "GOGC=100")
	options := []string{"-n", fmt.Sprint(soakWorkers), "-restart", "1000", "-silence", "20s"}
	l := s.ringrun(append(options, program...)...)
	l.until(1, fmt.Sprintf(`^ringrun: view \d+: %d peers`, soakWorkers))
	l.until(1, `\] step`)

	rounds := *replacements / killsPerRound
	history := usage{}
	kills := 0
	for round := range rounds {
		for kills < (round+1)*killsPerRound {
			kills += replaceWorkers(l)
		}

		for pid, cmdline := range s.left() {
			history.measureProcess(atoi(s.t, pid), cmdline)
		}
		history.measureFolder("state, cache and run-time folders", s.dir)
		history.measureFolder("TMPDIR", temporary)
		history.measureFolder("/dev/shm", "/dev/shm")
		s.t.Logf("%d replacements", kills)
	}

	history.check(s.t, rounds)
	s.ringrun("stop").ends(0)
	l.ends(0)
	s.ringrun("autopsy").until(1, `^.*\bp\d+ on host .*; the others continued`)
}

var workerNumber = regexp.MustCompile(`\x00RINGRUN_ID=p(\d+)-`)

// replaceWorkers kills all but the lasting workers one by one, waits for their replacements, and returns their number.
func replaceWorkers(l *command) int {
	// The worker of a script consists of two processes, and either may be the victim.
	victims := map[string]string{}
	for pid := range l.left() {
		env, _ := os.ReadFile(filepath.Join("/proc", pid, "environ"))
		if match := workerNumber.FindStringSubmatch(string(env)); match != nil && atoi(l.t, match[1]) >= lastingWorkers {
			victims[match[1]] = pid
		}
	}
	if len(victims) == 0 {
		l.t.Fatalf("no worker to kill among %v", l.left())
	}

	for _, pid := range victims {
		l.forgetOutput()
		kill(l.t, pid, syscall.SIGKILL)
		l.until(1, `^ringrun: view .* lost`)
	}
	l.until(1, fmt.Sprintf(` lost(?s:.*)^ringrun: view \d+: %d peers .* (joined|back)\)$|: %[1]d peers .* lost; .* joined\)$`, soakWorkers))
	return len(victims)
}

// forgetOutput lets until match only what the command prints from now on.
func (l *command) forgetOutput() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text.Reset()
}

// A usage has, for each resource, its amount after each round.
type usage map[resource][]int

type resource struct {
	owner, unit string
	// tolerance is by how much the amount may grow in the second half of the test.
	tolerance int
}

func (u usage) add(r resource, amount int) { u[r] = append(u[r], amount) }

func (u usage) measureProcess(pid int, cmdline string) {
	words := strings.Fields(cmdline)
	for i, word := range words {
		words[i] = filepath.Base(word)
	}
	started, _, _ := blackbox.StartOf(pid) // process IDs may be used again
	owner := fmt.Sprintf("%.30s (%d.%d)", strings.Join(words, " "), pid, started)

	// A process that has ended meanwhile is left out by check.
	descriptors, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	mappings, _ := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
	resident, shared := blackbox.ResidentOf(pid)

	u.add(resource{owner, "descriptors", 8}, len(descriptors))
	u.add(resource{owner, "threads", 4}, len(threads))
	u.add(resource{owner, "shared mappings", 8}, strings.Count(string(mappings), "-s "))
	u.add(resource{owner, "KB resident", 2048}, int(resident>>10))
	// Pages of the executable are given back after a while, which could hide a leak.
	u.add(resource{owner, "KB private", 2048}, int((resident-shared)>>10))
}

func (u usage) measureFolder(owner, dir string) {
	var files, size, journalSize int
	_ = filepath.WalkDir(dir, func(name string, _ fs.DirEntry, _ error) error {
		info, err := os.Lstat(name)
		switch {
		case err != nil: // it was removed meanwhile
		case strings.HasPrefix(filepath.Base(filepath.Dir(name)), "host-"):
			journalSize += int(info.Size())
		default:
			files++
			size += int(info.Size())
		}
		return nil
	})

	u.add(resource{owner, "files", 20}, files)
	u.add(resource{owner, "KB", 4096}, size>>10)

	// A journal grows up to its bounds, which the tests of its package check. 200 replacements do not reach them.
	if journalSize > 0 {
		u.add(resource{"journal", "KB", int(journal.DefaultBounds[journal.Reports] >> 10)}, journalSize>>10)
	}
}

// check compares the last two rounds with the peak of the first half, for the resources that have lasted.
func (u usage) check(t testing.TB, rounds int) {
	maps.DeleteFunc(u, func(_ resource, amounts []int) bool { return len(amounts) < rounds })
	byName := func(a, b resource) int { return strings.Compare(a.owner+a.unit, b.owner+b.unit) }

	processes := 0
	for _, r := range slices.SortedFunc(maps.Keys(u), byName) {
		amounts := u[r]
		t.Logf("%s: %v %s", r.owner, amounts, r.unit)
		if growth := slices.Min(amounts[rounds-2:]) - slices.Max(amounts[:rounds/2]); growth > r.tolerance {
			t.Errorf("%s: %d %s more than in the first half, want at most %d", r.owner, growth, r.unit, r.tolerance)
		}
		if r.unit == "threads" {
			processes++
		}
	}
	if processes < lastingWorkers+3 {
		t.Errorf("only %d processes have lasted, want the launcher, the agent, the guard and %d workers", processes, lastingWorkers)
	}
}
