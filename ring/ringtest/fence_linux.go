package ringtest

import (
	"syscall"
	"testing"
	"unsafe"
)

// A Fence is memory between two inaccessible guard pages. Tests place slices at its ends, so that
// assembly or unsafe code that reads or writes out of bounds faults.
type Fence []byte

// fencePage is a multiple of the page size of every system.
const fencePage = 64 << 10

// NewFence maps a Fence of the given number of 64 KiB pages, until the test ends.
func NewFence(t testing.TB, pages int) Fence {
	t.Helper()
	all, err := syscall.Mmap(-1, 0, (pages+2)*fencePage, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := syscall.Munmap(all); err != nil {
			t.Error(err)
		}
	})
	end := len(all) - fencePage
	for _, out := range [][]byte{all[:fencePage], all[end:]} {
		if err := syscall.Mprotect(out, syscall.PROT_NONE); err != nil {
			t.Fatal(err)
		}
	}
	return all[fencePage:end:end]
}

// Within returns n elements at the start of f, or at its end if last is set. They must fit.
func Within[T any](f Fence, n int, last bool) []T {
	var element T
	bytes := n * int(unsafe.Sizeof(element))
	at := 0
	if last {
		at = len(f) - bytes
	}
	return unsafe.Slice((*T)(unsafe.Pointer(unsafe.SliceData(f[at:at+bytes]))), n)
}
