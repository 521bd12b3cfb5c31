package shm

import (
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A launcher may pin each peer to one processor, its seat, and several peers to the same. A waiter should
// then yield only if a peer on its own seat is behind. If all of them wait for another processor, a yield
// only adds two switches between processes.

const (
	seatAt = 128 // offset of the seatWord in a header page
	noSeat = 0
	// seatSpin bounds the spin, because a process that is no peer may need the seat.
	seatSpin = 8 * time.Microsecond
)

// ownSeat returns one more than the number of the processor to which we are pinned, or noSeat.
func ownSeat() uint64 {
	var allowed unix.CPUSet
	if unix.SchedGetaffinity(0, &allowed) != nil || allowed.Count() != 1 {
		return noSeat
	}

	processor := 0
	for !allowed.IsSet(processor) {
		processor++
	}
	return uint64(processor) + 1
}

func (b *board) seatWord(rank int) *atomic.Uint64 {
	return (*atomic.Uint64)(unsafe.Pointer(&b.mem[rank][seatAt]))
}

// seatWanted reports whether a peer that may run on our processor has yet to post this value.
func (b *board) seatWanted(at int, value uint64) bool {
	ours := b.seatWord(b.rank).Load()
	if ours == noSeat {
		return true
	}

	for rank := range b.mem {
		seat := b.seatWord(rank).Load()
		if rank != b.rank && (seat == ours || seat == noSeat) && b.word(rank, at).Load() < value {
			return true
		}
	}
	return false
}

// awaitSeated begins a wait on a processor that peers may share. It returns the last value of the word.
func (b *board) awaitSeated(rank, at int, value uint64) uint64 {
	w := b.word(rank, at)
	if b.seatWanted(at, value) {
		unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
		if v := w.Load(); v >= value || b.seatWanted(at, value) {
			return v
		}
	}

	v := spin(w, value, manySpins)
	if v >= value {
		return v
	}
	for begin := time.Now(); v < value && time.Since(begin) < seatSpin; {
		v = spin(w, value, manySpins)
	}
	return v
}
