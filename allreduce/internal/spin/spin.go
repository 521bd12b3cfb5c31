// Package spin decides how long the poller of package allreduce busy-waits for a frame.
package spin

import (
	"runtime"
	"time"
)

// A Spin paces a loop that polls. At first it does not pause, because a frame that is on its way
// arrives within microseconds. Then it yields the processor between polls, because the peer that
// is waited for may need it. Then it tells the loop to sleep.
type Spin struct {
	polls  int       // polls in this wait
	since  time.Time // start of this wait
	crowd  int       // so many of the next waits yield at once
	yields int
	slow   int // so many of the next waits do not spin at all
}

const (
	// busyTime is how long a wait spins without yielding.
	busyTime = 20 * time.Microsecond
	// spinTime is how long it spins in all; after that sleeping is cheaper.
	spinTime = 400 * time.Microsecond
	// switchTime is how long a yield takes at least if another thread has run.
	switchTime = 5 * time.Microsecond
	// crowded is how many waits yield at once after a yield that ran another thread.
	crowded = 64
	// yieldsPerGosched is how many yields to other processes there are per runtime.Gosched.
	// Our own goroutines have other processors, and Gosched may wake a thread that
	// then looks for work.
	yieldsPerGosched = 32
	// slowBytes is the rate, in bytes per microsecond, below which a link counts as slow.
	slowBytes = 256
	// slowWaits is how many waits sleep at once before the link's rate is checked again.
	slowWaits = 16
	// LongBytes is the smallest frame body that counts as long, see Arrived.
	LongBytes = 16 << 10
	// pollsPerClock is the number of polls between two readings of the clock.
	pollsPerClock = 4
)

// Reset begins a new wait.
func (s *Spin) Reset() { s.polls = 0 }

// IsCrowded reports whether another thread has recently needed this processor.
func (s *Spin) IsCrowded() bool { return s.crowd > 0 }

// Arrived is Reset after n bytes of a long body have arrived. If they came at a low rate
// the link is slow, and the next waits sleep at once: polling for every packet would
// keep a processor busy for the whole transfer.
func (s *Spin) Arrived(n int) {
	if s.polls > 0 && n < LongBytes && n < slowBytes*int(time.Since(s.since)/time.Microsecond) {
		s.slow = slowWaits
	}
	s.Reset()
}

// Slept notes a sleep in the middle of a long body. If the wait has spun in vain before it, the link is slow. Arrived
// cannot see that on an encrypted link, which delivers only whole records.
func (s *Spin) Slept() {
	if s.polls > 2 {
		s.slow = slowWaits
	}
}

// Again returns true if the caller should poll again, and false if it should sleep.
func (s *Spin) Again() bool {
	s.polls++
	if s.polls == 1 {
		s.since = time.Now()
		if s.crowd == 0 || s.slow > 0 {
			return true
		}
		s.crowd--
		s.polls += crowded
	}
	if s.slow > 0 && s.polls == 2 {
		s.slow--
		return false
	}
	if s.polls%pollsPerClock != 0 && s.polls < crowded {
		return true
	}
	switch waited := time.Since(s.since); {
	case waited < busyTime && s.polls < crowded:
		return true
	case waited < spinTime:
		s.letOthersRun()
		return true
	}
	return false
}

// letOthersRun yields to other processes, and occasionally to our own goroutines.
func (s *Spin) letOthersRun() {
	if s.yields++; s.yields%yieldsPerGosched == 0 {
		runtime.Gosched()
	}
	begin := time.Now()
	yield()
	if time.Since(begin) > switchTime {
		s.crowd = crowded
	}
}
