package agent

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/confined"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
)

const (
	readyWait  = 9 * time.Second  // from the start of an agent to its first event
	answerWait = 30 * time.Second // for one answer about files
)

// ErrEnded reports that the connection to a job's agent has ended before it has given an answer.
var ErrEnded = errors.New("the connection has ended")

// A Conn is the launcher's end of the connection to an agent: the agent's stdin and stdout, through ssh or
// srun for another host. The launcher and ringrun doctor get one from Dial.
type Conn struct {
	Host  hosts.Host
	Prog  string        // the program's path on that host; see Start.Script
	guard *proc.Guard   // kills ssh if the launcher dies
	login *remote.Login // nil for this host, and after NewConn
	cmd   *exec.Cmd     // nil after NewConn
	in    *sendQueue
	lines *bufio.Reader // of stdout
	errs  io.Closer
	notes sync.WaitGroup // reads errs

	// ownsLogin is set once the agent is ready. Until then Dial may need the login for another attempt.
	ownsLogin atomic.Bool

	// Data is what the host has of the program's project.
	Data remote.Delivery

	// The two ends of the ssh connection, from which the workers' bind address is chosen.
	Server string // of the host, as ssh reached it
	client string // of this host, as the host saw it

	Env      []string        // names of the environment variables on that host
	Capacity doctor.Capacity // measured before any worker started there
	Leaving  bool            // the agent has received SIGTERM; only the job's event loop uses this field

	// KillsAtLogout is set if the agent and its workers end with the login that has started them.
	KillsAtLogout bool

	Machine  string // the name that the host gives itself
	Hardware string // see jobs.Hardware
	IsOrigin bool   // the job's first launcher was started on this host

	mourner   *mourner // nil if there is none
	heartbeat heartbeat
	silent    atomic.Bool
	reading   atomic.Bool   // Read is blocked on the agent, not in its callback
	opened    chan struct{} // closed by Open
	readDone  chan struct{} // closed when Read has returned
	closed    chan struct{} // closed when the process at this end has exited
	waited    sync.Once

	fetches  int                      // how many FetchVersion has begun
	transfer atomic.Pointer[transfer] // the one that is under way, if any

	questions int        // how many askNetwork has sent
	answers   chan Event // from Read to askNetwork; nil before Open

	Addresses []paths.Address // of the host's interfaces, when the agent started

	At  paths.Address // the address at which other hosts reach this one; invalid if none was chosen
	Own string        // an address of one of the host's interfaces, to bind if At is a router's

	stderrMu sync.Mutex
	stderr   string // the last line that the agent or ssh wrote to stderr

	firstStderr string // the first lines of stderr; complete when notes is done
}

// Dial installs ringrun and the program on a host, starts an agent there, and waits until that is ready. It takes over
// r, which is closed with the connection, or after an error.
func Dial(ctx context.Context, in *remote.Installer, r *remote.Remote, lease time.Duration) (c *Conn, err error) {
	defer func() {
		if err != nil {
			r.Close()
		}
	}()

	paths, err := in.Install(ctx, r)
	if err != nil {
		return nil, err
	}
	h, self, prog := r.Host, paths[0], ""
	if len(paths) > 1 {
		prog = paths[1]
	}
	data, err := in.Deliver(ctx, r, self)
	if err != nil {
		return nil, err
	}

	launch := func(cmd *exec.Cmd) error {
		c = newConn(h)
		c.guard = in.Guard
		c.login = r.Login
		c.cmd = cmd
		c.Prog = prog
		c.Data = data
		return c.launch(ctx, in.Out.Note)
	}
	if h.Local {
		err = launch(exec.Command(self, "_agent", prog))
	} else {
		script := confined.ShellPrefix() + "exec " + proc.Quote(self) + " _agent " + proc.Quote(self) + " " + proc.Quote(prog) + " " + proc.Quote(data.Sent())
		err = r.Login.Try(ctx, func() (*exec.Cmd, string, error) {
			cmd := r.Login.Command(context.WithoutCancel(ctx), script)
			cmd.Args = outlastLease(cmd.Args, cmp.Or(lease, DefaultLease))
			if err := launch(cmd); err != nil {
				return cmd, c.firstStderr, err
			}
			return cmd, "", nil
		})
	}
	if err != nil {
		return nil, fmt.Errorf("host %s: %w", h.Name, err)
	}
	return c, nil
}

// launch starts c.cmd, and waits until the agent is ready. After an error no process is left.
func (c *Conn) launch(ctx context.Context, note func(string, ...any)) error {
	proc.InGroup(c.cmd)
	if err := c.start(note); err != nil {
		return fmt.Errorf("start the agent: %w", err)
	}
	if err := c.awaitReady(ctx); err != nil {
		c.Kill()
		c.wait()
		return err
	}
	c.ownsLogin.Store(true)
	return nil
}

// NewConn returns a connection to an agent that needs no process at this end, such as one of Supervise. Closing events
// must break the connection.
func NewConn(h hosts.Host, requests io.WriteCloser, events io.ReadCloser) *Conn {
	c := newConn(h)
	c.in = &sendQueue{to: requests}
	c.errs = events
	c.lines = bufio.NewReader(heartbeatReader{events, c.heartbeat.heard})
	return c
}

func newConn(h hosts.Host) *Conn {
	return &Conn{Host: h, IsOrigin: h.Local, opened: make(chan struct{}), readDone: make(chan struct{}), closed: make(chan struct{})}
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
		// A shutdown sends these signals to all processes, and ssh is needed until the last
		// worker has left.
		begin = func() error { return c.login.StartLasting(c.cmd) }
	}
	if err := begin(); err != nil {
		return err
	}
	c.in = &sendQueue{to: stdin}
	isNoise := c.login.NoiseFilter()
	c.notes.Go(func() {
		console.EachLine(stderr, func(line []byte) {
			text := strings.TrimSpace(string(line))
			if len(c.firstStderr) < console.MaxLine {
				c.firstStderr += text + "\n"
			}
			if isNoise(text) {
				return
			}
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
	e, err := c.await(ctx, evReady)
	if err != nil && ctx.Err() == nil {
		if t := doctor.Explain(c.Host.Name, err.Error()); t != nil {
			err = t
		}
		return fmt.Errorf("its agent cannot start: %w", err)
	} else if err != nil {
		return err
	}
	c.Env, c.Capacity = e.Env, e.Capacity
	c.KillsAtLogout = e.KillsAtLogout
	c.Addresses = e.Addresses
	c.Machine = e.Text
	c.Hardware = e.ID
	if f := strings.Fields(e.SSH); len(f) == 4 {
		c.client, c.Server = f[0], f[2]
	}
	return nil
}

// await discards events until one of the given kind arrives. The agent must be running no workers, since
// await kills it when ctx ends. If the agent exits by itself, the error is its last line on stderr.
func (c *Conn) await(ctx context.Context, kind string) (Event, error) {
	defer context.AfterFunc(ctx, c.Kill)()
	for {
		e, err := c.next()
		switch {
		case ctx.Err() != nil:
			return e, context.Cause(ctx)
		case err != nil:
			return e, errors.New(c.lastStderr(err))
		case e.Kind == kind:
			return e, nil
		}
	}
}

// AskDoctor sends a request of ringrun doctor and waits for the answer. After an error the agent is gone.
func (c *Conn) AskDoctor(ctx context.Context, r doctor.Request) (doctor.Reply, error) {
	c.Send(Request{Doctor: &r})
	e, err := c.await(ctx, evDoctor)
	if err != nil {
		return doctor.Reply{}, fmt.Errorf("the agent on host %s is lost: %w", c.Host.Name, err)
	}
	return *e.Doctor, nil
}

// Find asks for the jobs that the host knows. Call it before Open.
func (c *Conn) Find(ctx context.Context, q jobs.Query) ([]jobs.Found, error) {
	c.Send(Request{Find: &q})
	e, err := c.awaitAnswer(ctx, evFound)
	return e.Found, err
}

// Has reports whether the host has a file at each of the paths that are not empty. Call it before Open.
func (c *Conn) Has(ctx context.Context, paths ...string) (bool, error) {
	c.Send(Request{Check: paths})
	e, err := c.awaitAnswer(ctx, evChecked)
	return err == nil && e.Text == "", err
}

// awaitAnswer is await with a timeout.
func (c *Conn) awaitAnswer(ctx context.Context, kind string) (Event, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, answerWait, fmt.Errorf("no answer within %v", answerWait))
	defer cancel()
	e, err := c.await(ctx, kind)
	if err != nil {
		return e, fmt.Errorf("the agent on host %s is lost: %w", c.Host.Name, err)
	}
	return e, nil
}

// Open connects to the agent of a job. From then on the caller must Read and Beat.
func (c *Conn) Open(o Open) {
	c.answers = make(chan Event, 2) // one that has come too late, and the one that is awaited
	c.Send(Request{Open: &o})
	if !c.Host.Local && c.cmd != nil {
		c.mourner = startMourner(c)
	}
	close(c.opened)
}

// AwaitOpen waits until another goroutine has called Open. It returns ErrEnded if that has closed the connection instead.
func (c *Conn) AwaitOpen(ctx context.Context) error {
	select {
	case <-c.opened:
		return nil
	case <-c.closed:
		return ErrEnded
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

var eventHead = []byte(`{"kind":`)

// next reads an event. It skips what a login script prints, at any time and perhaps without a newline.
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

// lastStderr waits for the end of stderr, and returns the last line of the agent or ssh, or else err.
func (c *Conn) lastStderr(err error) string {
	late := time.AfterFunc(proc.KillWait, func() { c.errs.Close() }) // a helper of ssh may hold it open
	defer late.Stop()
	c.notes.Wait()
	whyEnded := c.login.WhyEnded()

	c.stderrMu.Lock()
	defer c.stderrMu.Unlock()
	if why := cmp.Or(c.stderr, whyEnded); why != "" {
		return why
	}
	if err == nil || errors.Is(err, io.EOF) || errors.Is(err, os.ErrClosed) {
		return "the agent exited"
	}
	return err.Error()
}

// Read calls f for each event until the agent is gone; the last event is EvLost.
func (c *Conn) Read(f func(Event)) {
	defer close(c.readDone)
	var behind int64 // how far the clock of the host is
	for {
		c.reading.Store(true)
		e, err := c.next()
		c.reading.Store(false)
		switch {
		case err != nil:
			c.in.close() // so that Close cannot send Request.Gone through what is left of the connection
			f(Event{Kind: EvLost, Text: c.lastStderr(err)})
			return
		case e.Kind == EvOpened:
			behind = time.Now().UnixMilli() - e.Time
			f(e)
		case e.Kind == evPaths:
			select {
			case c.answers <- e:
			default:
			}
		case e.Kind == evPiece:
			c.transfer.Load().deliver(e)
		case e.Kind != evAlive:
			e.Time += behind
			for i := range e.Files {
				e.Files[i].ClockLag = time.Duration(behind) * time.Millisecond
			}
			f(e)
		}
	}
}

// Send queues a request without blocking. Write errors are ignored: Read reports a lost agent.
func (c *Conn) Send(r Request) {
	c.in.put(append(encode(r), '\n'))
}

// Close ends the agent with its workers, unless it has another launcher or is detached. It waits for the process at
// this end of the connection, and kills one that is late. It may be called again, also concurrently.
func (c *Conn) Close() {
	c.Send(Request{Gone: true})
	c.mourner.dismiss()
	c.in.close()
	late := time.AfterFunc(c.closeTime(), c.Kill)
	defer late.Stop()
	c.wait()
}

// closeTime is how long an agent may take to end its workers and itself.
func (c *Conn) closeTime() time.Duration {
	wait := 2*proc.OrphanGrace + proc.KillWait + 2*proc.CrowdingOn(c.Capacity.Processors, c.Host.Slots)
	if c.Data.Sent() != "" && !c.silent.Load() { // it removes its copy of the project
		wait += tidyTime
	}
	return wait
}

// Kill ends the process at this end of the connection at once. If that is the agent, its guard kills the workers.
func (c *Conn) Kill() {
	if c.cmd == nil {
		c.errs.Close()
		return
	}
	_ = syscall.Kill(-c.cmd.Process.Pid, syscall.SIGKILL)
	c.closeLogin() // the link may be dead, and the next agent needs a new one
}

func (c *Conn) wait() { c.waited.Do(c.reap) }

func (c *Conn) reap() {
	defer close(c.closed)
	if c.cmd == nil {
		<-c.in.close()
		c.Kill()
		return
	}

	_ = c.cmd.Wait() // closes the pipes
	c.closeLogin()
	c.in.close()
	c.notes.Wait()
	if !c.Host.Local {
		c.guard.Release(c.cmd.Process.Pid)
	}
}

func (c *Conn) closeLogin() {
	if c.ownsLogin.Load() {
		c.login.Close()
	}
}

// Reached returns the addresses at which other hosts are known to reach c's host.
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

// Toward returns addresses of the other hosts.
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

// Leave closes the connection to an agent that has been sent Detach or Withdraw, and leaves the agent running.
func (c *Conn) Leave() {
	c.mourner.dismiss()
	sent := c.in.close()
	if c.Host.Local {
		select {
		case <-sent:
		case <-time.After(proc.KillWait): // the agent is not reading; it will exit at the end of its stdin
		}
		return
	}
	late := time.AfterFunc(c.closeTime(), c.Kill) // ssh, not the agent at its other end
	defer late.Stop()
	c.wait()
}

// ShutDown has the agent drain its workers as after SIGTERM. It waits for that, since the system may kill what the
// launcher leaves behind. grace is the workers' time to exit.
func (c *Conn) ShutDown(grace time.Duration) {
	c.Send(Request{Evict: "the host shuts down"})
	select {
	case <-c.readDone:
	case <-time.After(grace):
	}
	c.Close()
}

// Use makes the host's workers listen at an address. allowed are all that -network allows.
func (c *Conn) Use(at paths.Address, allowed []paths.Address) {
	c.At = at
	c.Own = "0.0.0.0"
	if i := slices.IndexFunc(allowed, func(a paths.Address) bool { return a.Iface != "" }); i >= 0 {
		c.Own = allowed[i].IP.String()
	}
}

// Bind returns the address at which workers on the host listen, and the one that they advertise if it
// differs. Both are empty if none was chosen.
func (c *Conn) Bind() (bind, advertise string) {
	switch {
	case !c.At.IP.IsValid():
		return "", ""
	case c.At.Iface == "": // At is the address of a router in front of the host
		return c.Own, c.At.IP.String()
	}
	return c.At.IP.String(), ""
}
