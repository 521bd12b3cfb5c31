package stats

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/procfs"
)

// Diagnosis of why this process is slow: paging, a cgroup CPU limit, a hypervisor, other load, or blocking.
// It compares two readings of the kernel's counters. Stats.Speed and Stats.Why report the result.

// counters are one reading of the kernel's cumulative counters for this process and its host.
type counters struct {
	at        time.Time
	faults    uint64        // major page faults
	ran       time.Duration // CPU time of all threads
	queued    time.Duration // time in the run queue, of all threads
	groups    []groupTime   // of its cgroup and those above it
	stolen    float64       // the host's CPU time taken by its hypervisor
	total     float64       // the host's total CPU time
	computing time.Duration // in the phase Computing
}

// A groupTime is how long the threads of a cgroup have run, and how long its own limit has stopped them. Both are
// sums over all processors.
type groupTime struct{ ran, throttled time.Duration }

// readCounters reads proc and sys under root. Counters that cannot be read, as outside Linux, are 0.
func readCounters(root string) counters {
	c := counters{at: time.Now()}
	fs, err := procfs.NewFS(filepath.Join(root, "proc"))
	if err != nil {
		return c
	}
	if host, err := fs.Stat(); err == nil {
		t := host.CPUTotal // guests are part of User and Nice
		c.stolen, c.total = t.Steal, t.User+t.Nice+t.System+t.Idle+t.Iowait+t.IRQ+t.SoftIRQ+t.Steal
	}
	self, err := fs.Self()
	if err != nil {
		return c
	}
	stat, _ := self.Stat()
	c.faults = uint64(stat.MajFlt)
	threads, _ := fs.AllThreads(self.PID)
	for _, t := range threads {
		s, _ := t.Schedstat() // the thread may have ended
		c.ran += time.Duration(s.RunningNanoseconds)
		c.queued += time.Duration(s.WaitingNanoseconds)
	}
	groups, _ := self.Cgroups()
	if i := slices.IndexFunc(groups, func(g procfs.Cgroup) bool { return g.HierarchyID == 0 }); i >= 0 { // version 2
		dir := filepath.Join(root, "sys/fs/cgroup")
		for name := range strings.SplitSeq(strings.TrimSuffix(groups[i].Path, "/"), "/") {
			dir = filepath.Join(dir, name)
			c.groups = append(c.groups, readGroupTime(dir))
		}
	}
	return c
}

func readGroupTime(dir string) groupTime {
	text, _ := os.ReadFile(filepath.Join(dir, "cpu.stat"))
	field := func(name string) time.Duration {
		_, rest, _ := strings.Cut(string(text), name+" ")
		us, _, _ := strings.Cut(rest, "\n")
		d, _ := time.ParseDuration(us + "us")
		return d
	}
	return groupTime{ran: field("usage_usec"), throttled: field("throttled_usec")}
}

// processStats keeps recent readings of the counters. It reads them when a reason is requested, and rarely
// otherwise. It is safe for concurrent use.
type processStats struct {
	now       func() time.Time
	read      func() counters
	computing func() time.Duration // nil: unknown

	mu       sync.Mutex
	readings []counters // oldest first
}

const (
	sampleEvery  = 500 * time.Millisecond // least interval while reasons are requested
	samplesKept  = 5
	sampleSeldom = 10 * time.Second // interval otherwise, to have a baseline
)

// sample reads the counters, unless the last reading is younger than after. It drops old readings, but
// keeps at least two.
func (v *processStats) sample(after time.Duration) {
	v.mu.Lock()
	defer v.mu.Unlock()
	n := len(v.readings)
	if n > 0 && v.now().Sub(v.readings[n-1].at) < after {
		return
	}
	c := v.read()
	if v.computing != nil {
		c.computing = v.computing()
	}
	old := 0
	for old < n-1 && c.at.Sub(v.readings[old].at) >= samplesKept*sampleEvery {
		old++
	}
	v.readings = append(v.readings[old:], c)
}

// A cause is the likely reason why a peer is slow.
type cause uint8

const (
	unknown   cause = iota // e.g. clock rate, disk or network, which no counter shows
	paging                 // amount: faults per second
	throttled              // amount: percent, by the limit of its cgroup or of one above it
	stolen                 // amount: percent of the host
	contended              // amount: percent of its runnable time spent queued
	blocked                // amount: percent of the computing time in which no thread could run
)

// Thresholds below which a cause is not reported.
const (
	pagingFrom = 50 // faults/s
	shareFrom  = 10 // percent
	starveFrom = 30 // percent, for blocked: every program waits a little
	farLarger  = 3  // times the amount of a cause that comes first
)

// mostAmount is the largest amount that Speed.Word can hold.
const mostAmount = 1<<11 - 1

// A reason is a cause with its amount.
type reason struct {
	cause  cause
	amount uint32
}

func (r reason) String() string {
	switch r.cause {
	case paging:
		return fmt.Sprintf("waits for its disk: %d page faults/s", r.amount)
	case throttled:
		return fmt.Sprintf("its cgroup's CPU limit stops it %d%% of the time", r.amount)
	case stolen:
		return fmt.Sprintf("the hypervisor takes %d%% of its host's time", r.amount)
	case contended:
		return fmt.Sprintf("other load: %d%% of the time it waits for a CPU", r.amount)
	case blocked:
		return fmt.Sprintf("waits %d%% of the time, and not for a CPU: for its data, a disk or another program", r.amount)
	}
	return "cause unknown: a slower or throttled CPU, or more work"
}

// reason returns the most serious recent cause of slowness.
func (v *processStats) reason() reason {
	v.sample(sampleEvery)
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.readings) < 2 {
		return reason{}
	}
	return reasonBetween(v.readings[0], v.readings[len(v.readings)-1])
}

// reasonBetween returns the most serious cause between an earlier reading a and a later one b.
func reasonBetween(a, b counters) reason {
	took := b.at.Sub(a.at)
	percent := func(part, whole float64) uint32 {
		if whole <= 0 || part <= 0 {
			return 0
		}
		return uint32(min(100*part/whole, 100))
	}
	faults := uint32(0)
	if took > 0 && b.faults > a.faults {
		faults = uint32(min(float64(b.faults-a.faults)/took.Seconds(), 1e9))
	}
	queued, ran, limited := (b.queued - a.queued).Seconds(), (b.ran - a.ran).Seconds(), throttledShare(a, b)
	computing, idle := (b.computing - a.computing).Seconds(), 0.0
	if ran > 0 { // otherwise the kernel has no schedstat
		idle = computing - ran - queued - limited*took.Seconds()
	}
	starving := percent(idle, computing)
	if starving < starveFrom {
		starving = 0
	}
	if faults >= pagingFrom {
		return reason{paging, faults}
	}

	// A limit or a hypervisor also makes threads wait in the queue, or seem blocked. So an earlier cause gives way
	// only to one that is far larger.
	var worst reason
	for _, r := range []reason{
		{throttled, percent(limited, 1)},
		{stolen, percent(b.stolen-a.stolen, b.total-a.total)},
		{blocked, starving},
		{contended, percent(queued, queued+ran)},
	} {
		if r.amount >= shareFrom && r.amount > farLarger*worst.amount {
			worst = r
		}
	}
	return worst
}

// throttledShare returns the share of the time from a to b for which the tightest limit has stopped its cgroup. For a
// group that uses several processors, that is its share of the time for which they have run or would have.
func throttledShare(a, b counters) (share float64) {
	if len(a.groups) != len(b.groups) { // the process was moved
		return 0
	}
	for i, g := range b.groups {
		if stopped := g.throttled - a.groups[i].throttled; stopped > 0 {
			wanted := max(b.at.Sub(a.at), stopped+g.ran-a.groups[i].ran)
			share = max(share, stopped.Seconds()/wanted.Seconds())
		}
	}
	return share
}
