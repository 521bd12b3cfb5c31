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

// A waiter is how one end of a link waits until a word of the other end has reached a number. It
// spins for a while, because what is on its way arrives within microseconds; then yields, because
// the other process may need this processor; then dozes on a futex, from which the other end wakes
// it fastest; then sleeps in a Go channel, which takes neither a thread nor a processor from other
// goroutines, until the other end writes to the socket.
type waiter struct {
	linkState  *linkState
	word       *atomic.Uint64 // theirs
	asleep     *atomic.Uint64 // ours: not 0 while we doze or sleep, and different every time
	woken      chan struct{}  // capacity 1: the other end has written to the socket
	seen       uint64         // what word was last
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

// linkState is what the ends of a link know of each other's existence. The link's
// watcher changes it once.
type linkState struct {
	ended atomic.Bool
	over  chan struct{} // closed after ended is set
}

// errEnded reports that nothing more will come, because either end has closed the link.
var errEnded = errors.New("the link has ended")

// errCursor reports an impossible position in the segment of the other end.
var errCursor = errors.New("shm: the peer's cursor is out of bounds")

// spinBudget is how long spinning has paid so far.
type spinBudget struct {
	spin  time.Duration
	skips int // so many of the next waits do not spin
}

// begin returns how long to look before the processor is offered to others.
func (t *spinBudget) begin() time.Duration {
	if t.skips > 0 {
		t.skips--
		return 0
	}
	return t.spin
}

// learn records how long a wait has lasted.
func (t *spinBudget) learn(waited time.Duration) {
	if waited <= maxSpin { // looking would have been enough
		t.spin = min(2*t.spin, maxSpin)
	} else {
		t.spin = max(t.spin/2, minSpin)
	}
}

const (
	maxSpin = 20 * time.Microsecond
	minSpin = 500 * time.Nanosecond
	// yieldTime is how long a processor is offered to others before we sleep.
	yieldTime = 2 * maxSpin
	// dozeTime is so short that the end of a link need not wake a dozing end.
	dozeTime = 200 * time.Microsecond
	// yieldTaken is how long a yield takes at least if another process runs meanwhile.
	yieldTaken = 5 * time.Microsecond
	// skipsAfterYield is how many waits do not spin after that.
	skipsAfterYield = 64
)

// look reports whether the word has reached target. It may not be beyond limit,
// nor go back.
func (w *waiter) look(target, limit uint64) (bool, error) {
	v := w.word.Load()
	if v < w.seen || v > limit {
		return false, fmt.Errorf("%w: %d, want %d to %d", errCursor, v, w.seen, limit)
	}
	w.seen = v
	if v < target {
		return false, nil
	}
	received()
	return true, nil
}

// until waits until the word has reached target. What the other end has done
// before the link ended still counts.
func (w *waiter) until(target, limit uint64) error {
	begin := time.Now()
	err := w.attempt(target, limit, begin)
	w.learn(time.Since(begin))
	return err
}

func (w *waiter) attempt(target, limit uint64, begin time.Time) error {
	spin := w.spinBudget.begin()
	for {
		ended := w.linkState.ended.Load() // before the look: see until
		if ok, err := w.look(target, limit); ok || err != nil {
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

// pauses is how many times a processor pauses between two looks: some hundred
// nanoseconds.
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

// How we wait, in the lowest bit of asleep: the other end wakes us accordingly.
const (
	sleeps = 0
	dozes  = 1
)

// sleep says that we doze or sleep, looks once more, and does so. The other end
// moves the word and then looks whether we sleep; so one of the two sees the
// other.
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
	woken  uint64         // the number of the sleep from which we have woken it last
}

// wake wakes the other end from a doze. If it sleeps, it reports that somebody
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

// futexOf returns the address of the half of the word that changes with every
// byte. The memory is none of Go's, so it does not move.
func futexOf(word *atomic.Uint64) uintptr {
	p := unsafe.Pointer(word)
	if binary.NativeEndian.Uint16([]byte{0, 1}) == 1 { // big-endian
		p = unsafe.Add(p, 4)
	}
	return uintptr(p)
}

// futexSleep returns when somebody wakes the word, it is not what was seen any
// more, or a time has passed.
func futexSleep(word *atomic.Uint64, seen uint64, d time.Duration) {
	t := unix.NsecToTimespec(int64(d))
	unix.Syscall6(unix.SYS_FUTEX, futexOf(word), futexWait, uintptr(uint32(seen)), uintptr(unsafe.Pointer(&t)), 0, 0)
}

// futexHold is futexSleep for a short time, of which Go does not know: our other
// goroutines do not get this processor meanwhile.
func futexHold(word *atomic.Uint64, seen uint64, d time.Duration) {
	t := unix.NsecToTimespec(int64(d))
	unix.RawSyscall6(unix.SYS_FUTEX, futexOf(word), futexWait, uintptr(uint32(seen)), uintptr(unsafe.Pointer(&t)), 0, 0)
}

func wakeOne(word *atomic.Uint64) { futexWakeUp(word, 1) }
func wakeAll(word *atomic.Uint64) { futexWakeUp(word, math.MaxInt32) }

func futexWakeUp(word *atomic.Uint64, most uintptr) {
	unix.RawSyscall6(unix.SYS_FUTEX, futexOf(word), futexWake, most, 0, 0, 0)
}
