package shm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"runtime"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Waiting between processes. One end of a link waits for a word, a 64-bit counter in the other end's
// shared memory, to reach a target, and backs off in four stages. It spins, because data in flight arrives
// within microseconds. It yields, because the other process may need this processor. It dozes: a short
// futex wait, the fastest to wake from. Finally it sleeps on a Go channel, which occupies no thread,
// until the other end writes to the socket.

// A waiter waits for one word of the other end; see waker for its counterpart.
type waiter struct {
	linkState  *linkState
	word       *atomic.Uint64 // theirs
	asleep     *atomic.Uint64 // ours: not 0 while we doze or sleep, and different every time
	woken      chan struct{}  // capacity 1: the other end has written to the socket
	seen       uint64         // the last value of word
	sleepCount uint64         // how often we have dozed or slept
	doze       time.Duration  // how long to doze before we sleep
	spinBudget
}

func newWaiter(l *linkState, word, asleep *atomic.Uint64) waiter {
	w := waiter{linkState: l, word: word, asleep: asleep, woken: make(chan struct{}, 1), doze: dozeTime, spinBudget: spinBudget{spin: maxSpin}}
	if runtime.GOMAXPROCS(0) == 1 {
		w.doze = 0 // a doze keeps our other goroutines from running for a while
	}
	return w
}

// linkState records that a link has ended. link.watch sets it, once.
type linkState struct {
	ended atomic.Bool
	over  chan struct{} // closed after ended is set
}

// errEnded reports that nothing more will come, because either end has closed the link.
var errEnded = errors.New("the link has ended")

// errCursor reports an impossible position in the segment of the other end.
var errCursor = errors.New("shm: the peer's cursor is out of bounds")

// spinBudget adapts the time that a wait spins to the length of recent waits.
type spinBudget struct {
	spin  time.Duration
	skips int // the number of upcoming waits that do not spin
}

// begin returns how long the next wait should spin before it yields.
func (t *spinBudget) begin() time.Duration {
	if t.skips > 0 {
		t.skips--
		return 0
	}
	return t.spin
}

// learn records how long a wait has lasted.
func (t *spinBudget) learn(waited time.Duration) {
	if waited <= maxSpin { // spinning would have been enough
		t.spin = min(2*t.spin, maxSpin)
	} else {
		t.spin = max(t.spin/2, minSpin)
	}
}

const (
	maxSpin = 20 * time.Microsecond
	minSpin = 500 * time.Nanosecond
	// yieldTime is how long a wait yields before it dozes.
	yieldTime = 2 * maxSpin
	// dozeTime is so short that a dozing waiter needs no wakeup when the link closes.
	dozeTime = 200 * time.Microsecond
	// yieldTaken is how long a yield takes at least if another process runs meanwhile.
	yieldTaken = 5 * time.Microsecond
	// skipsAfterYield is how many waits do not spin after that.
	skipsAfterYield = 64
)

// poll reports whether the word has reached target. A word that exceeds limit or has
// decreased is an error.
func (w *waiter) poll(target, limit uint64) (bool, error) {
	v := w.word.Load()
	if v < w.seen || v > limit {
		return false, fmt.Errorf("%w: %d, expected %d to %d", errCursor, v, w.seen, limit)
	}
	w.seen = v
	if v < target {
		return false, nil
	}
	received()
	return true, nil
}

// until waits until the word has reached target. It succeeds if that happened before the link ended.
func (w *waiter) until(target, limit uint64) error {
	begin := time.Now()
	err := w.attempt(target, limit, begin)
	w.learn(time.Since(begin))
	return err
}

func (w *waiter) attempt(target, limit uint64, begin time.Time) error {
	spin := w.spinBudget.begin()
	for {
		ended := w.linkState.ended.Load() // before the poll, so that a last update is not missed
		if ok, err := w.poll(target, limit); ok || err != nil {
			return err
		}
		if ended {
			return errEnded
		}
		switch waited := time.Since(begin); {
		case waited < spin:
			pause(pauses)
		case waited < spin+yieldTime:
			w.yield()
		case waited < spin+yieldTime+w.doze:
			w.sleep(target, dozes, w.sleepOnFutex)
		default:
			w.sleep(target, sleeps, w.sleepOnChannel)
		}
	}
}

// pauses is the argument of pause between two polls: some hundred nanoseconds.
const pauses = 8

// yield offers the processor to our own goroutines and to other processes.
func (t *spinBudget) yield() {
	runtime.Gosched()
	begin := time.Now()
	unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
	if time.Since(begin) > yieldTaken {
		t.skips = skipsAfterYield
	}
}

// The kind of wait, in the lowest bit of asleep. It tells the other end how to wake us.
const (
	sleeps = 0
	dozes  = 1
)

// sleep sets asleep, checks the word once more, and blocks in down. The other end stores
// the word and then loads asleep, so at least one end sees the other's store, and no
// wakeup is lost.
func (w *waiter) sleep(target, how uint64, down func(seen uint64)) {
	w.sleepCount++
	w.asleep.Store(w.sleepCount<<1 | how)
	if v := w.word.Load(); v < target {
		down(v)
	}
	w.asleep.Store(0)
}

// sleepOnChannel returns when the other end has written, or the link has ended.
func (w *waiter) sleepOnChannel(uint64) {
	select {
	case <-w.woken:
	case <-w.linkState.over:
	}
}

// sleepOnFutex returns when the other end wakes us, the word has changed, or dozeTime
// has passed.
func (w *waiter) sleepOnFutex(seen uint64) { futexSleep(w.word, seen, dozeTime) }

// A waker wakes the waiter at the other end.
type waker struct {
	word   *atomic.Uint64 // ours, for which it waits
	asleep *atomic.Uint64 // theirs
	woken  uint64         // the value of asleep that we last woke it from
}

// wake wakes the other end if it dozes. If it sleeps, wake reports that the caller
// must write to the socket. Either happens once for each sleep.
func (r *waker) wake() (write bool) {
	n := r.asleep.Load()
	if n == 0 || n == r.woken {
		return false
	}
	r.woken = n
	if n&1 == dozes {
		wakeOne(r.word)
	}
	return n&1 == sleeps
}

// The operations of futex(2), between processes.
const (
	futexWait = 0
	futexWake = 1
)

// futexOf returns the address of the low 32 bits of word. The memory is not on Go's
// heap or stack, so it does not move.
func futexOf(word *atomic.Uint64) uintptr {
	p := unsafe.Pointer(word)
	if binary.NativeEndian.Uint16([]byte{0, 1}) == 1 { // big-endian
		p = unsafe.Add(p, 4)
	}
	return uintptr(p)
}

// futexSleep blocks until the word is woken or differs from seen, or d has elapsed.
func futexSleep(word *atomic.Uint64, seen uint64, d time.Duration) {
	t := unix.NsecToTimespec(int64(d))
	unix.Syscall6(unix.SYS_FUTEX, futexOf(word), futexWait, uintptr(uint32(seen)), uintptr(unsafe.Pointer(&t)), 0, 0)
}

// futexHold is a short futexSleep that bypasses Go's scheduler: our other goroutines
// do not get this processor meanwhile.
func futexHold(word *atomic.Uint64, seen uint64, d time.Duration) {
	t := unix.NsecToTimespec(int64(d))
	unix.RawSyscall6(unix.SYS_FUTEX, futexOf(word), futexWait, uintptr(uint32(seen)), uintptr(unsafe.Pointer(&t)), 0, 0)
}

func wakeOne(word *atomic.Uint64) { futexWakeUp(word, 1) }
func wakeAll(word *atomic.Uint64) { futexWakeUp(word, math.MaxInt32) }

func futexWakeUp(word *atomic.Uint64, most uintptr) {
	unix.RawSyscall6(unix.SYS_FUTEX, futexOf(word), futexWake, most, 0, 0, 0)
}
