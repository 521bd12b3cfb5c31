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

	"github.com/ringrun/ringrun/cmd/ringrun/gate"
)

// A Guard is a process that outlives its parent for a moment. It is told which
// process groups its parent has started, and when the pipe between them closes,
// whatever the reason, it kills those that are left. So a parent that is killed
// leaves nothing behind, not even grandchildren, which no parent-death signal
// reaches.
//
// It has a session and a name of its own: "killall -9 ringrun" shall not hit it.
type Guard struct {
	self string // the program that runs now
	cmd  *exec.Cmd

	mu sync.Mutex
	in io.WriteCloser
}

// GuardName is what ps shows for a guard.
const GuardName = "rr-guard"

// StartGuard starts this program again as a guard; see package gate.
func StartGuard() (*Guard, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find ringrun itself: %w", err)
	}
	g := &Guard{self: self, cmd: exec.Command(self, "_guard")}
	g.cmd.Args[0] = GuardName
	g.cmd.Dir = "/"
	g.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if g.in, err = g.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	if err := g.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start the guard: %w", err)
	}
	return g, nil
}

// Start is cmd.Start for a cmd that has a process group of its own, and that begins with some signals
// ignored. Nothing of the program runs before the guard knows of it: the process starts as ringrun, waits
// in package gate until it is told to go on, and then executes the program.
func (g *Guard) Start(cmd *exec.Cmd, ignored ...syscall.Signal) error {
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
	gatekeeper := []string{g.self, gate.Command, strconv.Itoa(fd), strconv.Itoa(fd + 1)}
	for _, s := range ignored {
		gatekeeper = append(gatekeeper, strconv.Itoa(int(s)))
	}
	cmd.Args = append(append(gatekeeper, "exec", cmd.Path), cmd.Args[1:]...)
	cmd.Path = g.self
	cmd.ExtraFiles = append(cmd.ExtraFiles, closed, failed)
	err = cmd.Start()
	failed.Close()
	if err != nil {
		return err
	}
	g.watch(cmd.Process.Pid)
	_, _ = open.Write([]byte{1}) // if it is gone, Wait says so
	text, err := io.ReadAll(why) // until the program runs
	if len(text) > 0 {
		err = errors.New(string(text))
	}
	if err != nil {
		_ = cmd.Wait()
		g.Release(cmd.Process.Pid)
	}
	return err
}

func (g *Guard) watch(pgid int) { g.tell("+%d\n", pgid) }

// Release forgets a group that is gone.
func (g *Guard) Release(pgid int) { g.tell("-%d\n", pgid) }

// tell ignores errors: if the guard was killed, the run goes on without it.
func (g *Guard) tell(format string, pgid int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	_, _ = fmt.Fprintf(g.in, format, pgid)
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
	all := processors() // siblings side by side
	if len(all) != runtime.GOMAXPROCS(0) {
		all = nil // there is a quota: nothing says on which of them
	}
	share := max(1, runtime.GOMAXPROCS(0)/workers)
	env := []string{"GOMAXPROCS=" + strconv.Itoa(share)}
	if _, said := os.LookupEnv("OMP_NUM_THREADS"); !said { // for OpenBLAS and its like
		env = append(env, "OMP_NUM_THREADS="+strconv.Itoa(share))
	}
	if own := portion(all, place, workers); own != nil {
		env = append(env, gate.CPUsEnv+"="+joinInts(own))
	}
	return env
}

// portion returns a worker's processors: an equal part of all, or one that it shares with as many workers
// as the others do. It returns nil if neither is possible; then the kernel does better.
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
