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
	looks  int
	since  time.Time
	crowd  int // so many of the next waits yield at once
	offers int
	slow   int // so many of the next waits do not spin at all
}

const (
	// busyTime is how long a wait spins without yielding.
	busyTime = 20 * time.Microsecond
	// spinTime is how long it spins in all; after that sleeping is cheaper.
	spinTime = 400 * time.Microsecond
	// switchTime is how long a yield takes at least if another thread has run.
	switchTime = 5 * time.Microsecond
	// crowded is how many waits yield at once after that.
	crowded = 64
	// goroutineOffers is how often other processes are let run for each time that
	// our own goroutines are: they have other processors, and to let them run may
	// wake a thread to look for some.
	goroutineOffers = 32
	// slowBytes is how many bytes a link that is not slow brings in a microsecond.
	slowBytes = 256
	// slowWaits is how many waits sleep at once before the link is looked at again.
	slowWaits = 16
	// LongBytes is the size from which on a body counts as long, see Arrived.
	LongBytes = 16 << 10
	// looksPerTime is how many polls there are between two readings of the clock.
	looksPerTime = 4
)

// Reset begins a new wait.
func (s *Spin) Reset() { s.looks = 0 }

// Arrived is Reset when n bytes of a long body have arrived. Where that is little
// for the time that it took, a slow link carries them, and looking for every
// packet would keep a processor busy for as long as the body takes.
func (s *Spin) Arrived(n int) {
	if s.looks > 0 && n < LongBytes && n < slowBytes*int(time.Since(s.since)/time.Microsecond) {
		s.slow = slowWaits
	}
	s.Reset()
}

// Again returns true if the caller should poll again, and false if it should sleep.
func (s *Spin) Again() bool {
	s.looks++
	if s.looks == 1 {
		s.since = time.Now()
		if s.crowd == 0 {
			return true
		}
		s.crowd--
		s.looks += crowded
	}
	if s.slow > 0 && s.looks == 2 {
		s.slow--
		return false
	}
	if s.looks%looksPerTime != 0 && s.looks < crowded {
		return true
	}
	switch waited := time.Since(s.since); {
	case waited < busyTime && s.looks < crowded:
		return true
	case waited < spinTime:
		s.offer()
		return true
	}
	return false
}

// offer lets our own goroutines and other processes run.
func (s *Spin) offer() {
	if s.offers++; s.offers%goroutineOffers == 0 {
		runtime.Gosched()
	}
	begin := time.Now()
	yield()
	if time.Since(begin) > switchTime {
		s.crowd = crowded
	}
}
