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
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/reach"
	"github.com/ringrun/ringrun/cmd/ringrun/xdg"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring/shm"
	"golang.org/x/sys/cpu"
	"golang.org/x/sys/unix"
)

// Facts are what a host knows about itself. A Servant collects them with Gather, and JudgeHost says what
// they mean.
type Facts struct {
	Hostname string              `json:"hostname"`
	Addrs    []string            `json:"addrs"`            // of its interfaces, but for loopback
	Ifaces   map[string]string   `json:"ifaces,omitempty"` // of each of them
	Names    map[string][]string `json:"names"`            // what they stand for here; nothing if they are unknown
	Loopback string              `json:"loopback,omitempty"`
	PortBusy string              `json:"port_busy,omitempty"` // why the founder could not listen on its port
	Ports    string              `json:"ports,omitempty"`     // the range of those that the system hands out

	Same     string   `json:"same"`                // hosts with the same share memory
	NoShared string   `json:"no_shared,omitempty"` // why there is no shared memory
	Platform string   `json:"platform"`
	Go       string   `json:"go"`
	Version  string   `json:"version"`
	Kernel   string   `json:"kernel"`
	Cores    int      `json:"cores"` // that this process may use
	Quota    float64  `json:"quota,omitempty"`
	Load     float64  `json:"load"`
	Features []string `json:"features"` // of the processor
	Lacks    []string `json:"lacks,omitempty"`
	Memory   int64    `json:"memory"` // bytes that can be had; 0: not known
	Files    uint64   `json:"files"`  // that a process may open
	SSH      bool     `json:"ssh"`    // there is a client
	Compiler string   `json:"compiler,omitempty"`
	Folders  []Folder `json:"folders"`
	Homeless string   `json:"homeless,omitempty"` // why there is no cache folder
}

// A Query says what else is to be found out about a host.
type Query struct {
	Names []string `json:"names,omitempty"` // to look up
	Dirs  []string `json:"dirs,omitempty"`  // where checkpoints and output go
	Cache string   `json:"cache,omitempty"` // where copies go, if not to the user's cache folder
}

// A Folder is a place where ringrun writes.
type Folder struct {
	Path   string `json:"path"`
	Use    string `json:"use"`
	Free   int64  `json:"free"`             // bytes
	NoExec bool   `json:"no_exec"`          // programs cannot be started there
	Error  string `json:"error,omitempty"`  // why it cannot be written
	Sized  bool   `json:"sized"`            // Free is known
	Inodes bool   `json:"inodes,omitempty"` // none is free
}

// lookupTime bounds the look-up of names.
const lookupTime = 3 * time.Second

// Gather finds out about this host.
func Gather(ctx context.Context, q Query) Facts {
	f := Facts{
		Platform: runtime.GOOS + "/" + runtime.GOARCH, Go: runtime.Version(), Version: membership.Version(),
		Cores: runtime.NumCPU(), Same: shm.Identity(),
	}
	f.Hostname, _ = os.Hostname() // empty: judged
	own, _ := reach.Own()         // none: judged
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
	f.system()
	f.folders(q)
	_, err := exec.LookPath("ssh")
	f.SSH = err == nil
	f.Compiler, _ = exec.LookPath("go") // none: only a launcher needs one
	return f
}

// lookUpAll looks up names at once, so that a DNS server that is dead costs no
// more time for many than for one.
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

// tryLoopback sends something to this host itself.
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

// tryShared says why there is no shared memory, if there is none.
func tryShared(identity string) string {
	a, err := shm.NewArena()
	if err != nil {
		return err.Error()
	}
	a.Close()
	if identity == "" {
		return "this host does not say what it is: /proc/sys/kernel/random/boot_id or /proc/self/ns cannot be read"
	}
	return ""
}

// FileLimit is how many files and sockets a process of this user may open; 0 if
// the system does not say.
func FileLimit() uint64 {
	var l unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &l) != nil {
		return 0
	}
	return uint64(l.Max) // Go programs raise theirs to that
}

func (f *Facts) folders(q Query) {
	cache := q.Cache
	if user, err := xdg.Cache(); err == nil && cache == "" {
		cache = filepath.Join(user, "ringrun")
	} else if cache == "" {
		f.Homeless = err.Error()
	}
	if cache != "" {
		f.Folders = append(f.Folders, lookInto(cache, UseCache))
	}
	for _, d := range q.Dirs {
		if home, err := os.UserHomeDir(); err == nil && strings.HasPrefix(d, "~/") {
			d = filepath.Join(home, d[2:])
		}
		f.Folders = append(f.Folders, lookInto(d, UseData))
	}
}

// What folders are for.
const (
	UseCache = "ringrun and programs, copied or built"
	UseData  = "checkpoints and output"
)

// lookInto tries to write to a folder, which it makes if need be.
func lookInto(dir, use string) Folder {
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

// What an idle worker needs.
const (
	workerMemory = 18 << 20
	workerTasks  = 12 // threads
	workerPorts  = 2
	workerFiles  = 6 // of its agent: pipes, its log, the process itself
)

// A Capacity is what a host has for workers, or its user may have there. Each agent sends the result of
// Measure, and the launcher asks Lacks before it starts any worker.
type Capacity struct {
	Processors int    `json:"processors"`       // that workers may use
	Memory     int64  `json:"memory,omitempty"` // bytes that can be had; 0: not known
	Files      uint64 `json:"files,omitempty"`  // that a process may open; 0: not known
	Tasks      int64  `json:"tasks,omitempty"`  // more processes and threads that there may be; 0: not known
	TasksBy    string `json:"tasks_by,omitempty"`
	Ports      int64  `json:"ports,omitempty"` // that the system hands out; 0: not known
}

// Lacks says why so many workers, among so many peers on all hosts, do not fit on a host, and how many do.
// It names the resource that would run out first, and returns "" if they fit.
func (c Capacity) Lacks(workers, peers int) string {
	room, why := int64(math.MaxInt64), ""
	add := func(known bool, wanted int, most int64, format string, args ...any) {
		if most = max(most, 0); known && most < min(int64(wanted), room) {
			room, why = most, fmt.Sprintf(format, args...)
		}
	}
	add(c.Memory > 0, workers, c.Memory/workerMemory, "memory: %s are free, and each takes %s before it has a model; end other programs, or raise memory.max of the container",
		size(c.Memory), size(workerMemory))
	add(c.Tasks > 0, workers, c.Tasks/workerTasks, "processes and threads: there may be %d more, and each has about %d; raise %s", c.Tasks, workerTasks, c.TasksBy)
	files := int64(c.Files) - leastFiles
	add(c.Files > 0, max(workers, peers), min(files/workerFiles, files/filesPer), // each has links to others
		"open files: a process may open only %d; raise the hard limit (ulimit -Hn, limits.conf, LimitNOFILE=)", c.Files)
	add(c.Ports > 0, workers, c.Ports/workerPorts, "ports: the system hands out %d; widen net.ipv4.ip_local_port_range", c.Ports)
	if why == "" {
		return ""
	}
	return fmt.Sprintf("there is room for %d, and what runs out first is %s", room, why)
}

// processor lists what the processor has of what the kernels use, and what it
// lacks of it so that they fall back to slower ones.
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
		note("NEON", cpu.ARM64.HasASIMD || runtime.GOOS == "darwin", true)
		note("FP16", cpu.ARM64.HasFPHP && cpu.ARM64.HasASIMDHP, false)
	}
	if runtime.GOARCH != "amd64" {
		lacks = append(lacks, "our kernels in assembly, which are for amd64")
	}
	return has, lacks
}
