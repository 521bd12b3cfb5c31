package bench

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"sync"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/bench/machine"
	"github.com/ringrun/ringrun/elastic"
)

// A Launch runs a Job on this machine. It starts a worker process for each peer, writes the job to the worker's
// standard input, and reads results from its standard output, both as JSON. The worker's side is Serve, at the
// end of this file. Peer 0 is the founder: it starts the group, and the others join at its address.
type Launch struct {
	Peers     int
	Transport string      // "auto", "shm", "tcp" or "rtc"
	Codec     string      // one of codec.Names
	Hosts     int         // if > 0, the peers pretend to be on this many hosts, in consecutive blocks
	Netns     []Netns     // if set, the peers are spread over these network namespaces, likewise
	On        []*lab.Host // or over these simulated hosts
	Job       Job
	Command   []string  // the worker's command line; it must call Serve
	Seated    bool      // pin each worker to one CPU, as the ringrun launcher does
	Stderr    io.Writer // receives the workers' standard error; default os.Stderr
	Report    func(Result)
	Progress  func(string) // optional

	founding time.Duration // timeout for the founder to report its address; default 10 s
}

// A Netns is a network namespace and an address in it.
type Netns struct{ Name, Addr string }

// A jobMessage is the message that a worker reads from its standard input. The input then stays open as long
// as the launching process lives.
type jobMessage struct {
	Peers int `json:"peers"`
	Job   Job `json:"job"`
}

// A launchEvent is a message that a worker writes to its standard output, one JSON object per line.
type launchEvent struct {
	Result   *Result `json:"result,omitempty"`
	Progress string  `json:"progress,omitempty"`
	Error    string  `json:"error,omitempty"`
}

// Run starts the founder, starts the other peers once it listens, and waits for all of them. No peer
// outlives Run: when ctx ends or a peer fails, the workers' standard input is closed, and those that do
// not exit are killed. If this process dies, the input closes too, and Serve ends.
func (l Launch) Run(ctx context.Context) error {
	if l.Peers < 1 {
		return fmt.Errorf("bench: %d peers, expected at least 1", l.Peers)
	}
	if l.Stderr == nil {
		l.Stderr = os.Stderr
	}
	if l.Progress == nil {
		l.Progress = func(string) {}
	}
	l.founding = cmp.Or(l.founding, 10*time.Second)
	g := &group{Launch: l, run: "bench-" + randomHex(4), secret: randomHex(32), founder: make(chan string, 1)}
	g.ctx, g.stop = context.WithCancelCause(ctx)
	defer g.stop(nil)
	l.Progress(fmt.Sprintf("starting %d peers", l.Peers))
	if addr, ok := g.waitForFounder(g.start(0, "")); ok {
		for i := 1; i < l.Peers; i++ {
			g.start(i, addr)
		}
	}
	g.wait.Wait()
	if err := ctx.Err(); err != nil {
		return context.Cause(ctx)
	}
	return errors.Join(g.errs...)
}

// group is a Launch in progress.
type group struct {
	Launch
	run, secret string
	founder     chan string // gets the founder's address
	ctx         context.Context
	stop        context.CancelCauseFunc
	wait        sync.WaitGroup

	mu   sync.Mutex // guards errs
	errs []error
}

var errFailed = errors.New("bench: a peer failed")

// waitForFounder waits for the founder's address. ended is closed if the founder exits.
func (g *group) waitForFounder(ended <-chan struct{}) (addr string, ok bool) {
	t := time.NewTimer(g.founding)
	defer t.Stop()
	select {
	case addr = <-g.founder:
		return addr, true
	case <-g.ctx.Done():
	case <-ended:
		g.fail(0, errors.New("ended before it listened"))
	case <-t.C:
		g.fail(0, fmt.Errorf("does not listen after %v", g.founding))
	}
	return "", false
}

// peerName returns the name of peer i, zero-padded so that names sort numerically.
func peerName(i, peers int) string {
	return fmt.Sprintf("p%0*d", len(fmt.Sprint(peers-1)), i)
}

// start runs peer i in a goroutine of its own. The channel is closed when the
// peer has ended.
func (g *group) start(i int, founder string) <-chan struct{} {
	ended := make(chan struct{})
	g.wait.Go(func() {
		defer close(ended)
		if err := g.peer(i, founder); err != nil {
			g.fail(i, err)
		}
	})
	return ended
}

// fail records the first error and stops all peers. Later errors are consequences of the first, and are dropped.
func (g *group) fail(i int, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.errs) == 0 {
		g.errs = append(g.errs, fmt.Errorf("peer %s: %w", peerName(i, g.Peers), err))
	}
	g.stop(errFailed)
}

// peer runs the worker of peer i until it exits, and returns its error.
func (g *group) peer(i int, founder string) error {
	p, err := g.spawn(i, founder)
	if err != nil {
		return err
	}
	var events sync.WaitGroup
	events.Go(func() { p.listen(g.founder) })
	said := g.readEvents(p.stdout)
	err = p.cmd.Wait()
	p.leave()
	events.Wait()
	p.events.Close()
	if said != nil {
		return said
	}
	return err
}

// readEvents passes on the results and progress of a worker until it ends, and returns the error
// that it has reported.
func (g *group) readEvents(r io.Reader) error {
	s := bufio.NewScanner(r)
	s.Buffer(nil, 1<<20)
	var err error
	for s.Scan() {
		var n launchEvent
		if json.Unmarshal(s.Bytes(), &n) != nil {
			err = fmt.Errorf("printed %q, which is not a peer's message", s.Text())
			continue
		}
		g.forward(n)
		if n.Error != "" {
			err = errors.New(n.Error)
		}
	}
	return errors.Join(err, s.Err())
}

// forward hands an event to the Progress and Report callbacks, one at a time.
func (g *group) forward(n launchEvent) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if n.Progress != "" {
		g.Progress(n.Progress)
	}
	if n.Result != nil && g.Report != nil {
		g.Report(*n.Result)
	}
}

// graceTimeout is how long a worker may take to exit after its standard input is closed.
const graceTimeout = 3 * time.Second

// A worker is the process of a peer.
type worker struct {
	cmd    *exec.Cmd
	stdout io.Reader // one launchEvent a line
	events *os.File  // package elastic's event stream (RINGRUN_REPORT)
	leave  func()    // releases its CPU; see Launch.Seated
}

// spawn starts peer i and sends it the job. When the group's context ends, the worker's
// standard input is closed, and after graceTimeout it is killed.
func (g *group) spawn(i int, founder string) (*worker, error) {
	input, err := json.Marshal(jobMessage{Peers: g.Peers, Job: g.Job})
	if err != nil {
		return nil, err
	}
	command := g.Command
	if ns, ok := placeOf(g.Netns, i, g.Peers); ok {
		command = append([]string{"ip", "netns", "exec", ns.Name}, command...)
	}
	cmd := exec.CommandContext(g.ctx, command[0], command[1:]...)
	cmd.Env = g.env(i, founder)
	cmd.Stderr = g.Stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	cmd.Cancel = stdin.Close
	cmd.WaitDelay = graceTimeout
	p := &worker{cmd: cmd, stdout: stdout, leave: func() {}}
	start := func() (err error) { p.events, err = startReporting(cmd); return err }
	if h, ok := placeOf(g.On, i, g.Peers); ok {
		here := start
		start = func() error { return h.Do(here) }
	}
	if g.Seated {
		p.leave, err = machine.Seated(start)
	} else {
		err = start()
	}
	if err != nil {
		return nil, err
	}
	_, _ = stdin.Write(append(input, '\n')) // a worker that does not get this ends with an error
	return p, nil
}

// startReporting starts cmd with the end of a pipe as file descriptor 3, and
// returns the other end.
func startReporting(cmd *exec.Cmd) (*os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	cmd.ExtraFiles = []*os.File{w}
	err = cmd.Start()
	w.Close()
	if err != nil {
		r.Close()
		return nil, err
	}
	return r, nil
}

func (g *group) env(i int, founder string) []string {
	env := os.Environ()
	env = append(env,
		"RINGRUN_RUN="+g.run,
		"RINGRUN_SECRET="+g.secret,
		"RINGRUN_ID="+peerName(i, g.Peers)+"-"+randomHex(2),
		"RINGRUN_BIND="+net.JoinHostPort(g.addr(i), "0"),
		"RINGRUN_ADVERTISE=",
		"RINGRUN_FOUND=",
		"RINGRUN_JOIN=",
		fmt.Sprintf("RINGRUN_EXPECT=%d", g.Peers),
		"RINGRUN_MIN_N=1", // Serve itself measures with all peers or not at all
		"RINGRUN_TRANSPORT="+g.Transport,
		"RINGRUN_CODEC="+g.Codec,
		"RINGRUN_SILENCE="+cmp.Or(os.Getenv("RINGRUN_SILENCE"), "5s"), // peers may outnumber processors by far
		"RINGRUN_REPORT=3",
	)
	if g.Hosts > 0 {
		env = append(env, fmt.Sprintf("RINGRUN_HOST=host-%d", i*g.Hosts/g.Peers))
	}
	if i == 0 {
		return append(env, "RINGRUN_FOUND=1")
	}
	return append(env, "RINGRUN_JOIN="+founder)
}

// addr returns the IP address on which peer i listens.
func (g *group) addr(i int) string {
	if h, ok := placeOf(g.On, i, g.Peers); ok {
		return h.Addr.String()
	}
	ns, _ := placeOf(g.Netns, i, g.Peers)
	return cmp.Or(ns.Addr, "127.0.0.1")
}

// placeOf returns the place of peer i. Each place gets an equal share of consecutive peers.
func placeOf[T any](places []T, i, peers int) (place T, ok bool) {
	if len(places) == 0 {
		return place, false
	}
	return places[i*len(places)/peers], true
}

// listen reads the worker's elastic events until it exits, and offers the address of each
// "listening" event on addr.
func (p *worker) listen(addr chan<- string) {
	for dec := json.NewDecoder(p.events); ; {
		var e struct{ Event, Addr string }
		if dec.Decode(&e) != nil {
			return
		}
		if e.Event == "listening" {
			select {
			case addr <- e.Addr:
			default: // only the founder's first address is waited for
			}
		}
	}
}

func randomHex(bytes int) string {
	b := make([]byte, bytes)
	rand.Read(b) // never fails: see its documentation
	return hex.EncodeToString(b)
}

// ErrOrphan reports that the process that launched this worker has exited, or has closed the worker's input.
var ErrOrphan = errors.New("bench: the launcher is gone")

// Serve is the main function of a worker started by Launch. It reads the job from in, joins the group that the
// environment describes, runs the job, and writes results to out. If wrap is not nil, the job uses the
// communicator that wrap returns.
//
// If in reaches EOF before the job is done, Serve calls exit and cancels the job. The job may be blocked for
// good, so exit should end the process after a delay.
func Serve(ctx context.Context, in io.Reader, out io.Writer, wrap func(Comm) Comm, exit func()) error {
	p := &peer{out: json.NewEncoder(out), wrap: wrap}
	lines := bufio.NewReader(in)
	line, err := lines.ReadBytes('\n')
	if err == nil {
		err = json.Unmarshal(line, &p.jobMessage)
	}
	if err != nil {
		return p.end(fmt.Errorf("bench: read the job: %w", err))
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() { // ends with the process: nothing can interrupt its read
		_, _ = io.Copy(io.Discard, lines)
		if ctx.Err() == nil {
			exit()
			cancel(ErrOrphan)
		}
	}()
	cfg, err := elastic.FromEnv()
	if err != nil {
		return p.end(err)
	}
	return p.end(elastic.Run(ctx, cfg, p.train))
}

// peer is a Serve in progress.
type peer struct {
	jobMessage
	wrap func(Comm) Comm

	mu  sync.Mutex // guards out
	out *json.Encoder
}

// end reports err, if any, to the launcher, and returns it.
func (p *peer) end(err error) error {
	if err != nil {
		p.send(launchEvent{Error: err.Error()})
	}
	return err
}

func (p *peer) send(n launchEvent) {
	p.mu.Lock()
	defer p.mu.Unlock()
	_ = p.out.Encode(n) // if that fails the launcher is gone, and in has ended too
}

func (p *peer) report(r Result) { p.send(launchEvent{Result: &r}) }

// train runs the job as one step of training. The step is not repeated when the group
// changes: an interrupted measurement is an error.
func (p *peer) train(ctx context.Context, g *elastic.Group) error {
	g.SetState(stateless{})
	var failed error
	_, err := g.Commit(ctx, func(c *allreduce.Comm, _ elastic.Weights) error {
		if m := g.Method(); m != nil { // the codec was configured as a compression method, so c lacks it
			coder, err := codec.ByName(m.Name())
			if err != nil {
				failed = err
				return errInterrupted
			}
			c = c.With(coder)
		}
		if failed = p.measure(ctx, c, g.Alloc); failed != nil {
			return errInterrupted
		}
		return nil
	}, func() error { return nil })
	if failed != nil {
		return failed
	}
	return err
}

var errInterrupted = errors.New("bench: interrupted")

func (p *peer) measure(ctx context.Context, c *allreduce.Comm, alloc func(bytes int) []byte) error {
	if c.Size() != p.Peers {
		return fmt.Errorf("bench: %d peers joined, but %d were expected", c.Size(), p.Peers)
	}
	var measured Comm = c
	if p.wrap != nil {
		measured = p.wrap(c)
	}
	if p.Job.Sweep != nil {
		p.Job.Sweep.Alloc = alloc
	}
	return p.Job.Run(ctx, measured, p.report, func(s string) { p.send(launchEvent{Progress: s}) })
}

// stateless is the State of peers that share no model.
type stateless struct{}

func (stateless) Save(io.Writer) error { return nil }
func (stateless) Load(io.Reader) error { return nil }
