package blackbox

import (
	"bytes"
	"os"
	"strconv"
	"strings"
	"sync"
)

// Facts about a process and its host, for a Header, a Gauge or an End: boot ID, start time, memory use
// and limit. They are read from /proc and /sys; other systems give zeros.

// Boot returns the ID of this boot of the host's kernel: processes with the same one share a clock.
// Without such an ID it returns the name of the host.
func Boot() string {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		name, _ := os.Hostname()
		return name
	}
	return strings.TrimSpace(string(b))
}

// StartOf returns the start time of a process in kernel ticks, and its state (R, S, T, …).
// ok is false if there is no such process.
func StartOf(pid int) (ticks uint64, state string, ok bool) {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return 0, "", false
	}
	i := bytes.LastIndexByte(b, ')') // the command name before it may contain anything
	fields := strings.Fields(string(b[i+1:]))
	if i < 0 || len(fields) < 20 {
		return 0, "", false
	}
	ticks, err = strconv.ParseUint(fields[19], 10, 64)
	return ticks, fields[0], err == nil
}

// Resident returns the resident set size of this process in bytes, or 0.
func Resident() uint64 {
	var b [128]byte
	n, _ := statm().ReadAt(b[:], 0) // io.EOF is expected
	all, _ := parseStatm(b[:n])
	return all
}

// ResidentOf returns the resident set size of a process in bytes, and the part of it that is mapped from files
// or shared memory; or zeros.
func ResidentOf(pid int) (all, shared uint64) {
	b, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/statm") // a process that has ended has no memory
	return parseStatm(b)
}

func parseStatm(b []byte) (all, shared uint64) {
	fields := strings.Fields(string(b))
	if len(fields) < 3 {
		return 0, 0
	}
	all, _ = strconv.ParseUint(fields[1], 10, 64)
	shared, _ = strconv.ParseUint(fields[2], 10, 64)
	return all * uint64(os.Getpagesize()), shared * uint64(os.Getpagesize())
}

// statm stays open, since it is read every second.
var statm = sync.OnceValue(func() *os.File {
	f, _ := os.Open("/proc/self/statm") // on a nil file ReadAt returns an error
	return f
})

// Limit returns the memory limit of a process in bytes: the least of its cgroups' limits and the
// host's memory, or 0 if unknown.
func Limit(pid int) uint64 {
	text, _ := os.ReadFile("/proc/meminfo") // on error only the cgroups count
	return leastMemory(memTotal(string(text)), Groups(pid))
}

func leastMemory(least uint64, groups []string) uint64 {
	for _, name := range []string{"memory.max", "memory.limit_in_bytes"} {
		for _, dir := range groups {
			b, err := os.ReadFile(dir + "/" + name)
			n, err2 := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 64)
			if err == nil && err2 == nil && (least == 0 || n < least) {
				least = n
			}
		}
	}
	return least
}

func memTotal(meminfo string) uint64 {
	for line := range strings.Lines(meminfo) {
		if f := strings.Fields(line); len(f) == 3 && f[0] == "MemTotal:" {
			kb, _ := strconv.ParseUint(f[1], 10, 64)
			return kb << 10
		}
	}
	return 0
}

// Groups returns the directories of a process's memory cgroups and their ancestors, innermost first.
func Groups(pid int) []string {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cgroup")
	if err != nil {
		return nil
	}
	return groupFolders(string(b))
}

func groupFolders(text string) []string {
	var all []string
	for line := range strings.Lines(text) {
		f := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(f) != 3 {
			continue
		}
		root := ""
		switch {
		case f[0] == "0" && f[1] == "":
			root = "/sys/fs/cgroup"
		case f[1] == "memory":
			root = "/sys/fs/cgroup/memory"
		default:
			continue
		}
		for path := strings.TrimSuffix(f[2], "/"); ; path = path[:strings.LastIndexByte(path, '/')] {
			all = append(all, root+path)
			if !strings.Contains(path, "/") {
				break
			}
		}
	}
	return all
}
