package agent

import (
	"bytes"
	"cmp"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"golang.org/x/sys/unix"
)

// An exitRecorder collects, for ringrun autopsy, what a worker cannot record itself: its exit status, its
// last line on stderr, and whether the kernel's OOM killer ended it. The agent has one for each worker, and
// writes the record next to the worker's black box (the file in which a worker logs its last minutes).
type exitRecorder struct {
	dir  string // the folder of the black boxes; "": nothing is written
	end  blackbox.End
	ooms *oomWatcher

	mu    sync.Mutex // guards the fields below
	crash string     // the last line that starts with one of crashes
	last  string     // the last line on stderr
	trace traceback
	at    time.Time // when the process exited
}

// newExitRecorder returns the recorder for a worker that will be started with env.
func newExitRecorder(h *oomWatcher, worker int, env []string) *exitRecorder {
	run := value(env, "RINGRUN_RUN")
	c := &exitRecorder{dir: ownfiles.Get(func() string { return runs.BoxesFor(run) }), ooms: h}
	c.end = blackbox.End{ID: value(env, "RINGRUN_ID"), Run: run, Worker: worker, Boot: blackbox.Boot(), Began: time.Now().UnixNano()}
	c.end.Host, _ = os.Hostname()
	return c
}

// value returns the value of a variable in env; the last one counts, as for a process.
func value(env []string, name string) string {
	for _, v := range slices.Backward(env) {
		if s, ok := strings.CutPrefix(v, name+"="); ok {
			return s
		}
	}
	return ""
}

// started records the worker's process ID and memory limit.
func (c *exitRecorder) started(pid int) {
	c.end.PID, c.end.Limit = pid, blackbox.Limit(pid)
	c.ooms.watch(pid)
}

// rename makes the record belong to the black box of a later training.
func (c *exitRecorder) rename(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.end.ID = id
}

// crashes are the prefixes of the lines that the Go runtime prints when a program crashes.
var crashes = [][]byte{[]byte("panic: "), []byte("fatal error: "), []byte("runtime: out of memory"), []byte("unexpected fault address")}

// recordStderr records one line of stderr.
func (c *exitRecorder) recordStderr(line []byte) {
	line = bytes.TrimRight(line, " \t\r\n")
	if len(line) == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	const enough = 500
	c.last = string(line[:min(len(line), enough)])
	c.trace.add(c.last)
	for _, p := range crashes {
		if bytes.HasPrefix(line, p) {
			c.crash = c.last
		}
	}
}

// exited records the time of the exit; more output may still arrive.
func (c *exitRecorder) exited() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.at = time.Now()
}

// goCrash is the exit status of a Go program that panics.
const goCrash = 2

// finish completes the record from the exit event, writes it to the folder, and returns it.
func (c *exitRecorder) finish(e Event, state *os.ProcessState, asked string) *blackbox.End {
	c.mu.Lock()
	defer c.mu.Unlock()
	end := c.end
	end.Time, end.Status, end.Asked, end.Last = c.at.UnixNano(), e.Status, asked, c.last
	if e.Signal != 0 {
		end.Signal, end.Number = unix.SignalName(e.Signal), int(e.Signal)
	}
	if e.Signal != 0 && e.Signal != syscall.SIGKILL || e.Status == goCrash {
		end.Crash = c.crash
	}
	if e.Signal != syscall.SIGKILL && (e.Signal != 0 || e.Status != 0) {
		end.Traceback = strings.Join(c.trace.lines, "\n")
	}
	if state != nil {
		if ru, ok := state.SysUsage().(*syscall.Rusage); ok {
			end.Memory = proc.Peak(ru)
		}
	}
	if e.Signal == syscall.SIGKILL {
		end.OOM = c.ooms.grew()
	}
	if end.OOM { // a wrapper script may have moved it to a cgroup with a lower limit
		boxes := ownfiles.Get(func() []blackbox.Recording {
			all, _, _, _ := blackbox.ReadFolder(c.dir)
			return all
		})
		for _, r := range boxes {
			if r.Header.ID == end.ID {
				end.Memory, end.Limit = max(end.Memory, r.Gauge.Memory), cmp.Or(r.Header.Limit, end.Limit)
			}
		}
	}
	if c.dir != "" {
		_ = ownfiles.Do(func() error { return end.Write(c.dir) }) // a disk that is full does not stop the run
	}
	return &end
}

// An oomWatcher detects recent OOM kills, on the host or in the workers' cgroups. It polls the kernel's
// counters once a second, so that an old kill is not blamed for a new exit.
type oomWatcher struct {
	mu     sync.Mutex // guards the fields below
	files  []string
	count  uint64
	before uint64 // the count a second ago
}

const oomTime = time.Second

// watch adds the cgroup of a process. The first call starts a poller that runs until the agent exits.
func (h *oomWatcher) watch(pid int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.files == nil {
		go h.run()
	}
	files := []string{"/proc/vmstat"}
	if groups := blackbox.Groups(pid); len(groups) > 0 { // a cgroup's counters include its descendants
		files = append(files, groups[0]+"/memory.events", groups[0]+"/memory.oom_control")
	}
	for _, name := range files {
		if !slices.Contains(h.files, name) {
			h.files = append(h.files, name)
			n := oomKills([]string{name})
			h.count, h.before = h.count+n, h.before+n
		}
	}
}

func (h *oomWatcher) run() {
	for range time.Tick(oomTime) {
		h.mu.Lock()
		h.before, h.count = h.count, oomKills(h.files)
		h.mu.Unlock()
	}
}

// grew reports whether the kernel has killed a process in the last second or two.
func (h *oomWatcher) grew() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return oomKills(h.files) > h.before
}

// oomKills sums the oom_kill counters in the files. A kill may count twice; only growth of the sum matters.
func oomKills(files []string) (n uint64) {
	for _, name := range files {
		b, err := os.ReadFile(name)
		if err != nil {
			continue
		}
		for line := range strings.Lines(string(b)) {
			if f := strings.Fields(line); len(f) == 2 && f[0] == "oom_kill" {
				k, _ := strconv.ParseUint(f[1], 10, 64)
				n += k
			}
		}
	}
	return n
}
