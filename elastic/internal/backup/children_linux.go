package backup

import (
	"time"

	"golang.org/x/sys/unix"
)

// childPause is how often a save looks for child processes.
const childPause = 2 * time.Millisecond

// childPeriod waits until done is closed. It returns the period from the start of the first child process to the end of
// the last one that was waited for. Its end is zero if there was none. reaped is what reapedFaults returned at began.
func childPeriod(began time.Time, reaped int64, done <-chan struct{}) period {
	p := period{began: began}
	ticker := time.NewTicker(childPause)
	defer ticker.Stop()

	for hasBegun, isDone := false, false; !isDone; {
		select {
		case <-ticker.C:
		case <-done:
			isDone = true
		}

		// A child that is waited for between these two questions shows in the second.
		now := fileClock()
		hasChild := unix.Waitid(unix.P_ALL, 0, new(unix.Siginfo), unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) == nil
		if faults := reapedFaults(); faults != reaped {
			reaped = faults
			p.ended = time.Now()
		}

		hasBegun = hasBegun || hasChild || !p.ended.IsZero()
		if !hasBegun {
			p.began = now
		}
	}
	return p
}

// reapedFaults returns a number that grows whenever this process has waited for a child.
func reapedFaults() int64 {
	var usage unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_CHILDREN, &usage) // it fails only for wrong arguments
	return int64(usage.Minflt)
}

// fileClock returns the earliest time that a file can get from now on. It lags by some milliseconds.
func fileClock() time.Time {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &now) // likewise
	return time.Unix(now.Unix())
}
