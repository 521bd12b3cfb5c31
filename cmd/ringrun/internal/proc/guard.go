package proc

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/gate"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/pinned"
)

// A Guard is a helper process that kills this process's children when this process dies. The launcher and
// each agent have one. It reads the children's process groups from a pipe, and kills those that are still
// registered when the pipe closes, for whatever reason. Unlike a parent-death signal, this also reaches
// grandchildren.
//
// It has its own session and process name, so that "killall -9 ringrun" does not kill it.
type Guard struct {
	cmd *exec.Cmd

	mu sync.Mutex
	in io.WriteCloser
}

// GuardName is what ps shows for a guard.
const GuardName = "rr-guard"

// StartGuard starts this program again as a guard; see package gate.
func StartGuard() (*Guard, error) {
	self, err := pinned.Executable()
	if err != nil {
		return nil, err
	}
	g := &Guard{cmd: exec.Command(self, "_guard")}
	g.cmd.Args[0] = GuardName
	g.cmd.Dir = "/"
	g.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if g.in, err = g.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	if err := g.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start the guard process, which cleans up if ringrun is killed: %w", err)
	}
	return g, nil
}

// Start starts cmd, which must have its own process group, with the given signals ignored. The program does
// not run before the guard has registered it: the child starts as ringrun, waits in package gate for a byte
// on a pipe, and then execs the program.
func (g *Guard) Start(cmd *exec.Cmd, ignored ...syscall.Signal) error {
	self, err := pinned.Executable()
	if err != nil {
		return err
	}
	closed, open, err := os.Pipe()
	if err != nil {
		return err
	}
	defer closed.Close()
	defer open.Close()
	why, failed, err := os.Pipe()
	if err != nil {
		return err
	}
	defer why.Close()
	fd := 3 + len(cmd.ExtraFiles)
	gatekeeper := []string{self, gate.Command, strconv.Itoa(fd), strconv.Itoa(fd + 1)}
	for _, s := range ignored {
		gatekeeper = append(gatekeeper, strconv.Itoa(int(s)))
	}
	cmd.Args = append(append(gatekeeper, "exec", cmd.Path), cmd.Args[1:]...)
	cmd.Path = self
	cmd.ExtraFiles = append(cmd.ExtraFiles, closed, failed)
	err = cmd.Start()
	failed.Close()
	if err != nil {
		return err
	}
	g.watch(cmd.Process.Pid)
	_, _ = open.Write([]byte{1}) // if the child has died, Wait reports it
	text, err := io.ReadAll(why) // a successful exec closes the pipe
	if len(text) > 0 {
		err = errors.New(string(text))
	}
	if err != nil {
		_ = cmd.Wait()
		g.Release(cmd.Process.Pid)
	}
	return err
}

func (g *Guard) watch(pgid int) { g.send("+%d\n", pgid) }

// Release unregisters a process group that has exited.
func (g *Guard) Release(pgid int) { g.send("-%d\n", pgid) }

// send writes a line to the guard. It ignores errors: if the guard was killed, the run continues without it.
func (g *Guard) send(format string, groupOrPath any) {
	g.mu.Lock()
	defer g.mu.Unlock()
	_, _ = fmt.Fprintf(g.in, format, groupOrPath)
}

// WatchFile returns a function that removes the file at an absolute path. If that has not been called when this process
// ends, even by SIGKILL, the guard removes the file.
func (g *Guard) WatchFile(path string) (remove func()) {
	g.send("+%q\n", path)
	return func() {
		os.Remove(path)
		g.send("-%q\n", path)
	}
}

// Close kills the groups still watched and waits for the guard to end.
func (g *Guard) Close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	_ = g.in.Close()
	_ = g.cmd.Wait()
}

// Threads returns the variables that give a worker its share of this host's processors, unless the user
// has set GOMAXPROCS. Otherwise all workers would compute and collect garbage on all processors, and
// disturb each other. place is the worker's number among those of the host.
func Threads(place, workers int) []string {
	if _, said := os.LookupEnv("GOMAXPROCS"); said || workers < 2 {
		return nil
	}
	all := processors() // threads of one core are adjacent
	if len(all) != runtime.GOMAXPROCS(0) {
		all = nil // a CPU quota limits time, not particular processors: do not pin
	}
	share := max(1, runtime.GOMAXPROCS(0)/workers)
	env := []string{"GOMAXPROCS=" + strconv.Itoa(share)}
	if _, said := os.LookupEnv("OMP_NUM_THREADS"); !said { // for OpenBLAS and similar libraries
		env = append(env, "OMP_NUM_THREADS="+strconv.Itoa(share))
	}
	if own := portion(all, place, workers); own != nil {
		env = append(env, gate.CPUsEnv+"="+joinInts(own))
	}
	return env
}

// portion returns the processors to pin a worker to: an equal part of all, or one processor if the workers
// divide evenly among them. Otherwise it returns nil, and the kernel schedules freely.
func portion(all []int, place, workers int) []int {
	switch {
	case len(all) >= workers && place < workers:
		return all[place*len(all)/workers : (place+1)*len(all)/workers]
	case len(all) > 0 && workers%len(all) == 0:
		return all[place%len(all):][:1]
	}
	return nil
}

func joinInts(x []int) string {
	text := make([]string, len(x))
	for i, v := range x {
		text[i] = strconv.Itoa(v)
	}
	return strings.Join(text, ",")
}
