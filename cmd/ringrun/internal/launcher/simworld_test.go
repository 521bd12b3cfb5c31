package launcher

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// A world runs the real launchers and agents, with their real journals, under synctest. Hosts, connections and workers
// are simulated; simpeers_test.go has the workers.
//
// A seed fixes the world's choices, but not the order of goroutines or the jitter of the backoff. So tests check what must
// hold in any order, and a failure prints all that has happened.
type world struct {
	*testing.T
	random *rand.Rand
	dir    string
	log    *os.File
	began  time.Time

	// mu guards the world. The test holds it, except while time passes.
	mu        sync.Mutex
	hosts     []*simHost // the first is a laptop, without slots
	launchers []*simLauncher
	wires     []*wire
	group

	opts    options
	charter jobs.Charter

	wasStopped bool // somebody has asked the run to stop
	mayEnd     bool // a launcher was killed, or the test is over
}

type simHost struct {
	name  string
	ip    netip.Addr
	slots int
	side  int // hosts reach each other if they are on the same one
	disk  string
	agent *simAgent // nil: there is none

	isOff     bool
	shutsDown bool
	sshError  error // with which logins fail
	refusal   error // with which its agent cannot start workers
}

// A simAgent is the agent.System of one agent process.
type simAgent struct {
	*world
	host      *simHost
	listener  *simListener
	terminate chan os.Signal
	exited    chan struct{}
}

type simLauncher struct {
	job     *job
	host    *simHost
	signals chan syscall.Signal

	isDead   bool // its goroutines cannot be killed, so they are cut off from the world
	hasEnded bool
	status   int
}

const simTick = 250 * time.Millisecond

// simulate calls play with a world whose hosts have so many slots each.
func simulate(t *testing.T, seed uint64, slots []int, play func(*world)) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	t.Setenv("SLURM_JOB_ID", "")
	for _, name := range []string{"HOME", "XDG_STATE_HOME", "XDG_CACHE_HOME", "XDG_RUNTIME_DIR"} {
		t.Setenv(name, "") // all hosts would share these folders
	}
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()

	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, random: rand.New(rand.NewPCG(seed, 1)), dir: dir, log: log, began: time.Now()}
		for i, n := range append([]int{0}, slots...) {
			ip := netip.AddrFrom4([4]byte{127, 0, 1, byte(i)})
			w.hosts = append(w.hosts, &simHost{name: fmt.Sprint("h", i), ip: ip, slots: n, disk: w.newDisk()})
		}
		w.opts.settings().Defaults()
		w.opts.prog = "prog"
		w.opts.worker.MinSize = 1
		w.opts.worker.Grace = 5 * time.Second
		w.opts.rankGrace = 5 * time.Second

		w.mu.Lock()
		defer w.close()
		play(w)
	})
}

// close ends all goroutines.
func (w *world) close() {
	if w.Failed() || seeds.Told() {
		w.Log("\n" + w.transcript())
	}

	w.mayEnd = true
	for _, h := range w.hosts {
		w.powerOff(h)
	}
	w.mu.Unlock()
	time.Sleep(time.Hour)
}

func (w *world) logf(format string, args ...any) {
	fmt.Fprintf(w.log, "%9v  %s\n", time.Since(w.began).Round(time.Millisecond), fmt.Sprintf(format, args...))
}

// transcript returns what has happened, with the messages of all launchers.
func (w *world) transcript() string {
	text, _ := io.ReadAll(io.NewSectionReader(w.log, 0, 1<<30))
	return string(text)
}

func (w *world) newDisk() string {
	dir, err := os.MkdirTemp(w.dir, "disk")
	if err != nil {
		w.Fatal(err)
	}
	return dir
}

// sleep lets the supervisors run.
func (w *world) sleep(d time.Duration) {
	w.mu.Unlock()
	time.Sleep(d)
	synctest.Wait()
	w.mu.Lock()
}

// until lets time pass, and reports whether a condition has come to hold within the limit.
func (w *world) until(limit time.Duration, holds func() bool) bool {
	for end := time.Now().Add(limit); time.Now().Before(end) && !holds(); {
		w.movePeers()
		w.sleep(simTick)
	}
	return holds()
}

func (w *world) pass(d time.Duration) { w.until(d, func() bool { return false }) }

func (h *simHost) reaches(other *simHost) bool {
	return !h.isOff && !other.isOff && h.side == other.side
}

// launch starts the job from a host.
func (w *world) launch(from *simHost) *simLauncher {
	o := w.opts
	for i, h := range w.hosts[1:] {
		o.hosts = append(o.hosts, hosts.Host{Name: h.name, Slots: h.slots, Local: h == from})
		o.place = append(o.place, slices.Repeat([]int{i}, h.slots)...)
	}
	o.n = len(o.place)

	cred := runs.Credential{Secret: []byte("the secret of the simulation")}
	j := newJob(o, cred, runs.Records{}, console.NewPrinter(w.log, w.log))
	j.charter = o.newCharter(cred)
	j.charter.Origin = from.name
	l := &simLauncher{job: j, host: from}
	for i, h := range o.hosts {
		j.conns = append(j.conns, w.connect(l, h, w.hosts[i+1]))
	}

	w.runLauncher(l)
	w.charter = j.charter
	return l
}

// attach is ringrun attach on a host.
func (w *world) attach(from *simHost) *simLauncher {
	a := &attachment{out: console.NewPrinter(w.log, w.log)}
	a.found.Charter = w.charter
	a.found.Update(w.launchers[0].job.charter)
	a.found.Term = w.launchers[len(w.launchers)-1].job.term
	if !slices.ContainsFunc(w.hosts, func(h *simHost) bool { return h.agent != nil && from.reaches(h) }) {
		a.found.Private = nil
	}

	o, cred, err := optionsOf(a.found.Charter)
	if err != nil {
		w.Fatal(err)
	}
	l := &simLauncher{job: a.newJob(o, cred, runs.Records{}), host: from}
	w.runLauncher(l)
	return l
}

func (w *world) runLauncher(l *simLauncher) {
	number := len(w.launchers)
	w.logf("launcher %d starts on %s", number, l.host.name)
	w.launchers = append(w.launchers, l)

	l.signals = make(chan syscall.Signal, 16)
	l.job.scheduler.startAgent = func(_ context.Context, h hosts.Host, _ jobs.Host) (*agent.Conn, error) { return w.login(l, h) }
	l.job.system = system{
		peers: func(runs.Credential) *runs.Client { return w.clientOn(l.host) },
		machine: func(jobs.Charter, context.Context) jobs.Machine {
			return jobs.Machine{Name: l.host.name, Posts: []string{l.host.name}}
		},
		shutsDown: func() (bool, bool) { return false, false },
	}

	go func() {
		status := statusOf(l.job.loop(l.signals))
		w.mu.Lock()
		defer w.mu.Unlock()
		if l.isDead {
			return
		}

		w.logf("launcher %d exits with status %d", number, status)
		l.hasEnded = true
		l.status = status
		if status == 0 && !l.job.detached && !w.isSuccess() {
			w.Errorf("launcher %d reports success, but the run is unfinished and nobody has stopped it", number)
		}
	}()
	w.sleep(time.Millisecond)
}

func (l *simLauncher) lives() bool { return !l.isDead && !l.hasEnded }

func (l *simLauncher) signal(all ...syscall.Signal) {
	for _, s := range all {
		select {
		case l.signals <- s:
		default:
		}
	}
}

// login is ssh.
func (w *world) login(l *simLauncher, listed hosts.Host) (*agent.Conn, error) {
	time.Sleep(300 * time.Millisecond)
	w.mu.Lock()
	defer w.mu.Unlock()

	h := w.hosts[slices.IndexFunc(w.hosts, func(h *simHost) bool { return h.name == listed.Name })]
	switch {
	case l.isDead, h.shutsDown, !l.host.reaches(h):
		return nil, errors.New("no route to host")
	case h.sshError != nil:
		return nil, h.sshError
	}
	return w.connect(l, listed, h), nil
}

func (w *world) connect(l *simLauncher, listed hosts.Host, h *simHost) *agent.Conn {
	wire := newWire(l, h)
	w.wires = append(w.wires, wire)
	go w.serve(wire)

	c := agent.NewConn(listed, writeHalf{wire.near}, wire.near)
	c.Machine = h.name
	c.At = paths.Address{IP: h.ip, Iface: "eth0"}
	return c
}

// serve hands a connection to the host's agent when its first request arrives, or starts that agent.
func (w *world) serve(wire *wire) {
	for {
		if _, err := wire.far.Read(nil); err != nil {
			return
		}

		w.mu.Lock()
		a := wire.host.agent
		if a == nil {
			w.startAgent(wire)
			w.mu.Unlock()
			return
		}
		wire.agent = a
		w.mu.Unlock()

		select {
		case a.listener.calls <- wire.far:
			return
		case <-a.exited:
		}
	}
}

func (w *world) startAgent(first *wire) {
	h := first.host
	a := &simAgent{
		world: w, host: h, terminate: make(chan os.Signal, 2), exited: make(chan struct{}),
		listener: &simListener{calls: make(chan net.Conn), closed: make(chan struct{})},
	}
	h.agent = a
	first.agent = a
	post := &jobs.Post{Dir: h.disk, Listener: a.listener}
	w.logf("an agent starts on %s", h.name)

	go func() {
		defer close(a.exited)
		_ = agent.Supervise(a, post, first.far, a.terminate) // a launcher sees only that the connection ends
		w.mu.Lock()
		defer w.mu.Unlock()
		a.vanish()
	}()
}

// vanish does what the end of an agent's process does: its connections close, and its guard kills the workers.
func (a *simAgent) vanish() {
	if a.host.agent == a {
		a.logf("the agent on %s is gone", a.host.name)
		a.host.agent = nil
	}
	for _, wire := range a.wires {
		if wire.agent == a {
			wire.far.Close()
		}
	}
	for _, p := range a.peers {
		if p.agent == a {
			p.exit(0, syscall.SIGKILL)
		}
	}
}

// killAgent is SIGKILL. The agent's goroutines end in order instead, but what they write goes to a disk that is thrown away.
func (w *world) killAgent(h *simHost) {
	a := h.agent
	if a == nil {
		return
	}

	disk := w.newDisk()
	if err := os.CopyFS(disk, os.DirFS(h.disk)); err != nil {
		w.Fatal(err)
	}
	h.disk = disk
	a.vanish()
	a.terminate <- syscall.SIGTERM
}

// killLauncher is SIGKILL, and does what the mourners do.
func (w *world) killLauncher(l *simLauncher) {
	w.logf("launcher %d is gone", slices.Index(w.launchers, l))
	l.isDead = true
	for _, wire := range w.wires {
		if wire.launcher == l {
			fmt.Fprintln(wire.near, `{"gone":true}`)
			wire.near.Close()
		}
	}
	l.signal(syscall.SIGINT, syscall.SIGINT, syscall.SIGINT, syscall.SIGINT)
}

func (w *world) powerOff(h *simHost) {
	w.logf("%s loses its power", h.name)
	h.isOff = true
	h.shutsDown = false
	for _, wire := range w.wires {
		if wire.host == h || wire.launcher.host == h {
			wire.update(func() { wire.isDead = true })
		}
	}

	w.killAgent(h)
	for _, wire := range w.wires {
		if wire.host == h {
			wire.far.Close()
		}
	}
	for _, l := range w.launchers {
		if l.host == h && l.lives() {
			w.killLauncher(l)
		}
	}
}

// shutDown ends hosts as systemd does: all processes get SIGTERM and SIGHUP, and some seconds.
func (w *world) shutDown(all ...*simHost) {
	for _, h := range all {
		w.logf("%s shuts down", h.name)
		h.shutsDown = true
		if h.agent != nil {
			h.agent.terminate <- syscall.SIGTERM
		}
		for _, p := range w.peers {
			if p.host == h && (p.phase != dead || time.Since(p.until) <= time.Second) {
				p.wentWithHost = true
				p.signal(syscall.SIGTERM)
			}
		}
		for _, l := range w.launchers {
			if l.host == h && l.lives() {
				// A launcher that knows of nothing that could go on takes the signal as a request.
				w.wasStopped = w.wasStopped || !l.job.run.Founded || !l.job.trainsElsewhere()
				l.signal(syscall.SIGTERM, syscall.SIGHUP)
			}
		}
	}

	w.pass(8 * time.Second)
	for _, h := range all {
		w.powerOff(h)
	}
}

// move puts a host on a side of the network, and boots it if it is off. Side 0 is the usual one.
func (w *world) move(h *simHost, side int) {
	if h.isOff || h.side != side {
		w.logf("%s is up, on side %d", h.name, side)
	}
	h.isOff = false
	h.side = side
	for _, wire := range w.wires {
		wire.update(func() { wire.isStalled = !wire.launcher.host.reaches(wire.host) })
	}
}

// closeConnections does what a jump host does that is restarted.
func (w *world) closeConnections() {
	w.logf("all ssh connections are closed")
	for _, wire := range w.wires {
		if wire.launcher.host != wire.host {
			wire.reset()
		}
	}
}

// isQuiet reports whether no process is left.
func (w *world) isQuiet() bool {
	return !slices.ContainsFunc(w.launchers, (*simLauncher).lives) && !slices.ContainsFunc(w.hosts, func(h *simHost) bool { return h.agent != nil })
}
