package shm

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ringrun/ringrun/ring"
)

// The board: shared memory through which the peers of one host run collectives without sending frames.
// Each peer writes its own sheet (a small region) and arena (its vectors), and reads those of the others.
// Peers synchronize on 64-bit counters in the sheets, called words: the owner calls Post, others Await.

// A board is the ring.Board that Share returns. Await spins, then yields, then dozes: it sleeps for a
// short time, or until the owner of the word wakes it. A header page precedes each sheet:
//
//	   0  sleepWord  not 0 while the owner dozes: a sequence number in the upper half,
//	                 and the rank and offset of the awaited word in the lower
//	 128  seatWord   the processor to which the owner is pinned, see ownSeat
//	4096  sheet
type board struct {
	rank     int
	mem      [][]byte // the sheets by rank, each with its header page
	arenas   [][]byte // likewise, or nil: see Arena
	unmapped []files  // arenas that are not mapped yet
	arena    *Arena   // ours
	spinBudget
	spins          int     // how often Await spins before it reads the clock
	hasProcessor   bool    // each peer can have a processor of its own
	shared         bool    // peers outnumber processors, so spinning delays others
	oversubscribed bool    // they do so by far: a waiter sleeps at once
	toAll          *wakeup // rank 0 wakes the others with it; nil up to fewPeers
	toFirst        *wakeup // the others wake rank 0 with it
	wakeupWait     *wakeupWaiter
	held           bool   // see Hold
	sleepCount     uint64 // how often we have dozed
}

const (
	sheetBytes = 3 << 20
	hotBytes   = 1 << 20 // the start of a sheet, which is always used; other pages are allocated on demand

	// manySpins take some hundred nanoseconds; fewSpins are for hosts with few processors.
	manySpins = 64
	fewSpins  = 4
	// goschedEvery is the number of yields to other processes for each yield to our own goroutines.
	// The latter may start a thread, for which there is no free processor.
	goschedEvery = 32
	// napTime is the first doze of a wait. It doubles up to longNap, so that a waiter
	// does not take processor time from a peer that is still computing.
	napTime = 50 * time.Microsecond
	// longYield is how long a waiter yields if peers outnumber processors.
	longYield = 300 * time.Microsecond
	// idleYield is how long a waiter yields after Hold, if no peer needs its processor. Passes differ by that much from
	// peer to peer, and a doze would delay the slowest one twice: it wakes the others, and then waits for them.
	idleYield = 2 * time.Millisecond
	longNap   = 2 * time.Millisecond
	// Above peersPerProcessor a waiter sleeps at once (see wakeup), and wakes periodically
	// to call quit.
	peersPerProcessor     = 8
	oversubscribedNap     = longHold
	longOversubscribedNap = 8 * oversubscribedNap
	// longHold is the longest doze that bypasses Go's scheduler after Hold. The scheduler needs
	// much longer than such a doze to notice that a thread sleeps and that it has woken.
	longHold = 8 * time.Millisecond
)

// openBoards counts the boards of this process. With several, Hold has no effect: a wait on one
// may depend on a goroutine that works on another.
var openBoards atomic.Int32

func newBoard(rank int, mem [][]byte, arena *Arena) *board {
	b := &board{rank: rank, mem: mem, arenas: make([][]byte, len(mem)), unmapped: slices.Repeat([]files{noFiles}, len(mem)), arena: arena, spinBudget: spinBudget{spin: maxSpin}, spins: manySpins}
	if len(mem) > runtime.NumCPU() {
		b.spins, b.shared = fewSpins, true
	}
	b.arenas[rank] = arena.mem
	b.hasProcessor = len(mem) <= ring.Processors()
	b.oversubscribed = len(mem) > peersPerProcessor*ring.Processors()
	openBoards.Add(1)
	return b
}

// Hold implements ring.Holder.
func (b *board) Hold(nothingElse bool) {
	b.held = nothingElse && openBoards.Load() == 1
}

// openWakeups takes over the descriptors of the two wakeups.
func (b *board) openWakeups(f *files) (err error) {
	b.wakeupWait = newWakeupWaiter()
	all, first := f.sheet, f.arena
	f.sheet, f.arena = -1, -1
	if b.toAll, err = openWakeup(all); err != nil {
		unix.Close(first)
		return err
	}
	b.toFirst, err = openWakeup(first)
	return err
}

// Sheet implements ring.Board.
func (b *board) Sheet(rank int) []byte { return b.mem[rank][pageBytes:] }

// Arena implements ring.Board. Another peer's arena is mapped on first use, since small
// vectors do not need it. The result is empty if the mapping fails.
func (b *board) Arena(rank int) []byte {
	if f := &b.unmapped[rank]; f.arena >= 0 {
		b.arenas[rank], _ = mapMemory(f.arena, f.arenaBytes, unix.PROT_READ, unix.MAP_NORESERVE)
		f.close()
		f.arena = -1
	}
	return b.arenas[rank]
}

func (b *board) word(rank, at int) *atomic.Uint64 {
	return (*atomic.Uint64)(unsafe.Pointer(&b.mem[rank][pageBytes+at]))
}

func (b *board) sleepWord(rank int) *atomic.Uint64 {
	return (*atomic.Uint64)(unsafe.Pointer(&b.mem[rank][0]))
}

// awaited encodes the rank and offset of a word for a sleepWord.
func awaited(rank, at int) uint64 { return uint64(rank)<<16 | uint64(at>>3) }

const awaitedBits = 32

// Post implements ring.Board. The store is a barrier: either a dozing peer has seen the new value,
// or we see that it dozes. If peers far outnumber processors Post always wakes, because reading all
// their sleep words takes longer than the system call.
func (b *board) Post(at int, value uint64) {
	sending()
	w := b.word(b.rank, at)
	w.Store(value)
	if b.oversubscribed {
		wakeAll(w)
		switch {
		case b.rank == 0:
			b.toAll.wake()
		case b.sleepWord(0).Load()&(1<<awaitedBits-1) == awaited(b.rank, at):
			b.toFirst.wake()
		}
		return
	}
	for rank := range b.mem {
		if rank == b.rank {
			continue
		}
		if n := b.sleepWord(rank).Load(); n != 0 && n&(1<<awaitedBits-1) == awaited(b.rank, at) {
			wakeAll(w)
			return
		}
	}
}

// Peek implements ring.Board.
func (b *board) Peek(rank, at int) uint64 {
	v := b.word(rank, at).Load()
	received()
	return v
}

// Await implements ring.Board.
func (b *board) Await(rank, at int, value uint64, quit func() error) (uint64, error) {
	v := spin(b.word(rank, at), value, b.spins)
	if v < value && b.shared && !b.oversubscribed {
		v = b.awaitSeated(rank, at, value)
	}
	if v >= value {
		received()
		return v, nil
	}
	return b.awaitSlowly(rank, at, value, quit)
}

// awaitSlowly is Await after the first spins.
func (b *board) awaitSlowly(rank, at int, value uint64, quit func() error) (uint64, error) {
	w := b.word(rank, at)
	begin := time.Now()
	looks, offers, nap := b.begin(), yieldTime, napTime
	if b.shared {
		looks, offers = 0, longYield
	}
	if b.held && b.hasProcessor {
		offers = idleYield
	}
	longest := longNap
	if b.oversubscribed {
		offers, nap, longest = 0, oversubscribedNap, longOversubscribedNap
	}
	for i := 1; ; i++ {
		err := quit() // before the load, so that a value posted before the failure still counts
		if v := w.Load(); v >= value {
			received()
			b.learn(time.Since(begin))
			return v, nil
		}
		if err != nil {
			return 0, err
		}
		switch waited := time.Since(begin); {
		case waited < looks:
			pause(pauses)
		case waited < looks+offers && b.shared && i%goschedEvery != 0:
			unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
		case waited < looks+offers:
			b.yield()
		default:
			b.doze(rank, at, value, nap)
			nap = min(2*nap, longest)
		}
	}
}

// doze announces the wait in our sleepWord, checks the word once more, and sleeps until
// its owner wakes us or d has elapsed.
func (b *board) doze(rank, at int, value uint64, d time.Duration) {
	b.sleepCount++
	b.sleepWord(b.rank).Store(b.sleepCount<<awaitedBits | awaited(rank, at))
	w := b.word(rank, at)
	if v := w.Load(); v < value {
		switch {
		case b.held && b.oversubscribed && d <= longHold:
			futexHold(w, v, d)
		case b.oversubscribed && rank == 0:
			b.wakeupWait.wait(b.toAll, w, value, d)
		case b.oversubscribed && b.rank == 0:
			b.wakeupWait.wait(b.toFirst, w, value, d)
		default:
			futexSleep(w, v, d)
		}
	}
	b.sleepWord(b.rank).Store(0)
}

// Close implements ring.Board.
func (b *board) Close() error {
	for rank := range b.mem {
		unmap(b.mem[rank])
		if rank != b.rank {
			unmap(b.arenas[rank])
		}
		b.unmapped[rank].close()
	}
	openBoards.Add(-1)
	for _, w := range []*wakeup{b.toAll, b.toFirst} {
		if w != nil {
			w.file.Close()
		}
	}
	b.arena.release()
	b.mem, b.arenas = nil, nil
	return nil
}

func unmap(mem []byte) {
	if mem != nil {
		unix.MunmapPtr(unsafe.Pointer(&mem[0]), uintptr(len(mem))) // cannot fail: it is what mapMemory has returned
	}
}

// A wakeup is an eventfd that wakes goroutines of other processes. If peers far outnumber processors, a
// thread blocked on a futex is expensive, because Go's scheduler keeps monitoring it. A goroutine that
// waits for an eventfd in the netpoller lets the whole process sleep.
//
// Rank 0 creates two: toAll and toFirst. They are never read: each write wakes all waiters.
type wakeup struct {
	file *os.File
	conn syscall.RawConn
}

// newWakeups creates the two eventfds. They travel in the fields for a sheet and an arena.
func newWakeups() (f files, err error) {
	f = noFiles
	if f.sheet, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK); err == nil {
		f.arena, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	}
	if err != nil {
		f.close()
		return noFiles, fmt.Errorf("shm: a wakeup: %w", err)
	}
	return f, nil
}

// checkWakeups validates received wakeups: writing to them must not block.
func (f *files) checkWakeups() error {
	for _, fd := range []int{f.sheet, f.arena} {
		if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0); err != nil || flags&unix.O_NONBLOCK == 0 {
			return fmt.Errorf("no wakeup: %w", unix.EINVAL)
		}
	}
	return nil
}

// openWakeup takes over a descriptor.
func openWakeup(fd int) (*wakeup, error) {
	f := os.NewFile(uintptr(fd), "wakeup")
	conn, err := f.SyscallConn()
	if err != nil {
		f.Close()
		return nil, err
	}
	return &wakeup{f, conn}, nil
}

var one uint64 = 1

// signal writes to an eventfd. The call does not block, so it bypasses Go's scheduler.
func signal(fd uintptr) {
	unix.RawSyscall(unix.SYS_WRITE, fd, uintptr(unsafe.Pointer(&one)), unsafe.Sizeof(one))
}

func (b *wakeup) wake() {
	b.conn.Control(signal)
}

// A wakeupWaiter waits for a word with a wakeup.
type wakeupWaiter struct {
	word  *atomic.Uint64
	value uint64
	there func(uintptr) bool // whether the word has reached the value
}

func newWakeupWaiter() *wakeupWaiter {
	l := &wakeupWaiter{}
	l.there = func(uintptr) bool { return l.word.Load() >= l.value }
	return l
}

// wait returns when a wake finds that the word has reached value, or after d.
func (l *wakeupWaiter) wait(b *wakeup, word *atomic.Uint64, value uint64, d time.Duration) {
	l.word, l.value = word, value
	b.file.SetReadDeadline(time.Now().Add(d))
	b.conn.Read(l.there) // an error only means that d has elapsed
}
