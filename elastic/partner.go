package elastic

import (
	"cmp"
	"os"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/elastic/internal/stacks"
	"github.com/ringrun/ringrun/ring/shm"
)

// This file is for peers whose gradients are computed by another process, such as a Python script.

// ComputedBy is for adapters of frameworks that compute in another process of this host, as Python's do. That
// process then counts as the worker: its ID, its memory and the time that it took to start are this peer's. arena
// is the memory in which both keep gradients, which Run closes; it may be nil.
func ComputedBy(c *Config, pid int, arena *shm.Arena) {
	c.partner = partner{pid: pid, arena: arena, script: stacks.OpenScript(c.stackPipes), successor: new(atomic.Int64)}
}

// A partner is the process that computes for this peer. The zero value stands for none.
type partner struct {
	pid    int
	arena  *shm.Arena
	script *stacks.Script // nil if the process does not offer its stacks

	successor *atomic.Int64 // the process that has taken the place of pid, or 0
}

// current returns the process that computes now, or 0.
func (p partner) current() int {
	if p.successor == nil {
		return p.pid
	}
	return cmp.Or(int(p.successor.Load()), p.pid)
}

// worker returns the process that the launcher has started.
func (p partner) worker() int { return cmp.Or(p.current(), os.Getpid()) }

// where returns a few lines about the place at which the program is, in the partner or else in this process.
func (p partner) where() string {
	if p.pid == 0 {
		return stacks.Summary(stacks.Goroutines(Run))
	}
	return stacks.Summary(stacks.ParseDump(p.script.Dump(p.current())))
}

// lead returns how much earlier than this process the partner has started.
func (p partner) lead() time.Duration {
	const tick = 10 * time.Millisecond // USER_HZ
	theirs, _, ok := blackbox.StartOf(p.pid)
	ours, _, _ := blackbox.StartOf(os.Getpid())
	if !ok || theirs > ours {
		return 0
	}
	return time.Duration(ours-theirs) * tick
}

// resident returns the memory of the partner, the arena included.
func (p partner) resident() uint64 {
	all, _ := blackbox.ResidentOf(p.current())
	return all
}

// withOwn returns the resident memory of both processes, with the arena counted once.
func (p partner) withOwn() uint64 {
	if p.pid == 0 {
		return blackbox.Resident()
	}
	own, shared := blackbox.ResidentOf(os.Getpid())
	return p.resident() + own - shared
}
