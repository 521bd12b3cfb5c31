package doctor

import (
	"math"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// The Linux-specific queries, mostly of /proc and /sys/fs/cgroup: host facts for Gather, resource limits
// for Measure, and socket options for findMTU.

// system fills in the kernel version, port range, load, available memory and CPU quota.
func (f *Facts) system() {
	var u unix.Utsname
	if unix.Uname(&u) == nil {
		f.Kernel = unix.ByteSliceToString(u.Release[:])
	}
	f.Ports = strings.Join(strings.Fields(read("/proc/sys/net/ipv4/ip_local_port_range")), "-")
	if words := strings.Fields(read("/proc/loadavg")); len(words) > 0 {
		f.Load, _ = strconv.ParseFloat(words[0], 64)
	}
	for line := range strings.Lines(read("/proc/meminfo")) {
		if words := strings.Fields(line); len(words) > 1 && words[0] == "MemAvailable:" {
			f.Memory = number(words[1]) << 10
		}
	}
	f.readCgroupLimits(read("/proc/self/cgroup"), "/sys/fs/cgroup")
}

func read(name string) string {
	b, _ := os.ReadFile(name) // "" if there is none
	return string(b)
}

// readCgroupLimits lowers Quota and Memory to the limits of this process's cgroup and its ancestors.
// Of cgroup v1 it reads only the root, which is what most containers expose.
func (f *Facts) readCgroupLimits(groups, root string) {
	group := "/"
	for line := range strings.Lines(groups) {
		if rest, ok := strings.CutPrefix(strings.TrimSpace(line), "0::"); ok {
			group = rest
		}
	}
	for _, dir := range groupDirs(root, group) {
		if quota, period, ok := strings.Cut(strings.TrimSpace(read(filepath.Join(dir, "cpu.max"))), " "); ok {
			f.limitCPU(quota, period)
		}
		f.limitMemory(read(filepath.Join(dir, "memory.max")), read(filepath.Join(dir, "memory.current")), read(filepath.Join(dir, "memory.stat")))
	}
	f.limitCPU(read(filepath.Join(root, "cpu/cpu.cfs_quota_us")), read(filepath.Join(root, "cpu/cpu.cfs_period_us")))
	f.limitMemory(read(filepath.Join(root, "memory/memory.limit_in_bytes")), read(filepath.Join(root, "memory/memory.usage_in_bytes")),
		read(filepath.Join(root, "memory/memory.stat")))
}

// groupDirs returns the directories of a cgroup and its ancestors.
func groupDirs(root, group string) (dirs []string) {
	for ; group != "/" && group != "."; group = filepath.Dir(group) {
		dirs = append(dirs, filepath.Join(root, group))
	}
	return append(dirs, root)
}

func (f *Facts) limitCPU(quota, period string) {
	q, err := strconv.ParseFloat(strings.TrimSpace(quota), 64)
	p, err2 := strconv.ParseFloat(strings.TrimSpace(period), 64)
	if err != nil || err2 != nil || q <= 0 || p <= 0 {
		return // "max", -1, or no such file
	}
	if cores := q / p; f.Quota == 0 || cores < f.Quota {
		f.Quota = cores
	}
}

// limitMemory lowers Memory to what a cgroup has left. The page cache is reclaimable, so it counts as free.
func (f *Facts) limitMemory(limit, used, stat string) {
	l, err := strconv.ParseInt(strings.TrimSpace(limit), 10, 64)
	u, err2 := strconv.ParseInt(strings.TrimSpace(used), 10, 64)
	if err != nil || err2 != nil || l > math.MaxInt64/4 {
		return
	}
	prefix := ""
	if strings.Contains(stat, "total_") { // cgroup v1: includes child groups
		prefix = "total_"
	}
	for line := range strings.Lines(stat) {
		if words := strings.Fields(line); len(words) == 2 && (words[0] == prefix+"active_file" || words[0] == prefix+"inactive_file") {
			u -= number(words[1])
		}
	}
	f.Memory = min(f.Memory, max(l-max(u, 0), 1)) // 0 would mean unknown
}

// fileSystem returns the free bytes of dir's file system, and whether it is noexec or out of inodes.
func fileSystem(dir string) (free int64, noExec, noInodes, ok bool) {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return 0, false, false, false
	}
	return int64(st.Bavail) * int64(st.Bsize), st.Flags&unix.ST_NOEXEC != 0, st.Files > 0 && st.Ffree == 0, true
}

// Measure reads the resource limits of this host, of this process's cgroups, and of its user.
func Measure() Capacity {
	var f Facts
	f.system()
	c := Capacity{Processors: runtime.GOMAXPROCS(0), Memory: f.Memory, Files: FileLimit()}
	if low, high, ok := strings.Cut(f.Ports, "-"); ok {
		c.Ports = number(high) - number(low) + 1
	}
	allTasks := int64(0)
	if words := strings.Fields(read("/proc/loadavg")); len(words) > 3 {
		_, all, _ := strings.Cut(words[3], "/")
		allTasks = number(all)
	}
	for _, name := range []string{"pid_max", "threads-max"} {
		if limit := number(read("/proc/sys/kernel/" + name)); limit > 0 {
			c.limitTasks(limit-allTasks, "kernel."+name)
		}
	}
	var l unix.Rlimit
	if os.Getuid() != 0 && unix.Getrlimit(unix.RLIMIT_NPROC, &l) == nil && l.Cur < 1<<31 {
		c.limitTasks(int64(l.Cur)-tasksOf(os.Getuid()), "the limit of this user (ulimit -u, nproc in limits.conf)")
	}
	for line := range strings.Lines(read("/proc/self/cgroup")) {
		if f := strings.SplitN(strings.TrimSpace(line), ":", 3); len(f) == 3 && (f[1] == "" || f[1] == "pids") {
			c.readCgroupTasks(filepath.Join("/sys/fs/cgroup", f[1]), f[2])
		}
	}
	return c
}

// readCgroupTasks lowers Tasks to what a cgroup and its ancestors have left.
func (c *Capacity) readCgroupTasks(root, group string) {
	for _, dir := range groupDirs(root, group) {
		if limit := number(read(filepath.Join(dir, "pids.max"))); limit > 0 { // not "max"
			c.limitTasks(limit-number(read(filepath.Join(dir, "pids.current"))), "pids.max of the container or service (TasksMax=)")
		}
	}
}

func (c *Capacity) limitTasks(n int64, by string) {
	if c.Tasks == 0 || n < c.Tasks {
		c.Tasks, c.TasksBy = max(n, 1), by // 0 would mean unknown
	}
}

// tasksOf counts the threads of a user.
func tasksOf(uid int) (n int64) {
	all, _ := filepath.Glob("/proc/[0-9]*/status")
	for _, name := range all {
		own, threads := false, int64(0)
		for line := range strings.Lines(read(name)) {
			switch f := strings.Fields(line); {
			case len(f) > 1 && f[0] == "Uid:":
				own = f[1] == strconv.Itoa(uid)
			case len(f) > 1 && f[0] == "Threads:":
				threads = number(f[1])
			}
		}
		if own {
			n += threads
		}
	}
	return n
}

// number parses an integer, and returns 0 on error.
func number(s string) int64 {
	n, _ := strconv.ParseInt(strings.TrimSpace(s), 10, 64)
	return n
}

// neverFragment sets the don't-fragment option, and reports whether that worked.
func neverFragment(c *net.UDPConn, v6 bool) bool {
	return control(c, func(fd int) error {
		if v6 {
			return unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_DO)
		}
		return unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DO)
	}) == nil
}

// pathMTU returns the kernel's path MTU estimate for a connected socket, or 0 if it has none.
func pathMTU(c *net.UDPConn, v6 bool) (mtu int) {
	_ = control(c, func(fd int) (err error) {
		if v6 {
			mtu, err = unix.GetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU)
		} else {
			mtu, err = unix.GetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU)
		}
		return err
	})
	return mtu
}

func control(c *net.UDPConn, f func(fd int) error) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	if e := raw.Control(func(fd uintptr) { err = f(int(fd)) }); e != nil {
		return e
	}
	return err
}
