package finetune

import (
	"slices"
	"time"

	"github.com/prometheus/procfs"
)

// A memoryMeter finds the peak memory of some processes and their descendants.
type memoryMeter struct {
	roots []int
	peak  uint64

	last time.Time     // when the last sample was complete
	cost time.Duration // how long it took
}

// sampleIfDue takes a sample, unless that would cost the workers too much. The kernel walks all their page tables for it,
// so sampling gets 2 % of a processor while updates are timed, and 20 % before.
func (m *memoryMeter) sampleIfDue(isTimed bool) {
	rest := 4 * m.cost
	if isTimed {
		rest = 49 * m.cost
	}
	if time.Since(m.last) < rest {
		return
	}

	began := time.Now()
	m.peak = max(m.peak, treeBytes(m.roots...))
	m.last = time.Now()
	m.cost = m.last.Sub(began)
}

// treeBytes sums the proportional set sizes of some processes and their descendants, so that a page they share counts once.
// Processes that end meanwhile are left out.
func treeBytes(roots ...int) (total uint64) {
	all, _ := procfs.AllProcs()
	children := map[int][]procfs.Proc{}
	var tree []procfs.Proc
	for _, process := range all {
		if slices.Contains(roots, process.PID) {
			tree = append(tree, process)
		} else if stat, err := process.Stat(); err == nil {
			children[stat.PPID] = append(children[stat.PPID], process)
		}
	}

	for i := 0; i < len(tree); i++ {
		tree = append(tree, children[tree[i].PID]...)
		if sizes, err := tree[i].ProcSMapsRollup(); err == nil {
			total += sizes.Pss
		}
	}
	return total
}
