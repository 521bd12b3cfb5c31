package chaos

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/elastic/chaos"
)

// verdict runs the final checks of ringrun chaos: all survivors finished with the same state, the audit of
// the steps holds, the run never hung, and nothing is left behind. It prints a summary and each violation,
// and reports whether there was none. played is the error from injecting the faults.
func (cl *cluster) verdict(played error) bool {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	cl.out.Note("%s", cl.summary())
	var broken []string
	add := func(format string, args ...any) { broken = append(broken, fmt.Sprintf(format, args...)) }
	if played != nil {
		add("%v", played)
	}
	end := cl.checkEnds(add)
	if lost, err := cl.audit.Verify(end); err != nil {
		add("%v", err)
	} else if lost > 0 {
		cl.out.Note("%s repeated, because only peers that were then lost had committed the result", console.Count(lost, "step"))
	}
	if cl.stall.longest > cl.scenario.hang {
		add("no step for %v, though most workers ran and could reach each other", cl.stall.longest.Round(sampleInterval))
	}
	for name := range segments() {
		if !cl.shm[name] && strings.Contains(name, "ringrun") {
			add("the shared memory segment %s was left behind", name)
		}
	}
	for _, b := range broken {
		cl.out.Note("BROKEN: %s", b)
	}
	if len(broken) == 0 {
		cl.out.Note("all promises kept: completed, every sample once, equal bits after each step, one group, no hang over %v, nothing left", cl.scenario.hang)
	}
	return len(broken) == 0
}

const (
	sampleInterval = 100 * time.Millisecond // between two samples of the workers' memory and progress
	growth         = 64 << 10               // KiB by which a worker's memory may grow in the second half of its life
	settleSamples  = 50                     // samples after which a worker's memory should be stable
)

// A stall measures the longest time without a committed step. Time during a cut, or while at least half
// of the workers are stopped, does not count.
type stall struct {
	began, ended  bool
	sampled       time.Time
	idle, longest time.Duration
}

func (s *stall) step() { s.began, s.idle = true, 0 }
func (s *stall) end()  { s.ended = true }

func (s *stall) sample(now time.Time, excused bool) {
	if s.began && !s.ended && !excused && !s.sampled.IsZero() {
		s.idle += now.Sub(s.sampled)
		s.longest = max(s.longest, s.idle)
	}
	s.sampled = now
}

// segments returns the names of the shared memory segments in /dev/shm.
func segments() map[string]bool {
	have := map[string]bool{}
	entries, _ := os.ReadDir("/dev/shm") // none: nothing can be left there
	for _, e := range entries {
		have[e.Name()] = true
	}
	return have
}

func (cl *cluster) summary() string {
	var kinds []string
	total := 0
	for k, n := range cl.faults {
		total += n
		kinds = append(kinds, fmt.Sprintf("%d %s", n, k))
	}
	slices.Sort(kinds)
	rss := 0
	for _, a := range cl.workers {
		rss = max(rss, slices.Max(append(a.rss, 0)))
	}
	return fmt.Sprintf("%s (%s), %s, %d steps, %d views, longest time without a step %v, most memory %d MiB",
		console.Count(total, "fault"), strings.Join(kinds, ", "), console.Count(len(cl.workers), "worker"), cl.audit.Steps(), cl.epoch,
		cl.stall.longest.Round(sampleInterval), rss>>10)
}

// checkEnds checks how each worker exited: all that were not killed or drained must have finished with the
// same state, unless they joined after the run's end. It returns the hash of that state.
func (cl *cluster) checkEnds(add func(format string, args ...any)) string {
	var first *worker
	for _, a := range cl.workers {
		switch {
		case a.leftProcesses():
			add("worker %d left processes behind", a.number)
		case a.misfit && a.seen:
			add("worker %d was admitted to the run, although its options differ", a.number)
		case a.misfit && (a.why != "" || a.struck != ""):
		case a.struck != "" && !a.done:
		case a.done:
			if first == nil {
				first = a
			}
			if a.steps != first.steps || a.sum != first.sum {
				add("worker %d ends with state %s after %d steps, worker %d with %s after %d", a.number, a.sum, a.steps, first.number, first.sum, first.steps)
			}
		case cl.anyDone() && (a.late || chaos.TooLate(a.why)):
			cl.out.Note("worker %d came too late: %s", a.number, a.why)
		default:
			add("worker %d ended with %s: %s", a.number, a.status, a.why)
		}
		if n := len(a.rss); n > 2*settleSamples && a.struck != chaos.Kill {
			if grown := a.rss[n-1] - slices.Max(a.rss[:n/2]); grown > growth {
				add("the memory of worker %d grew by %d MiB in the second half of its lifetime", a.number, grown>>10)
			}
		}
	}
	if first == nil {
		add("no worker has finished")
		return ""
	}
	return first.sum
}

func (cl *cluster) anyDone() bool {
	return slices.ContainsFunc(cl.workers, func(a *worker) bool { return a.done })
}
