package agent

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// A script for torchrun finds the run through a hook: the sitecustomize.py in ringrun's part of PYTHONPATH. A Python that
// starts without the hook cannot report that, so the agent looks at it from outside. This needs /proc.

// A Torch describes a process that has loaded torch, in a worker that has not reported yet.
type Torch struct {
	// NoHook is why the process has started without the hook, with the remedy. It is empty if the process has the hook.
	NoHook string `json:"no_hook,omitempty"`

	// AtMasterPort is set if the process listens at MASTER_PORT, where torch's rank 0 waits for the other ranks.
	AtMasterPort bool `json:"at_master_port,omitempty"`

	// HasStore is set if the process is known to serve a TCPStore, at any port.
	HasStore bool `json:"has_store,omitempty"`
}

// watchTorch sends EvTorch whenever that description changes, until ctx ends.
func (w *worker) watchTorch(ctx context.Context, a *agent) {
	var last Torch
	for range proc.Ticks(ctx, time.Second) {
		if now := findTorch(w.pid); now != last && ctx.Err() == nil {
			a.send(Event{Kind: EvTorch, Worker: w.index, Torch: now})
			last = now
		}
	}
}

// findTorch describes the processes of a process group. Errors are ignored here: a process may end at any time.
func findTorch(group int) (found Torch) {
	all, _ := procfs.AllProcs()
	for _, p := range all {
		if !proc.IsInGroup(p.PID, group) {
			continue
		}
		mappings, _ := os.ReadFile(fmt.Sprintf("/proc/%d/maps", p.PID))
		if !bytes.Contains(mappings, []byte("/libtorch_python")) {
			continue
		}

		command, _ := p.CmdLine()
		env, _ := p.Environ()
		dir, _ := p.Cwd()
		found.NoHook = whyNoHook(command, env, dir)
		found.AtMasterPort = listensAt(p, value(env, "MASTER_PORT"))
		found.HasStore = found.AtMasterPort || hasStoreThread(p)
		if found.HasStore {
			break
		}
	}
	return found
}

// whyNoHook returns Torch.NoHook for a Python with this command line, environment and working directory.
func whyNoHook(command, env []string, dir string) string {
	module := value(env, "RINGRUN_MODULE")
	if module == "" || len(command) == 0 {
		return "" // a process that sets its title overwrites both
	}
	if option := isolatingOption(command[1:]); option != "" {
		return fmt.Sprintf("with the option %s, Python does not load ringrun's sitecustomize.py from PYTHONPATH: remove the option", option)
	}

	search := value(env, "PYTHONPATH")
	folders := filepath.SplitList(search)
	ours := slices.Index(folders, filepath.Dir(module))
	if ours < 0 {
		return fmt.Sprintf("PYTHONPATH was changed to %q, which drops ringrun's directory: keep the old value, as in PYTHONPATH=DIR:$PYTHONPATH", search)
	}

	for _, folder := range folders[:ours] {
		file := filepath.Join(folder, "sitecustomize.py")
		if !filepath.IsAbs(file) {
			file = filepath.Join(dir, file)
		}
		if _, err := os.Stat(file); err == nil {
			return fmt.Sprintf("%s hides ringrun's file of that name: with PYTHONPATH=$PYTHONPATH:%s Python loads both", file, folder)
		}
	}
	return ""
}

// isolatingOption returns the option among Python's arguments with which it ignores PYTHONPATH or sitecustomize.py, or "".
func isolatingOption(args []string) string {
	for i := 0; i < len(args) && len(args[i]) > 1 && args[i][0] == '-'; i++ {
		at := strings.IndexAny(args[i], "EIScmWX")
		if at < 0 {
			continue
		}

		switch letter := args[i][at]; letter {
		case 'E', 'I', 'S':
			return "-" + string(letter)
		case 'c', 'm': // the other arguments are the script's
			return ""
		}
		if at == len(args[i])-1 {
			i++ // the value of -W or -X
		}
	}
	return ""
}

// listensAt reports whether a process listens at a TCP port.
func listensAt(p procfs.Proc, port string) bool {
	const (
		address, state, inode = 1, 3, 9 // columns of /proc/net/tcp
		listening             = "0A"
	)

	number, _ := strconv.Atoi(port) // nobody listens at 0
	files, _ := p.FileDescriptorTargets()
	for _, protocol := range []string{"tcp", "tcp6"} {
		table, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/%s", p.PID, protocol))
		for line := range strings.Lines(string(table)) {
			socket := strings.Fields(line)
			if len(socket) <= inode || socket[state] != listening {
				continue
			}
			if strings.HasSuffix(socket[address], fmt.Sprintf(":%04X", number)) && slices.Contains(files, "socket:["+socket[inode]+"]") {
				return true
			}
		}
	}
	return false
}

// hasStoreThread reports whether a process has the thread that serves a TCPStore. Torch 2.16 names it, but 1.13 does not.
func hasStoreThread(p procfs.Proc) bool {
	threads, _ := procfs.AllThreads(p.PID)
	return slices.ContainsFunc(threads, func(thread procfs.Proc) bool {
		name, _ := thread.Comm()
		return strings.HasPrefix(name, "pt_tcpstore")
	})
}
