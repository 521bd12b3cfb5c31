package proc

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The Linux parts of running workers: the parent-death signal, waiting without reaping, and the CPU topology.

// WorkerAttr puts a worker into a process group of its own, out of reach of the
// terminal's Ctrl-C, and has the kernel kill it when the agent ends.
func WorkerAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// Reap waits for the child. It calls ended, with the signal that killed the child or 0, while the child is
// still a zombie: its ID, which is also that of its process group, cannot be reused until ended returns.
func Reap(cmd *exec.Cmd, ended func(by syscall.Signal)) error {
	var info childInfo
	for unix.Waitid(unix.P_PID, cmd.Process.Pid, (*unix.Siginfo)(unsafe.Pointer(&info)), unix.WEXITED|unix.WNOWAIT, nil) == unix.EINTR {
	}
	by := syscall.Signal(0)
	if info.code == cldKilled || info.code == cldDumped {
		by = syscall.Signal(info.status)
	}
	ended(by)
	return cmd.Wait()
}

// A childInfo is the siginfo_t of waitid(2), whose fields for children package unix
// does not name.
type childInfo struct {
	signo, errno, code int32
	_                  [(unsafe.Sizeof(uintptr(0)) - 4) / 4]int32 // padding on 64-bit systems
	pid, uid, status   int32
	_                  [112]byte
}

const (
	cldKilled = 2
	cldDumped = 3
)

// Peak returns the peak resident memory of a process, in bytes.
func Peak(ru *syscall.Rusage) uint64 { return uint64(ru.Maxrss) << 10 }

// processors returns the processors that this process may run on, sorted so that the threads of a core and
// the cores of a package are adjacent.
func processors() []int {
	var set unix.CPUSet
	if unix.SchedGetaffinity(0, &set) != nil {
		return nil
	}
	type processor struct{ number, core, pkg int }
	var all []processor
	for i := range 1024 { // the size of a CPUSet
		if set.IsSet(i) {
			all = append(all, processor{i, topology(i, "core_id"), topology(i, "physical_package_id")})
		}
	}
	slices.SortStableFunc(all, func(a, b processor) int { return cmp.Or(cmp.Compare(a.pkg, b.pkg), cmp.Compare(a.core, b.core)) })
	numbers := make([]int, len(all))
	for i, p := range all {
		numbers[i] = p.number
	}
	return numbers
}

// topology reads a processor's attribute from sysfs; 0 if it is missing.
func topology(cpu int, what string) int {
	b, _ := os.ReadFile(fmt.Sprintf("/sys/devices/system/cpu/cpu%d/topology/%s", cpu, what))
	n, _ := strconv.Atoi(strings.TrimSpace(string(b)))
	return n
}
