package host

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	readWrite = unix.PROT_READ | unix.PROT_WRITE
	fixedSize = unix.F_SEAL_SHRINK | unix.F_SEAL_GROW
)

// createFile returns a memory file without a name, whose size cannot change.
func createFile(bytes int) (*os.File, error) {
	descriptor, err := unix.MemfdCreate("ringrun-model", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}

	file := os.NewFile(uintptr(descriptor), "the model")
	err = file.Truncate(int64(bytes))
	if err == nil {
		_, err = unix.FcntlInt(file.Fd(), unix.F_ADD_SEALS, fixedSize|unix.F_SEAL_SEAL)
	}
	if err != nil {
		file.Close()
		return nil, err
	}
	return file, nil
}

// mapShared maps a result of createFile, which another process may have sent.
func mapShared(file *os.File, bytes int) ([]byte, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	seals, err := unix.FcntlInt(file.Fd(), unix.F_GET_SEALS, 0)
	if err != nil || seals&fixedSize != fixedSize || info.Size() != int64(bytes) {
		return nil, fmt.Errorf("the shared memory file has %d bytes and seals %#x, expected a fixed size of %d", info.Size(), seals, bytes)
	}
	return mmap(int(file.Fd()), 0, bytes, unix.MAP_SHARED)
}

func mmap(descriptor, offset, bytes, flags int) ([]byte, error) {
	at, err := unix.MmapPtr(descriptor, int64(offset), nil, uintptr(bytes), readWrite, flags)
	if err != nil {
		return nil, os.NewSyscallError("mmap", err)
	}
	return unsafe.Slice((*byte)(at), bytes), nil
}

func unmap(memory []byte) {
	_ = unix.MunmapPtr(unsafe.Pointer(&memory[0]), uintptr(len(memory))) // cannot fail for a result of mmap
}

// mapOver replaces some pages by a private mapping of a file.
func mapOver(pages []byte, file *os.File, offset int) error {
	mapping, err := mmap(int(file.Fd()), offset, len(pages), unix.MAP_PRIVATE)
	if err != nil {
		return err
	}
	return move(mapping, pages)
}

// makeAnonymous replaces some pages by ordinary memory with the same bytes.
func makeAnonymous(pages []byte) error {
	mapping, err := mmap(-1, 0, len(pages), unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return err
	}

	copied := 0
	for part := range slices.Chunk(pages, BlockBytes) {
		copied += copy(mapping[copied:], part)
	}
	return move(mapping, pages)
}

// move puts a mapping in the place of some pages, at once for all threads. An mmap at that address could fail after it
// has removed them.
func move(mapping, pages []byte) error {
	size := uintptr(len(pages))

	// unix.MremapPtr turns its result into a pointer to Go's heap, which ends a program that was built with -race.
	const flags = unix.MREMAP_MAYMOVE | unix.MREMAP_FIXED
	_, _, errno := unix.Syscall6(unix.SYS_MREMAP, uintptr(unsafe.Pointer(&mapping[0])), size, size, flags, uintptr(unsafe.Pointer(&pages[0])), 0)
	if errno != 0 {
		unmap(mapping)
		return os.NewSyscallError("mremap", errno)
	}
	return nil
}

// anonymousMemory returns the addresses of this process that are private, writable, and of no file.
func anonymousMemory() (all []span, err error) {
	maps, err := os.ReadFile("/proc/self/maps")

	for line := range strings.Lines(string(maps)) {
		var s span
		fields := strings.Fields(line) // addresses, permissions, offset, device, inode
		if len(fields) < 5 || fields[1] != "rw-p" || fields[4] != "0" {
			continue
		}
		if _, err := fmt.Sscanf(fields[0], "%x-%x", &s.from, &s.to); err != nil {
			return nil, err
		}

		if last := len(all) - 1; last >= 0 && all[last].to == s.from {
			all[last].to = s.to
		} else {
			all = append(all, s)
		}
	}
	return all, err
}

// A pageTable reads /proc/self/pagemap, which has a word for each page.
type pageTable struct {
	file   *os.File
	buffer []byte
}

const (
	pageExists = 3 << 62 // in memory, or swapped
	pageOfFile = 1 << 61
)

// hasPrivate reports whether a private mapping of a file has a page of its own. If it cannot tell, it says so too.
func (t *pageTable) hasPrivate(mapping []byte) bool {
	if t.file == nil {
		t.file, _ = os.Open("/proc/self/pagemap") // ReadAt of nil fails
		t.buffer = make([]byte, 32<<10)
	}

	for part := range slices.Chunk(mapping, len(t.buffer)/8*pageBytes) {
		words := t.buffer[:len(part)/pageBytes*8]
		if _, err := t.file.ReadAt(words, int64(addressOf(part)/uintptr(pageBytes))*8); err != nil {
			return true
		}
		for word := range slices.Chunk(words, 8) {
			if page := binary.NativeEndian.Uint64(word); page&pageExists != 0 && page&pageOfFile == 0 {
				return true
			}
		}
	}
	return false
}

func (t *pageTable) close() {
	if t.file != nil {
		t.file.Close()
		t.file = nil
	}
}

// pageFaults counts those of all threads.
func pageFaults() int64 {
	var usage unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &usage) // checkSystem has seen it work
	return int64(usage.Minflt) + int64(usage.Majflt)
}

// checkSystem tries what overlays rely on, since sandboxes imitate Linux only in part: that a private mapping follows its
// file, and that a write to it can be noticed.
var checkSystem = sync.OnceValue(func() error {
	file, err := createFile(pageBytes)
	if err != nil {
		return err
	}
	defer file.Close()
	page, err := mmap(int(file.Fd()), 0, pageBytes, unix.MAP_PRIVATE)
	if err != nil {
		return err
	}
	defer unmap(page)

	before := page[0]
	if _, err := file.WriteAt([]byte{before + 1}, 0); err != nil || page[0] == before {
		return errors.New("private mappings do not follow their files")
	}

	o := overlays{all: [][]byte{page}}
	defer o.pages.close()
	wasWritten := o.written()
	page[0]++
	if wasWritten || !o.written() {
		return errors.New("/proc/self/pagemap does not show written pages")
	}
	return nil
})

// idle gives the processor to other peers. Most waits are shorter than a sleep.
func idle(waited time.Duration) {
	const yieldTime, longestNap = 300 * time.Microsecond, 2 * time.Millisecond
	if waited < yieldTime {
		unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
		return
	}

	runtime.Gosched()
	nap := unix.NsecToTimespec(int64(min(waited/8, longestNap))) // time.Sleep takes a millisecond at least
	_ = unix.Nanosleep(&nap, nil)                                // a signal may end it early
}
