package stats

import (
	"fmt"
	"sync"
	"time"
)

// Counters are what the system has counted for this process since it began. A
// system that does not tell leaves them 0.
type counters struct {
	at        time.Time
	faults    uint64        // page faults that had to wait for a disk
	ran       time.Duration // all threads together
	queued    time.Duration // ready to run, without a processor; likewise
	throttled time.Duration // by the limit of the cgroup
	stolen    float64       // share of the host's time since it started, taken by its hypervisor…
	total     float64       // …of so many ticks
	computing time.Duration // the loop had the word; see meter
}

// processStats keeps some counters, so that it can say what slows this process down. It looks
// when somebody asks, and else seldom: any goroutine may.
type processStats struct {
	now       func() time.Time
	read      func() counters
	computing func() time.Duration // nil: unknown

	mu    sync.Mutex
	looks []counters // oldest first
}

const (
	lookEvery  = 500 * time.Millisecond // while somebody asks
	looksKept  = 5
	lookSeldom = 10 * time.Second // so that there is something to compare with
)

// look reads the counters if that was not done for some time. What they said long before
// the last look is forgotten, as soon as there are two later ones.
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

// Cause is the likely reason why a peer is slow.
type cause uint8

const (
	unknown   cause = iota // its clock rate, its disk or its network: the process is not told
	paging                 // amount: faults a second
	throttled              // amount: percent, by the limit of its cgroup
	stolen                 // amount: percent of the host
	contended              // amount: percent of the time in which it could run
	blocked                // amount: percent of the time that the loop had the word and no thread could run
)

// What is less than this slows nobody down by much.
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

// since compares two looks.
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
