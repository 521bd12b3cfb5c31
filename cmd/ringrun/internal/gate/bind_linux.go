package gate

import (
	"syscall"
	"unsafe"
)

// bindTo sets the CPU affinity of the calling thread, for bindToCPUs. It uses a raw system call because
// importing package unix would make this package initialize late (see the package comment).
func bindTo(cpus []int) {
	var set [16]uint64 // a cpu_set_t: one bit for each of 1024 processors
	for _, c := range cpus {
		if c >= 0 && c < 64*len(set) {
			set[c/64] |= 1 << (c % 64)
		}
	}
	syscall.RawSyscall(syscall.SYS_SCHED_SETAFFINITY, 0, unsafe.Sizeof(set), uintptr(unsafe.Pointer(&set)))
}
