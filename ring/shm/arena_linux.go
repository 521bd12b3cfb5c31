package shm

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// An Arena is a first-fit allocator of memory that all peers of the host can read, so that
// vectors in it are reduced without being copied first. It reserves only address space; pages
// are allocated when they are touched, and kept until the arena is unmapped.
//
// It may serve several transports, one after the other. It is unmapped when it is
// closed, no ring uses it and every allocation has been freed.
type Arena struct {
	mem []byte

	mu     sync.Mutex
	fd     int         // -1 when closed
	users  int         // open boards that use it
	used   map[int]int // sizes by offset
	free   []span      // sorted by offset, never adjacent
	top    int         // everything from this offset on is free
	zeroed int         // memory from this offset on has never been used, and is still zero
}

type span struct{ at, size int }

const (
	lineBytes = 128                         // processors fetch lines in pairs
	maxArena  = min(1<<40, math.MaxInt/4+1) // so that sums of sizes fit an int
	minArena  = 64 << 20
)

// ErrArena reports that an arena is full or closed.
var ErrArena = errors.New("shm: no room in the arena")

// NewArena reserves address space of the size of this host's memory.
func NewArena() (*Arena, error) {
	var lastErr error
	for size := arenaSize(); size >= minArena; size /= 2 {
		mem, fd, err := newMemory(size, unix.MAP_NORESERVE)
		if err == nil {
			return &Arena{mem: mem, fd: fd, used: map[int]int{}}, nil
		}
		lastErr = err
	}
	return nil, lastErr
}

// AdoptArena lets the peers of the host read mem, the caller's mapping of a whole memfd that allows sealing.
// It seals the file, so only those who have mapped it already can write to it, and takes over fd. All of the
// arena counts as allocated: the caller divides mem itself.
func AdoptArena(fd int, mem []byte) (*Arena, error) {
	if len(mem) == 0 || len(mem) > maxArena || len(mem)%pageBytes != 0 {
		return nil, fmt.Errorf("shm: the arena has %d bytes, expected whole pages, at most %d bytes", len(mem), maxArena)
	}
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, seals); err != nil {
		return nil, fmt.Errorf("shm: seal an arena: %w", err)
	}
	return &Arena{mem: mem, fd: fd, used: map[int]int{0: len(mem)}, top: len(mem), zeroed: len(mem)}, nil
}

// arenaSize returns the size of the host's memory, capped by this process's limits on file size
// and on address space, which must also hold the arenas of the other peers.
func arenaSize() int {
	size := uint64(minArena)
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) == nil {
		size = max(size, uint64(info.Totalram)*uint64(info.Unit))
	}
	size = min(size, maxArena)
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_FSIZE, &limit) == nil {
		size = min(size, limit.Cur)
	}
	if unix.Getrlimit(unix.RLIMIT_AS, &limit) == nil {
		size = min(size, limit.Cur/64)
	}
	return max(minArena, int(size)&^(pageBytes-1))
}

// Alloc returns zeroed memory, aligned to 128 bytes, or to a page or huge page if it is at
// least that large. The error wraps ErrArena if there is no room.
func (a *Arena) Alloc(bytes int) ([]byte, error) { return a.alloc(bytes, true) }

// Reserve is Alloc for memory that may never be used. Its pages are allocated when they are touched.
func (a *Arena) Reserve(bytes int) ([]byte, error) { return a.alloc(bytes, false) }

// Populate makes a result of Reserve as fast as one of Alloc. It changes no byte.
func (a *Arena) Populate(b []byte) {
	if at, ok := a.offsetOf(b); ok && len(b) >= hugeBytes {
		hugePages(a.mem[at:][:roundUp(len(b), hugeBytes)])
	}
}

func (a *Arena) alloc(bytes int, populate bool) ([]byte, error) {
	if bytes < 0 || bytes > maxArena {
		return nil, fmt.Errorf("%w: %d bytes", ErrArena, bytes)
	}
	if bytes == 0 {
		return []byte{}, nil
	}
	align := lineBytes
	switch {
	case bytes >= hugeBytes:
		align = hugeBytes
	case bytes >= pageBytes:
		align = pageBytes
	}
	size := roundUp(bytes, align)
	a.mu.Lock()
	defer a.mu.Unlock()
	at, ok := a.find(size, align)
	if !ok || a.fd < 0 {
		return nil, fmt.Errorf("%w: %d bytes", ErrArena, bytes)
	}
	a.used[at] = size
	clear(a.mem[at:max(at, min(at+size, a.zeroed))])
	if fresh := max(at, roundUp(a.zeroed, hugeBytes)); populate && align == hugeBytes && fresh < at+size {
		hugePages(a.mem[fresh : at+size])
	}
	a.zeroed = max(a.zeroed, at+size)
	return a.mem[at : at+bytes : at+bytes], nil
}

// find removes the first range that fits from the free space, and returns its offset.
func (a *Arena) find(size, align int) (at int, ok bool) {
	for i, s := range a.free {
		at := roundUp(s.at, align)
		if at+size > s.at+s.size {
			continue
		}
		rest := []span{{s.at, at - s.at}, {at + size, s.at + s.size - at - size}}
		rest = slices.DeleteFunc(rest, func(s span) bool { return s.size == 0 })
		a.free = slices.Replace(a.free, i, i+1, rest...)
		return at, true
	}
	at = roundUp(a.top, align)
	if size > len(a.mem)-at {
		return 0, false
	}
	if at > a.top {
		a.free = append(a.free, span{a.top, at - a.top})
	}
	a.top = at + size
	return at, true
}

// Free releases memory that Alloc has returned, and ignores other memory.
func (a *Arena) Free(b []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	at, ok := a.offsetOf(b)
	size := a.used[at]
	if !ok || size == 0 || cap(b) == 0 {
		return
	}
	delete(a.used, at)
	i, _ := slices.BinarySearchFunc(a.free, at, func(s span, at int) int { return s.at - at })
	a.free = slices.Insert(a.free, i, span{at, size})
	a.join(i)
	a.join(i - 1)
	if n := len(a.free); n > 0 && a.free[n-1].at+a.free[n-1].size == a.top {
		a.top = a.free[n-1].at
		a.free = a.free[:n-1]
	}
	a.unmapIfUnused()
}

// join merges free span i with the next one if they are adjacent.
func (a *Arena) join(i int) {
	if i < 0 || i+1 >= len(a.free) || a.free[i].at+a.free[i].size != a.free[i+1].at {
		return
	}
	a.free[i].size += a.free[i+1].size
	a.free = slices.Delete(a.free, i+1, i+2)
}

// offsetOf returns the offset of b, and whether b is in the arena.
func (a *Arena) offsetOf(b []byte) (at int, ok bool) {
	p, begin := uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(unsafe.Pointer(unsafe.SliceData(a.mem)))
	return int(p - begin), p >= begin && p < begin+uintptr(len(a.mem))
}

// Close closes the arena. It is unmapped once it is no longer in use.
func (a *Arena) Close() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.fd >= 0 {
		unix.Close(a.fd)
		a.fd = -1
	}
	a.unmapIfUnused()
	return nil
}

// share returns a descriptor of the arena, for others to map, which the caller
// closes. It must be followed by release.
func (a *Arena) share() (fd int, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.fd < 0 {
		return -1, fmt.Errorf("%w: closed", ErrArena)
	}
	fd, err = unix.FcntlInt(uintptr(a.fd), unix.F_DUPFD_CLOEXEC, 0)
	if err == nil {
		a.users++
	}
	return fd, err
}

func (a *Arena) release() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.users--
	a.unmapIfUnused()
}

// unmapIfUnused unmaps a closed arena that has no users or allocations. a.mu must be held.
func (a *Arena) unmapIfUnused() {
	if a.fd < 0 && a.users == 0 && len(a.used) == 0 && a.mem != nil {
		unmap(a.mem)
		a.mem, a.free, a.top = nil, nil, 0
	}
}

func roundUp(n, to int) int { return (n + to - 1) &^ (to - 1) }
