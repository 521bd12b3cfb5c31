package scratch

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file makes the three system calls itself. The library go-landlock would add C code to ringrun in order to restrict all
// threads, whereas only the one that calls exec matters here.

// firstChanges are the rights of Landlock's first version that change files. Version 2 adds moves between directories, which
// are all denied before it, and version 3 truncation. No version covers modes, owners or times.
const firstChanges = unix.LANDLOCK_ACCESS_FS_WRITE_FILE | unix.LANDLOCK_ACCESS_FS_REMOVE_DIR | unix.LANDLOCK_ACCESS_FS_REMOVE_FILE |
	unix.LANDLOCK_ACCESS_FS_MAKE_CHAR | unix.LANDLOCK_ACCESS_FS_MAKE_DIR | unix.LANDLOCK_ACCESS_FS_MAKE_REG | unix.LANDLOCK_ACCESS_FS_MAKE_SOCK |
	unix.LANDLOCK_ACCESS_FS_MAKE_FIFO | unix.LANDLOCK_ACCESS_FS_MAKE_BLOCK | unix.LANDLOCK_ACCESS_FS_MAKE_SYM

// landlockVersion returns 0 if the kernel lacks Landlock, or a container forbids it.
func landlockVersion() int {
	version, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if errno != 0 {
		return 0
	}
	return int(version)
}

// enterLandlock denies this thread all changes outside the open directories, with the rights of one version.
func (l layout) enterLandlock(version int) error {
	if version < 1 {
		return errors.New("this kernel lacks it, or it is switched off")
	}
	changes := uint64(firstChanges)
	if version >= 2 {
		changes |= unix.LANDLOCK_ACCESS_FS_REFER
	}
	if version >= 3 {
		changes |= unix.LANDLOCK_ACCESS_FS_TRUNCATE
	}

	allowed := map[string]uint64{}
	for _, path := range append(devices(), "/proc") {
		allowed[path] = changes & (unix.LANDLOCK_ACCESS_FS_WRITE_FILE | unix.LANDLOCK_ACCESS_FS_TRUNCATE)
	}
	for _, dir := range l.Open {
		allowed[dir] = changes
	}
	if dir, err := realPath(sharedMemoryDir); err == nil && hasOnlySharedMemory(dir) {
		allowed[dir] = changes
	}

	if err := restrict(changes, allowed); err != nil || version >= 3 {
		return err
	}
	return denyTruncation()
}

// restrict denies this thread some rights, except at and below the allowed paths.
func restrict(denied uint64, allowed map[string]uint64) error {
	attributes := unix.LandlockRulesetAttr{Handled_access_fs: denied}
	rules, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attributes)), unsafe.Sizeof(attributes), 0)
	if errno != 0 {
		return fmt.Errorf("create its rules: %w", errno)
	}
	defer unix.Close(int(rules))

	for path, rights := range allowed {
		descriptor, err := openPath(path)
		if err != nil {
			continue // the program cannot reach it either
		}
		rule := unix.LandlockPathBeneathAttr{Allowed_access: rights, Parent_fd: int32(descriptor)}
		_, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, rules, unix.LANDLOCK_RULE_PATH_BENEATH, uintptr(unsafe.Pointer(&rule)), 0, 0, 0)
		unix.Close(descriptor)
		if errno != 0 && errno != unix.EBADFD { // the kernel's internal file systems need no rule
			return fmt.Errorf("allow %s: %w", path, errno)
		}
	}

	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("forgo new privileges: %w", err)
	}
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, rules, 0, 0); errno != 0 {
		return fmt.Errorf("enforce its rules: %w", errno)
	}
	return nil
}

// devices returns the entries of /dev that are devices, or directories of devices.
func devices() (paths []string) {
	entries, _ := os.ReadDir("/dev") // a program that needs a device reports the error
	for _, entry := range entries {
		path := filepath.Join("/dev", entry.Name())
		if entry.Type()&fs.ModeDevice != 0 || (entry.IsDir() && path != sharedMemoryDir) {
			paths = append(paths, path)
		}
	}
	return paths
}

// sharedMemoryName matches the objects of semaphores, OpenMP, torch, NCCL and Python, which killed processes leave behind.
var sharedMemoryName = regexp.MustCompile(`^(sem\.|__KMP_|torch_\d+_\d+|nccl-|cuda\.shm\.|psm_[0-9a-f]{8}$)`)

// hasOnlySharedMemory reports whether dir has no file that a program could destroy. Landlock cannot allow new files in a
// directory and protect the old ones, and some users keep data or models in /dev/shm.
func hasOnlySharedMemory(dir string) bool {
	entries, err := os.ReadDir(dir)
	return err == nil && !slices.ContainsFunc(entries, func(entry fs.DirEntry) bool {
		path := filepath.Join(dir, entry.Name())
		var stat unix.Stat_t
		if unix.Lstat(path, &stat) != nil || (!entry.IsDir() && sharedMemoryName.MatchString(entry.Name())) {
			return false
		}
		return int(stat.Uid) == os.Geteuid() || unix.Access(path, unix.W_OK) == nil || (entry.IsDir() && unix.Access(path, unix.X_OK) == nil)
	})
}

// systemCalls has the numbers that denyTruncation needs. arm64 lacks open, which gets a number that is not in use.
var systemCalls = map[string]struct{ architecture, truncate, open, openat uint32 }{
	"amd64": {unix.AUDIT_ARCH_X86_64, 76, 2, 257},
	"arm64": {unix.AUDIT_ARCH_AARCH64, 45, 1 << 20, 56},
}

// denyTruncation forbids the calls that shorten a file without opening it for writing, which Landlock misses before
// Linux 6.2. Programs rarely need them, so seccomp can deny them for all paths.
func denyTruncation() error {
	calls, isKnown := systemCalls[runtime.GOARCH]
	if !isKnown {
		return fmt.Errorf("on %s it needs Linux 6.2", runtime.GOARCH)
	}

	// These are offsets in struct seccomp_data.
	const number, architecture, secondArgument, thirdArgument = 0, 4, 24, 32
	load := func(offset uint32) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: offset}
	}
	jump := func(value uint32, ifEqual, otherwise uint8) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: value, Jt: ifEqual, Jf: otherwise}
	}
	allow := unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW}
	deny := unix.SockFilter{Code: allow.Code, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EACCES)}
	lack := unix.SockFilter{Code: allow.Code, K: unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)}
	checkFlags := func(call, flags uint32) []unix.SockFilter {
		return []unix.SockFilter{
			jump(call, 0, 6),
			load(flags),
			{Code: unix.BPF_ALU | unix.BPF_AND | unix.BPF_K, K: unix.O_TRUNC | unix.O_ACCMODE},
			jump(unix.O_TRUNC|unix.O_RDONLY, 2, 0),
			jump(unix.O_TRUNC|unix.O_ACCMODE, 1, 0),
			allow,
			deny,
		}
	}

	// The filter cannot read the flags of openat2 and io_uring. Programs do without them, as on an older kernel.
	filter := slices.Concat(
		[]unix.SockFilter{load(architecture), jump(calls.architecture, 1, 0), lack, load(number)},
		[]unix.SockFilter{jump(unix.SYS_OPENAT2, 1, 0), jump(unix.SYS_IO_URING_SETUP, 0, 1), lack},
		[]unix.SockFilter{jump(calls.truncate, 0, 1), deny},
		checkFlags(calls.open, secondArgument),
		checkFlags(calls.openat, thirdArgument),
		[]unix.SockFilter{allow})

	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		return fmt.Errorf("before Linux 6.2 it needs seccomp: %w", errno)
	}
	return nil
}
