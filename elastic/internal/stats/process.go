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

// counters are what the system has counted for this process since it began.
type counters struct {
	at        time.Time
	faults    uint64        // page faults that had to wait for a disk
	ran       time.Duration // all threads together
	queued    time.Duration // ready to run, without a processor; likewise
	throttled time.Duration // by the limit of the cgroup
	stolen    float64       // share of the host's time since it started, taken by its hypervisor…
	total     float64       // …of so many ticks
	computing time.Duration // in the phase Computing
}

// readCounters reads them from the file systems proc and sys below root. What cannot be read, as on other
// systems than Linux, is 0.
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
		text, _ := os.ReadFile(filepath.Join(root, "sys/fs/cgroup", groups[i].Path, "cpu.stat"))
		_, rest, _ := strings.Cut(string(text), "throttled_usec ")
		us, _, _ := strings.Cut(rest, "\n")
		c.throttled, _ = time.ParseDuration(us + "us")
	}
	return c
}

// processStats finds out why this process is slow, from the system's counters. It reads them when it is
// asked, and otherwise seldom. Any goroutine may use it.
type processStats struct {
	now       func() time.Time
	read      func() counters
	computing func() time.Duration // nil: unknown

	mu    sync.Mutex
	looks []counters // oldest first
}

const (
	lookEvery  = 500 * time.Millisecond // while it is being asked
	looksKept  = 5
	lookSeldom = 10 * time.Second // so that there is something to compare with
)

// look reads the counters unless that was done within the time after. It drops old readings once there are
// two newer ones.
func (v *processStats) look(after time.Duration) {
	v.mu.Lock()
	defer v.mu.Unlock()
	n := len(v.looks)
	if n > 0 && v.now().Sub(v.looks[n-1].at) < after {
		return
	}
	c := v.read()
	if v.computing != nil {
		c.computing = v.computing()
	}
	old := 0
	for old < n-1 && c.at.Sub(v.looks[old].at) >= looksKept*lookEvery {
		old++
	}
	v.looks = append(v.looks[old:], c)
}

// A cause is the likely reason why a peer is slow.
type cause uint8

const (
	unknown   cause = iota // its clock rate, its disk or its network: the process is not told
	paging                 // amount: faults a second
	throttled              // amount: percent, by the limit of its cgroup
	stolen                 // amount: percent of the host
	contended              // amount: percent of the time in which it could run
	blocked                // amount: percent of the computing time in which no thread could run
)

// Smaller amounts do not slow a peer down much.
const (
	pagingFrom = 50 // faults/s
	shareFrom  = 10 // percent
	starveFrom = 30 // percent: programs wait a little here and there
)

// mostAmount is what a Speed has room for: more page faults are as bad.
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
		return fmt.Sprintf("its cgroup's processor limit stops it %d%% of the time", r.amount)
	case stolen:
		return fmt.Sprintf("the hypervisor takes %d%% of its host's time", r.amount)
	case contended:
		return fmt.Sprintf("other load: %d%% of the time it waits for a processor", r.amount)
	case blocked:
		return fmt.Sprintf("waits %d%% of the time, and not for a processor: for its data, a disk or another program", r.amount)
	}
	return "cause unknown: a slower or throttled processor, or more work"
}

// reason says what slows this process down lately, the gravest cause first.
func (v *processStats) reason() reason {
	v.look(lookEvery)
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.looks) < 2 {
		return reason{}
	}
	return since(v.looks[0], v.looks[len(v.looks)-1])
}

// since returns the gravest cause that two readings show.
func since(a, b counters) reason {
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
	queued, ran, stopped := (b.queued - a.queued).Seconds(), (b.ran - a.ran).Seconds(), (b.throttled - a.throttled).Seconds()
	computing, idle := (b.computing - a.computing).Seconds(), 0.0
	if ran > 0 { // else it is not told
		idle = computing - ran - queued - stopped
	}
	starving := percent(idle, computing)
	if starving < starveFrom {
		starving = 0
	}
	for _, r := range []reason{
		{paging, faults},
		{throttled, percent(stopped, took.Seconds())},
		{stolen, percent(b.stolen-a.stolen, b.total-a.total)},
		{blocked, starving},
		{contended, percent(queued, queued+ran)},
	} {
		if r.cause == paging && r.amount >= pagingFrom || r.cause != paging && r.amount >= shareFrom {
			return r
		}
	}
	return reason{}
}
