package doctor

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/reach"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/ring/shm"
	"golang.org/x/sys/cpu"
	"golang.org/x/sys/unix"
)

// Facts describe one host: its addresses, processor, resource limits and folders. A Servant collects
// them with Gather, and JudgeHost turns them into findings.
type Facts struct {
	Hostname string              `json:"hostname"`
	Addrs    []string            `json:"addrs"`               // of its interfaces, except loopback
	Ifaces   map[string]string   `json:"ifaces,omitempty"`    // interface name by address
	Names    map[string][]string `json:"names"`               // addresses by host name, as resolved here
	Loopback string              `json:"loopback,omitempty"`  // why 127.0.0.1 is unreachable
	PortBusy string              `json:"port_busy,omitempty"` // why the first peer's port cannot be opened
	Ports    string              `json:"ports,omitempty"`     // the ephemeral port range

	Same     string   `json:"same"`                // hosts with equal values share memory
	NoShared string   `json:"no_shared,omitempty"` // why there is no shared memory
	Platform string   `json:"platform"`
	Go       string   `json:"go"`
	Version  string   `json:"version"`
	Kernel   string   `json:"kernel"`
	Cores    int      `json:"cores"`           // that this process may use
	Quota    float64  `json:"quota,omitempty"` // cgroup CPU limit, in cores
	Load     float64  `json:"load"`
	Features []string `json:"features"` // of the processor
	Lacks    []string `json:"lacks,omitempty"`
	Memory   int64    `json:"memory"` // available bytes; 0 if unknown
	Files    uint64   `json:"files"`  // limit of open files
	SSH      bool     `json:"ssh"`    // an ssh client is installed
	Compiler string   `json:"compiler,omitempty"`
	Folders  []Folder `json:"folders"`
	Homeless string   `json:"homeless,omitempty"` // why there is no cache folder

	// KillsAtLogout is set if systemd-logind kills this user's processes when their login ends.
	KillsAtLogout bool `json:"kills_at_logout,omitempty"`
}

// A Query lists the names and folders that Gather checks in addition.
type Query struct {
	Names []string `json:"names,omitempty"` // to look up
	Dirs  []string `json:"dirs,omitempty"`  // where checkpoints and output go
	Cache string   `json:"cache,omitempty"` // for copied programs; default: the user's cache folder
}

// A Folder is a place where ringrun writes.
type Folder struct {
	Path   string `json:"path"`
	Use    string `json:"use"`
	Free   int64  `json:"free"`             // bytes
	NoExec bool   `json:"no_exec"`          // programs cannot be started there
	Error  string `json:"error,omitempty"`  // why it cannot be written
	Sized  bool   `json:"sized"`            // Free is known
	Inodes bool   `json:"inodes,omitempty"` // no inode is free
}

const lookupTime = 3 * time.Second

// Gather collects the facts of this host.
func Gather(ctx context.Context, q Query) Facts {
	f := Facts{
		Platform: runtime.GOOS + "/" + runtime.GOARCH, Go: runtime.Version(), Version: membership.Version(),
		Cores: runtime.NumCPU(), Same: shm.Identity(),
	}
	f.Hostname, _ = os.Hostname() // JudgeHost reports an empty name
	own, _ := reach.Own()         // and missing addresses
	f.Ifaces = map[string]string{}
	for _, a := range own {
		f.Addrs = append(f.Addrs, a.Addr().String())
		f.Ifaces[a.Addr().String()] = a.Iface
	}
	f.Names = lookUpAll(ctx, append([]string{f.Hostname}, q.Names...))
	if err := tryLoopback(ctx); err != nil {
		f.Loopback = err.Error()
	}
	f.NoShared = tryShared(f.Same)
	f.Features, f.Lacks = processor()
	f.Files = FileLimit()
	f.KillsAtLogout = KillsAtLogout(ctx)
	f.system()
	f.folders(q)
	_, err := exec.LookPath("ssh")
	f.SSH = err == nil
	f.Compiler, _ = exec.LookPath("go") // none: only a launcher needs one
	return f
}

// lookUpAll resolves names concurrently, so that a dead DNS server costs only one timeout.
func lookUpAll(ctx context.Context, names []string) map[string][]string {
	ctx, cancel := context.WithTimeout(ctx, lookupTime)
	defer cancel()
	slices.Sort(names)
	names = slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" })
	found := make([][]string, len(names))
	var looking sync.WaitGroup
	for i, name := range names {
		looking.Go(func() { found[i], _ = net.DefaultResolver.LookupHost(ctx, name) }) // unknown: none
	}
	looking.Wait()
	all := map[string][]string{}
	for i, name := range names {
		all[name] = found[i]
	}
	return all
}

// tryLoopback checks that a TCP connection to 127.0.0.1 works.
func tryLoopback(ctx context.Context) error {
	e, err := listenEcho("127.0.0.1", 0, newToken(), "loopback")
	if err != nil {
		return err
	}
	defer e.Close()
	w := tryWay(ctx, "127.0.0.1", Target{Host: "loopback", Token: e.token, Port: e.Addr().Port})
	if w.TCP != Reached {
		return errors.New(w.Said)
	}
	return nil
}

// tryShared returns why shared memory is unavailable, or "" if it works.
func tryShared(identity string) string {
	a, err := shm.NewArena()
	if err != nil {
		return err.Error()
	}
	a.Close()
	if identity == "" {
		return "cannot identify this host: /proc/sys/kernel/random/boot_id or /proc/self/ns cannot be read"
	}
	return ""
}

// FileLimit returns how many files and sockets a process of this user may open, or 0 if unknown.
func FileLimit() uint64 {
	var l unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &l) != nil {
		return 0
	}
	return uint64(l.Max) // Go raises the soft limit to the hard one
}

func (f *Facts) folders(q Query) {
	cache := q.Cache
	if user, err := xdg.Cache(); err == nil && cache == "" {
		cache = filepath.Join(user, "ringrun")
	} else if cache == "" {
		f.Homeless = err.Error()
	}
	if cache != "" {
		f.Folders = append(f.Folders, checkFolder(cache, UseCache))
	}
	for _, d := range q.Dirs {
		f.Folders = append(f.Folders, checkFolder(d, UseData))
	}
}

// Values of Folder.Use.
const (
	UseCache = "ringrun and programs, copied or built"
	UseData  = "checkpoints and output"
)

// checkFolder creates a folder if necessary, tries to write to it, and reads its free space.
func checkFolder(name, use string) Folder {
	dir, err := input.Path(name)
	if err != nil {
		return Folder{Path: name, Use: use, Error: err.Error()}
	}
	f := Folder{Path: dir, Use: use}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		f.Error = err.Error()
		dir = existing(dir)
	} else if err := tryWrite(dir); err != nil {
		f.Error = err.Error()
	}
	f.Free, f.NoExec, f.Inodes, f.Sized = fileSystem(dir)
	return f
}

func existing(dir string) string {
	for dir != "/" && dir != "." {
		if _, err := os.Stat(dir); err == nil {
			return dir
		}
		dir = filepath.Dir(dir)
	}
	return dir
}

// tryWrite writes a file that is too large to be stored in its inode.
func tryWrite(dir string) error {
	file, err := os.CreateTemp(dir, ".doctor")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	_, err = file.Write(make([]byte, 64<<10))
	if e := file.Close(); err == nil {
		err = e
	}
	return err
}

// Resources that an idle worker needs.
const (
	workerMemory = 18 << 20
	workerTasks  = 12 // threads
	workerPorts  = 2
	workerFiles  = 6 // in its agent: pipes, its log, the process handle
)

// A Capacity holds the resources that a host has left for workers. Each host's agent sends the result
// of Measure, and the launcher calls Lacks before it starts any worker.
type Capacity struct {
	Processors int    `json:"processors"`         // that workers may use
	Memory     int64  `json:"memory,omitempty"`   // available bytes; 0 if unknown
	Files      uint64 `json:"files,omitempty"`    // limit of open files; 0 if unknown
	Tasks      int64  `json:"tasks,omitempty"`    // processes and threads left; 0 if unknown
	TasksBy    string `json:"tasks_by,omitempty"` // the limit that determines Tasks
	Ports      int64  `json:"ports,omitempty"`    // ephemeral ports; 0 if unknown
}

// Lacks returns "" if the host has room for that many workers in a run of that many peers. Otherwise it
// returns a message that names the resource that would run out first, and how many workers fit.
func (c Capacity) Lacks(workers, peers int) string {
	room, why := int64(math.MaxInt64), ""
	add := func(known bool, wanted int, most int64, format string, args ...any) {
		if most = max(most, 0); known && most < min(int64(wanted), room) {
			room, why = most, fmt.Sprintf(format, args...)
		}
	}
	add(c.Memory > 0, workers, c.Memory/workerMemory, "memory: %s are free, and each worker needs %s before it has a model; end other programs, "+
		"or raise memory.max of the container",
		size(c.Memory), size(workerMemory))
	add(c.Tasks > 0, workers, c.Tasks/workerTasks, "processes and threads: %d more are allowed, and each worker uses about %d; raise %s", c.Tasks, workerTasks, c.TasksBy)
	files := int64(c.Files) - leastFiles
	add(c.Files > 0, max(workers, peers), min(files/workerFiles, files/filesPer), // a worker has links to the other peers
		"open files: a process may open only %d; raise the hard limit (ulimit -Hn, limits.conf, LimitNOFILE=)", c.Files)
	add(c.Ports > 0, workers, c.Ports/workerPorts, "ports: the system has only %d ephemeral ports; widen net.ipv4.ip_local_port_range", c.Ports)
	if why == "" {
		return ""
	}
	return fmt.Sprintf("there is room for %d, and the limiting resource is %s", room, why)
}

// processor returns the CPU features that the compute kernels can use, and the missing ones that force
// slower code.
func processor() (has, lacks []string) {
	note := func(name string, there, needed bool) {
		switch {
		case there:
			has = append(has, name)
		case needed:
			lacks = append(lacks, name)
		}
	}
	switch runtime.GOARCH {
	case "amd64":
		note("AVX2", cpu.X86.HasAVX2, true)
		note("FMA", cpu.X86.HasFMA, true)
		note("F16C", cpu.X86.HasF16C, true)
		note("AVX-512", cpu.X86.HasAVX512F && cpu.X86.HasAVX512BW && cpu.X86.HasAVX512VL, false)
	case "arm64":
		note("NEON", true, true) // every arm64 processor has it
		note("FP16", cpu.ARM64.HasFPHP && cpu.ARM64.HasASIMDHP, false)
	default:
		lacks = append(lacks, "the amd64 or arm64 instructions that ringrun's assembly kernels need")
	}
	return has, lacks
}
