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

	"github.com/ringrun/ringrun/ring"
	"golang.org/x/sys/unix"
)

// A board is the ring.Board that Share returns. A peer that waits for a word spins, then yields, then
// dozes: it sleeps for a short time, or until the owner wakes it. Before each sheet lies a page of ours:
//
//	   0  sleepWord  not 0 while the owner dozes: a number that differs every time,
//	                 and the rank and place of the word that it waits for
//	4096  sheet
type board struct {
	rank     int
	mem      [][]byte // the sheets by rank, each with our page before it
	arenas   [][]byte // likewise, or nil: see Arena
	unmapped []files  // arenas that are not mapped yet
	arena    *Arena   // ours
	spinBudget
	spins          int     // how often Await spins before it reads the clock
	shared         bool    // peers outnumber processors: spinning holds others up
	oversubscribed bool    // by far: a waiter sleeps at once
	toAll          *wakeup // by which rank 0 wakes the others; nil where there are few peers
	toFirst        *wakeup // and by which they wake it
	wakeupWait     *wakeupWaiter
	held           bool   // see Hold
	sleepCount     uint64 // how often we have dozed
}

const (
	sheetBytes = 3 << 20
	busyBytes  = 1 << 20 // of a sheet, used everywhere; of the rest pages are taken when they are touched

	// manySpins take some hundred nanoseconds; fewSpins are for hosts with few processors.
	manySpins = 64
	fewSpins  = 4
	// goschedEvery is after how many yields to other processes our own goroutines get one. That may
	// start a thread, for which there is no processor.
	goschedEvery = 32
	// napTime doubles with every doze of one wait, up to longNap: whoever waits
	// for a peer that computes should not take its processor.
	napTime = 50 * time.Microsecond
	// longYield is for how long a waiter yields where processors are too few.
	longYield = 300 * time.Microsecond
	longNap   = 2 * time.Millisecond
	// With more than peersPerProcessor a waiter sleeps at once (see wakeup), and looks now and then
	// whether there is still something to wait for.
	peersPerProcessor     = 8
	oversubscribedNap     = longHold
	longOversubscribedNap = 8 * oversubscribedNap
	// longHold is the longest nap in which our other goroutines do not run, if they
	// have nothing to do with the wait. Go's scheduler takes much more than the nap
	// itself to find out that a thread sleeps and that it has woken.
	longHold = 8 * time.Millisecond
)

// opened counts the boards of this process. Where there are several, one may wait
// for what a goroutine has to do on another.
var opened atomic.Int32

func newBoard(rank int, mem [][]byte, arena *Arena) *board {
	b := &board{rank: rank, mem: mem, arenas: make([][]byte, len(mem)), unmapped: slices.Repeat([]files{noFiles}, len(mem)), arena: arena, spinBudget: spinBudget{spin: maxSpin}, spins: manySpins}
	if len(mem) > runtime.NumCPU() {
		b.spins, b.shared = fewSpins, true
	}
	b.arenas[rank] = arena.mem
	b.oversubscribed = len(mem) > peersPerProcessor*ring.Processors()
	opened.Add(1)
	return b
}

// Hold implements ring.Holder.
func (b *board) Hold(nothingElse bool) {
	b.held = nothingElse && b.oversubscribed && opened.Load() == 1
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

// Arena implements ring.Board. That of another peer is mapped when it is asked for:
// small vectors are not there. It is empty if there is no room for it.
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

// awaited is how a sleepWord names the word that its owner waits for.
func awaited(rank, at int) uint64 { return uint64(rank)<<16 | uint64(at>>3) }

const awaitedBits = 32

// Post implements ring.Board. The store is a barrier: a peer that dozes either has seen the new
// value, or we see that it dozes. Where peers far outnumber processors we do not check which do: to
// read all their sleep words takes longer than the system call.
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
	w := b.word(rank, at)
	if v := spin(w, value, b.spins); v >= value {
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
	longest := longNap
	if b.oversubscribed {
		offers, nap, longest = 0, oversubscribedNap, longOversubscribedNap
	}
	for i := 1; ; i++ {
		err := quit() // before the look: what was posted before still counts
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

// doze lets the owner of a word know that we wait for it, looks once more, and
// sleeps until it wakes us, or for a while.
func (b *board) doze(rank, at int, value uint64, d time.Duration) {
	b.sleepCount++
	b.sleepWord(b.rank).Store(b.sleepCount<<awaitedBits | awaited(rank, at))
	w := b.word(rank, at)
	if v := w.Load(); v < value {
		switch {
		case b.held && d <= longHold:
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
	opened.Add(-1)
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

// A wakeup wakes goroutines of other processes. Where peers far outnumber processors a thread that
// waits in the kernel for the next turn costs more than the turn: Go's scheduler looks after it all
// the time. A goroutine that waits for a wakeup leaves the whole process asleep.
//
// There are two, made by rank 0: one by which it wakes all others, and one by which they
// wake it. Nobody reads from them: each write wakes all who wait.
type wakeup struct {
	file *os.File
	conn syscall.RawConn
}

// newWakeups returns the descriptors of the two, in the place of those of a sheet and an arena.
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

// checkWakeups looks at what was received: to wake must not block.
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

// signal does not tell Go's scheduler that it calls the kernel: it does not wait there.
func signal(fd uintptr) {
	unix.RawSyscall(unix.SYS_WRITE, fd, uintptr(unsafe.Pointer(&one)), unsafe.Sizeof(one))
}

// wake wakes all who wait.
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

// wait returns when the word has reached the value, which is followed by a wake, or
// after a while.
func (l *wakeupWaiter) wait(b *wakeup, word *atomic.Uint64, value uint64, d time.Duration) {
	l.word, l.value = word, value
	b.file.SetReadDeadline(time.Now().Add(d))
	b.conn.Read(l.there) // its error says that the time is over
}
