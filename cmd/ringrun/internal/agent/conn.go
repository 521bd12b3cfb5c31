package agent

import (
	"bufio"
	"bytes"
	"context"
	"debug/elf"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/paths"
	"github.com/ringrun/ringrun/elastic/blackbox"
)

const readyWait = 9 * time.Second // from the start of an agent to its first word

// A Conn is the launcher's end of an agent.
type Conn struct {
	Host  hosts.Host
	Prog  string      // the program's path on that host
	guard *proc.Guard // of ssh
	cmd   *exec.Cmd
	in    *sendQueue
	lines *bufio.Reader // of stdout
	errs  io.Closer
	notes sync.WaitGroup // reads errs

	// Addresses, for the choice of those that workers bind.
	Server string // of the host, as ssh reached it
	client string // of this machine, as the host saw it

	Env      []string        // names of the variables that are set there
	Capacity doctor.Capacity // before any worker ran there
	Leaving  bool            // somebody ends what runs there; of the job's goroutine

	heartbeat heartbeat
	reading   atomic.Bool   // read waits for the agent, not for who takes its events
	unread    chan struct{} // closed when read has ended

	At  paths.Address // by which the others reach the host; invalid if nobody has asked
	Own string        // an address that the host has itself

	stderrMu sync.Mutex
	stderr   string // last line
}

// Dial installs ringrun and the program on a host, starts an agent there, and waits until that is ready.
func Dial(ctx context.Context, in *remote.Installer, r *remote.Remote, lease time.Duration) (*Conn, error) {
	paths, err := in.Install(ctx, r)
	if err != nil {
		return nil, err
	}
	h, self, prog := r.Host, paths[0], ""
	if len(paths) > 1 {
		prog = paths[1]
	}
	c := &Conn{Host: h, guard: in.Guard, unread: make(chan struct{}), cmd: exec.Command(self, "_agent", prog), Prog: prog}
	if !h.Local {
		c.cmd = remote.ShellOn(context.WithoutCancel(ctx), h, "exec "+proc.Quote(self)+" _agent "+proc.Quote(self)+" "+proc.Quote(prog))
		c.cmd.Args = outlasting(c.cmd.Args, lease)
	}
	proc.InGroup(c.cmd)
	if err := c.start(in.Out.Note); err != nil {
		return nil, fmt.Errorf("host %s: start the agent: %w", h.Name, err)
	}
	if err := c.awaitReady(ctx); err != nil {
		c.Kill()
		c.wait()
		return nil, fmt.Errorf("host %s: %w", h.Name, err)
	}
	return c, nil
}

func (c *Conn) start(note func(string, ...any)) error {
	stdin, err := c.cmd.StdinPipe()
	if err != nil {
		return err
	}
	stdout, err := c.cmd.StdoutPipe()
	if err != nil {
		return err
	}
	stderr, err := c.cmd.StderrPipe()
	if err != nil {
		return err
	}
	c.errs = stderr
	c.lines = bufio.NewReaderSize(heartbeatReader{stdout, c.heartbeat.heard}, 64<<10)
	begin := c.cmd.Start // the agent has a guard of its own, ssh has not
	if !c.Host.Local {
		// Who ends a job may tell all its processes here. ssh is needed until the last
		// worker has left.
		begin = func() error { return c.guard.Start(c.cmd, syscall.SIGTERM, syscall.SIGHUP) }
	}
	if err := begin(); err != nil {
		return err
	}
	c.in = newSendQueue(stdin)
	c.notes.Go(func() {
		console.EachLine(stderr, func(line []byte) {
			text := strings.TrimSpace(string(line))
			c.stderrMu.Lock()
			c.stderr = text
			c.stderrMu.Unlock()
			note("host %s: %s", c.Host.Name, text)
		})
	})
	return nil
}

func (c *Conn) awaitReady(ctx context.Context) error {
	wait := c.Host.Patience(readyWait)
	ctx, cancel := context.WithTimeoutCause(ctx, wait, fmt.Errorf("its agent is not ready within %v", wait))
	defer cancel()
	stop := context.AfterFunc(ctx, c.Kill)
	defer stop()
	var e Event
	for e.Kind != evReady {
		var err error
		e, err = c.next()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err != nil {
			return c.startError(err)
		}
	}
	c.Env, c.Capacity = e.Env, e.Capacity
	if f := strings.Fields(e.SSH); len(f) == 4 {
		c.client, c.Server = f[0], f[2]
	}
	return nil
}

var eventHead = []byte(`{"kind":`)

// next reads an event. What a login script says, at any time and perhaps without the end
// of a line, is none.
func (c *Conn) next() (Event, error) {
	for {
		line, err := c.lines.ReadBytes('\n')
		if err != nil {
			return Event{}, err
		}
		var e Event
		if at := bytes.Index(line, eventHead); at >= 0 && json.Unmarshal(line[at:], &e) == nil {
			return e, nil
		}
	}
}

// lastWords waits for what the agent or ssh has to say in the end.
func (c *Conn) lastWords(err error) string {
	late := time.AfterFunc(proc.KillWait, func() { c.errs.Close() }) // a helper of ssh may hold it open
	defer late.Stop()
	c.notes.Wait()
	c.stderrMu.Lock()
	defer c.stderrMu.Unlock()
	if c.stderr != "" {
		return c.stderr
	}
	if err == nil || errors.Is(err, io.EOF) || errors.Is(err, os.ErrClosed) {
		return "it ended"
	}
	return err.Error()
}

// Read passes on events until the agent is gone; the last is EvLost.
func (c *Conn) Read(f func(Event)) {
	defer close(c.unread)
	for {
		c.reading.Store(true)
		e, err := c.next()
		c.reading.Store(false)
		switch {
		case err != nil:
			f(Event{Kind: EvLost, Text: c.lastWords(err)})
			return
		case e.Kind != evAlive:
			f(e)
		}
	}
}

// Send does not wait, and ignores errors: when the agent is gone, read says so.
func (c *Conn) Send(r Request) {
	line, err := json.Marshal(r)
	if err != nil {
		panic(err) // strings and numbers
	}
	c.in.put(append(line, '\n'))
}

// Close lets the agent end, with whatever it still runs, and waits for that.
func (c *Conn) Close() {
	c.in.close()
	late := time.AfterFunc(c.farewell(), c.Kill)
	defer late.Stop()
	c.wait()
}

// farewell is how long an agent may take to end its workers and itself.
func (c *Conn) farewell() time.Duration {
	return 2*proc.OrphanGrace + proc.KillWait + 2*proc.CrowdingOn(c.Capacity.Processors, c.Host.Slots)
}

// Kill ends the agent, or ssh, at once. The agent's guard kills the workers.
func (c *Conn) Kill() { _ = syscall.Kill(-c.cmd.Process.Pid, syscall.SIGKILL) }

func (c *Conn) wait() {
	_ = c.cmd.Wait() // closes the pipes
	c.in.close()
	c.notes.Wait()
	if !c.Host.Local {
		c.guard.Release(c.cmd.Process.Pid)
	}
}

// Reached are the addresses at which other hosts reach this one.
func (c *Conn) Reached(all []*Conn) []string {
	if !c.Host.Local {
		return []string{c.Server}
	}
	var addrs []string
	for _, other := range all {
		if !other.Host.Local {
			addrs = append(addrs, other.client)
		}
	}
	if !c.Host.Loopback() {
		addrs = append(addrs, c.Host.Address())
	}
	return addrs
}

// Toward are addresses of the other hosts.
func (c *Conn) Toward(all []*Conn) []string {
	var addrs []string
	for _, other := range all {
		switch {
		case other == c:
		case other.Server != "" && !net.ParseIP(other.Server).IsLoopback():
			addrs = append(addrs, other.Server)
		case !other.Host.Local:
			addrs = append(addrs, other.Host.Address())
		}
	}
	return addrs
}

// The launcher and an agent talk in JSON, one object a line: requests on the
// agent's stdin, events on its stdout. The end of stdin means that the launcher
// is gone, and ends the agent with all its workers. Both ends are the same
// binary, or built from the same source for another platform, so there are no versions.

// A Request has one of its fields set.
type Request struct {
	Start  *Start         `json:"start,omitempty"`
	Lease  time.Duration  `json:"lease,omitempty"`  // for so long the agent need not hear from us again
	Detach bool           `json:"detach,omitempty"` // stay without the launcher until the last worker has ended
	Signal syscall.Signal `json:"signal,omitempty"` // to the process groups of all workers
	Only   []int          `json:"only,omitempty"`   // or of these
	Doors  []string       `json:"doors,omitempty"`  // what Start.Doors are from now on, for all workers that have not joined yet

	Doctor *doctor.Request `json:"doctor,omitempty"` // answered by evDoctor
	Paths  *paths.Request  `json:"paths,omitempty"`  // answered by evPaths, unless it closes
}

// Start describes one worker.
type Start struct {
	Worker int      `json:"worker"`
	Path   string   `json:"path"`
	Args   []string `json:"args"`
	Dir    string   `json:"dir"`              // where the launcher was started; home if there is no such folder
	Env    []string `json:"env"`              // RINGRUN_* and what -env names; all others are the agent's own
	Port   int      `json:"port"`             // to bind; 0 is any
	Yields bool     `json:"yields,omitempty"` // it takes another port if that is not free
	Beside int      `json:"beside,omitempty"` // workers of the job on this host, with this one
	Place  int      `json:"place,omitempty"`  // its number among them

	// Output is the folder for files with what the worker writes; none without.
	// DefaultOutput leaves the choice to the agent.
	Output string `json:"output,omitempty"`
	Run    string `json:"run,omitempty"` // the name of the run

	Grace time.Duration `json:"grace"` // from SIGTERM to SIGKILL, if the agent itself is told to end

	// Doors are the addresses of those who can let it in, if it joins a run.
	Doors []string `json:"doors,omitempty"`

	// Bind is the address to bind, if the launcher knows it, and Advertise what
	// others are told if that is another.
	Bind      string `json:"bind,omitempty"`
	Advertise string `json:"advertise,omitempty"`

	// Else the address to bind is one by which the host was Reached, or that routes
	// Toward the others; see BindAddress.
	Reached []string `json:"reached,omitempty"`
	Toward  []string `json:"toward,omitempty"`
}

// Kinds of event.
const (
	evReady   = "ready"   // SSH, Env, Capacity
	EvStarted = "started" // Worker, Process
	EvRefused = "refused" // Worker, Text: it could not be started
	EvOutput  = "output"  // Worker, Stderr, Line, Live
	EvReport  = "report"  // Worker, Line: JSON from the worker's RINGRUN_REPORT
	EvExited  = "exited"  // Worker, Status or Signal
	evAlive   = "alive"   // the answer to a lease
	EvNote    = "note"    // Text, for the user
	EvLeaving = "leaving" // somebody ends what runs on the host: the agent has got SIGTERM
	evDoctor  = "doctor"  // Doctor
	evPaths   = "paths"   // Paths
	EvLost    = "lost"    // Text; made by the launcher when the agent is gone
)

type Event struct {
	Kind   string `json:"kind"`
	Worker int    `json:"worker,omitempty"`
	Stderr bool   `json:"stderr,omitempty"`
	Live   bool   `json:"live,omitempty"` // the line is being drawn, see drawing
	Line   []byte `json:"line,omitempty"` // not a string: output may be any bytes
	Text   string `json:"text,omitempty"`
	Status int    `json:"status,omitempty"`

	Process  proc.Process    `json:"process,omitzero"`
	Capacity doctor.Capacity `json:"capacity,omitzero"`
	Signal   syscall.Signal  `json:"signal,omitempty"`
	End      *blackbox.End   `json:"end,omitempty"` // more of EvExited, for an autopsy
	SSH      string          `json:"ssh,omitempty"` // the agent's SSH_CONNECTION: client, port, server, port

	Env []string `json:"env,omitempty"` // names of the variables that workers there have

	Doctor *doctor.Reply `json:"doctor,omitempty"`
	Paths  *paths.Reply  `json:"paths,omitempty"`
}

// startError is why an agent does not start, from what ssh or a shell has said.
func (c *Conn) startError(err error) error {
	said := c.lastWords(err)
	if t := doctor.Explain(c.Host.Name, said); t != nil {
		return fmt.Errorf("its agent does not start: %w", t)
	}
	return fmt.Errorf("its agent does not start: %s", said)
}

// whyNoStart says what the system means by refusing to start a program.
func whyNoStart(path string, err error) error {
	said := err.Error()
	switch {
	case strings.Contains(said, syscall.ENOEXEC.Error()):
		return fmt.Errorf("%w: it %s: build it for this host, GOOS=%s GOARCH=%s go build",
			err, format(path), runtime.GOOS, runtime.GOARCH)
	case errors.Is(err, fs.ErrPermission), strings.Contains(said, syscall.EACCES.Error()):
		return fmt.Errorf("%w: this user may not, or its file system is mounted noexec: chmod +x, or another place for it", err)
	case strings.Contains(said, syscall.ENOENT.Error()):
		return fmt.Errorf("%w: it is gone, or the interpreter or linker that it names is not on this host: build with CGO_ENABLED=0", err)
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE), errors.Is(err, syscall.EAGAIN):
		return fmt.Errorf("%w: a limit of this user is reached: raise ulimit -n, -u", err)
	}
	return err
}

// format says for which processor a program is.
func format(path string) string {
	f, err := elf.Open(path)
	if err != nil {
		return "is no program for " + runtime.GOOS
	}
	defer f.Close()
	return fmt.Sprintf("is for %s, and this host is %s", strings.TrimPrefix(f.Machine.String(), "EM_"), runtime.GOARCH)
}

// enoughFiles makes sure that a worker with this environment is not stopped by
// its limit of open files in the middle of a run.
func enoughFiles(env []string) error {
	peers := 1
	for _, v := range env {
		if n, ok := strings.CutPrefix(v, "RINGRUN_EXPECT="); ok {
			peers, _ = strconv.Atoi(n)
		}
	}
	limit, need := doctor.FileLimit(), doctor.FilesFor(peers)
	if limit == 0 || limit >= need {
		return nil
	}
	return fmt.Errorf("a process may open only %d files and sockets here, and one of %d peers needs about %d: raise the hard limit (ulimit -Hn, limits.conf, LimitNOFILE=)", limit, peers, need)
}
