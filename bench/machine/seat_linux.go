package machine

import (
	"runtime"
	"sync"

	"golang.org/x/sys/unix"
)

// seats counts, for each processor, the processes that Seated has pinned to it.
var seats = struct {
	sync.Mutex
	taken map[int]int
}{taken: make(map[int]int)}

// Seated calls start, and pins the process that start creates to the CPU with the fewest pinned
// processes, so that the scheduler does not move it away from its caches. Call leave when the
// process has exited.
func Seated(start func() error) (leave func(), err error) {
	var all unix.CPUSet
	if unix.SchedGetaffinity(0, &all) != nil {
		return func() {}, start()
	}
	seats.Lock()
	defer seats.Unlock()
	best := -1
	for i := range 64 * len(all) {
		if all.IsSet(i) && (best < 0 || seats.taken[i] < seats.taken[best]) {
			best = i
		}
	}
	var one unix.CPUSet
	one.Set(best)
	runtime.LockOSThread() // the process inherits this thread's affinity
	defer runtime.UnlockOSThread()
	if unix.SchedSetaffinity(0, &one) == nil {
		defer func() { _ = unix.SchedSetaffinity(0, &all) }()
	}
	if err := start(); err != nil {
		return nil, err
	}
	seats.taken[best]++
	return func() {
		seats.Lock()
		defer seats.Unlock()
		seats.taken[best]--
	}, nil
}
