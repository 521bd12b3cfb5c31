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

// A Launch runs a Job on this machine. It starts a worker process for each peer, which calls
// Serve, sends it the job on its standard input, and reads results from its standard output.
type Launch struct {
	Peers     int
	Transport string      // "auto", "shm", "tcp" or "rtc"
	Codec     string      // one of codec.Names
	Hosts     int         // consecutive peers pretend to be on the same one of so many hosts; 0: on this one
	Netns     []Netns     // the peers are spread over these network namespaces, likewise; none: in ours
	On        []*lab.Host // or on these hosts, likewise
	Job       Job
	Command   []string  // of a peer
	Env       []string  // of a peer, on top of ours
	Seated    bool      // each peer keeps to one processor, as workers of ringrun do
	Stderr    io.Writer // what peers write there; default: ours
	Report    func(Result)
	Progress  func(string) // optional

	founding time.Duration // for the founder to say where it is; default 10 s
}

// A Netns is a network namespace and an address in it.
type Netns struct{ Name, Addr string }

// An order is what a worker reads from its standard input. The input stays open as
// long as the launching process lives.
type order struct {
	Peers int `json:"peers"`
	Job   Job `json:"job"`
}

// A launchEvent is what a worker writes to its standard output, one object a line.
type launchEvent struct {
	Result   *Result `json:"result,omitempty"`
	Progress string  `json:"progress,omitempty"`
	Error    string  `json:"error,omitempty"`
}

// Run starts the peers, the first as founder, the others when it listens, and
// waits for all of them. No peer outlives Run: when ctx ends or a peer fails the
// others are told to end, and killed if they do not. Should this process die,
// their standard input ends, which Serve watches.
func (l Launch) Run(ctx context.Context) error {
	if l.Peers < 1 {
		return fmt.Errorf("bench: %d peers, want at least 1", l.Peers)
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
	if addr, ok := g.founded(g.start(0, "")); ok {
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

// founded waits until the founder listens.
func (g *group) founded(ended <-chan struct{}) (addr string, ok bool) {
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

// peerName returns the name of peer i of so many; names sort as the numbers do.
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

// fail notes what went wrong and ends the others. What they report because of
// it only repeats the first error from the other side, and is left out.
func (g *group) fail(i int, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.errs) == 0 {
		g.errs = append(g.errs, fmt.Errorf("peer %s: %w", peerName(i, g.Peers), err))
	}
	g.stop(errFailed)
}

// peer runs one peer to its end. Its standard input is closed to tell it to end.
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
			err = fmt.Errorf("said %q, which is no line of a peer", s.Text())
			continue
		}
		g.pass(n)
		if n.Error != "" {
			err = errors.New(n.Error)
		}
	}
	return errors.Join(err, s.Err())
}

func (g *group) pass(n launchEvent) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if n.Progress != "" {
		g.Progress(n.Progress)
	}
	if n.Result != nil && g.Report != nil {
		g.Report(*n.Result)
	}
}

// graceTimeout is how long a peer may take to end when it is told to.
const graceTimeout = 3 * time.Second

// A worker is the process of a peer.
type worker struct {
	cmd    *exec.Cmd
	stdout io.Reader // one launchEvent a line
	events *os.File  // what elastic reports
	leave  func()    // gives back its processor, see Launch.Seated
}

// spawn starts peer i and tells it the job. When the group's context ends its
// standard input is closed, and a little later it is killed.
func (g *group) spawn(i int, founder string) (*worker, error) {
	input, err := json.Marshal(order{Peers: g.Peers, Job: g.Job})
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
	env := append(os.Environ(), g.Env...)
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

// addr returns where a peer listens.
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

// listen reads what elastic reports until the process ends, and passes on the
// first address at which it listens.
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

// ErrOrphan reports that whoever launched this peer is gone.
var ErrOrphan = errors.New("bench: the launcher is gone")

// Serve is the main function of a worker that Launch has started: it reads its job from in,
// joins the group that the environment describes, takes part, and writes its results
// to out. wrap, if not nil, stands between the job and the communicator.
// Serve ends when in does. When that happens before the job is done, exit is
// called first, because what Serve waits for may never come; it should end the
// process after a while.
func Serve(ctx context.Context, in io.Reader, out io.Writer, wrap func(Comm) Comm, exit func()) error {
	p := &peer{out: json.NewEncoder(out), wrap: wrap}
	lines := bufio.NewReader(in)
	line, err := lines.ReadBytes('\n')
	if err == nil {
		err = json.Unmarshal(line, &p.order)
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
	order
	wrap func(Comm) Comm

	mu  sync.Mutex // guards out
	out *json.Encoder
}

// end tells the launcher how it ended.
func (p *peer) end(err error) error {
	if err != nil {
		p.say(launchEvent{Error: err.Error()})
	}
	return err
}

func (p *peer) say(n launchEvent) {
	p.mu.Lock()
	defer p.mu.Unlock()
	_ = p.out.Encode(n) // if that fails the launcher is gone, and in has ended too
}

func (p *peer) report(r Result) { p.say(launchEvent{Result: &r}) }

// train runs the job as one step of training. The step is not repeated when the group
// changes: an interrupted measurement is an error.
func (p *peer) train(ctx context.Context, g *elastic.Group) error {
	if job := p.Job.Perceptron; job != nil {
		return job.Run(g, p.report)
	}
	if job := p.Job.Meeting; job != nil {
		return job.Run(ctx, g, p.Peers, p.report)
	}
	g.SetState(stateless{})
	var failed error
	_, err := g.Commit(ctx, func(c *allreduce.Comm, _ elastic.Weights) error {
		if m := g.Method(); m != nil { // in training it has the codec, and the communicator none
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
		return fmt.Errorf("bench: %d peers came together, want %d", c.Size(), p.Peers)
	}
	var measured Comm = c
	if p.wrap != nil {
		measured = p.wrap(c)
	}
	if p.Job.Sweep != nil {
		p.Job.Sweep.Alloc = alloc
	}
	return p.Job.Run(ctx, measured, p.report, func(s string) { p.say(launchEvent{Progress: s}) })
}

// stateless is the State of peers that hold nothing in common.
type stateless struct{}

func (stateless) Save(io.Writer) error { return nil }
func (stateless) Load(io.Reader) error { return nil }
