package rowset

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

const hugePageBytes = 2 << 20

// UseHugePages asks the system to move a table to huge pages, at the same address. Its rows are then reached without
// a walk through the page table. It is for a table of which all pages are in use, or else it costs memory.
func UseHugePages(table []byte) {
	head := int(-uintptr(unsafe.Pointer(unsafe.SliceData(table))) % hugePageBytes)
	if pages := (len(table) - head) / hugePageBytes; pages > 0 {
		_ = unix.Madvise(table[head:][:pages*hugePageBytes], unix.MADV_COLLAPSE) // Linux has it from 6.1 on
	}
}
