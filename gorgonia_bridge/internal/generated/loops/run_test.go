package loops

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest"
	"go.uber.org/zap/zaptest/observer"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/batches"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring/ringtest/memnet"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// A trial is one program with peers in this process, from its first launch to its last. It stands in for the launcher.
type trial struct {
	t *testing.T
	setting
	habits Habits

	logger   *zap.Logger
	warnings *observer.ObservedLogs
	// net is nil in real time.
	net *memnet.Net

	// running has the processes and the timers of a launch.
	running sync.WaitGroup

	// mu guards the fields below, and those of the processes.
	mu sync.Mutex
	// all has the processes of all launches, and launch is the last of those.
	all    []*process
	launch *launch
	// waiting are the faults that have not begun, and struck those that have happened.
	waiting []fault
	struck  []faultKind
	// isLeftOut is set if the run was not resumed; see mayResume.
	isLeftOut bool
}

// A launch is one start of all peers.
type launch struct {
	ctx       context.Context
	number    int
	processes []*process
	// checkpoints has a directory for each host. It is "" without any.
	checkpoints string

	// next is set by a fault that ends the launch.
	next *launch
	// resumers counts its initial peers, and step is that of the fault before it.
	resumers, step int
}

type process struct {
	id     string
	number int
	launch *launch
	host   string

	sockets *fusedSockets // nil in real time
	cancel  context.CancelFunc
	drain   func()
	// listens is closed when addr is set, or the process has ended.
	listens chan struct{}
	addr    string

	isNewcomer bool
	// hasState is set once it has the run's state, and fate once a fault has chosen it.
	hasState bool
	fate     faultKind
	wasCut   bool
	// isUnwanted is set for a newcomer that was still waiting when the run ended.
	isUnwanted bool

	// lastStep is that of its last moment, and passes has those before its passes.
	lastStep int
	passes   []Moment

	hasEnded bool
	result   Result
	err      error
}

// runWithPeers launches a program, and again after each fault that ends its run.
func runWithPeers(t *testing.T, h Habits, s setting) (r *trial) {
	play := func(t *testing.T) {
		r = &trial{t: t, setting: s, habits: h, waiting: s.faults}
		r.makeLogger()
		if !s.isReal {
			r.net = &memnet.Net{Latency: 100 * time.Microsecond}
		}

		l := &launch{resumers: s.peers}
		if s.resumes() {
			l.checkpoints = t.TempDir()
		}
		for ; l != nil; l = l.next {
			r.runLaunch(l)
			if l.next != nil && !r.mayResume(l.next) {
				l.next, r.isLeftOut = nil, true
			}
		}
	}

	if s.isReal {
		play(t)
	} else {
		peertest.Simulate(t, play)
	}
	return r
}

// mayResume is false if the program forgets a variable, and its checkpoint has nothing by which to notice that. Such a run goes on
// with another model, which is a limit of the design.
func (r *trial) mayResume(l *launch) bool {
	checkpoints, _ := filepath.Glob(filepath.Join(l.checkpoints, "*", "*.ckpt"))
	if len(checkpoints) == 0 {
		return true
	}

	dir, last := filepath.Split(slices.Max(checkpoints))
	_, err := os.Stat(filepath.Join(dir, "."+last+".next"))
	return r.habits.CanTell(l.step, err == nil)
}

func (r *trial) makeLogger() {
	var core zapcore.Core
	core, r.warnings = observer.New(zap.WarnLevel)
	if seeds.Told() {
		core = zapcore.NewTee(core, zaptest.NewLogger(r.t, zaptest.Level(zap.InfoLevel)).Core())
	}
	r.logger = zap.New(core)
}

// launchTime ends a launch that hangs.
const launchTime = 3 * time.Minute

func (r *trial) runLaunch(l *launch) {
	ctx, cancel := context.WithTimeout(r.t.Context(), launchTime)
	defer cancel()
	l.ctx = ctx

	r.mu.Lock()
	r.launch = l
	founder := r.start(false)
	r.mu.Unlock()

	<-founder.listens
	r.mu.Lock()
	for range l.resumers - 1 {
		r.start(false)
	}
	r.mu.Unlock()
	r.running.Wait()
}

// start adds a process to the launch. The caller holds mu.
func (r *trial) start(isNewcomer bool) *process {
	l := r.launch
	ctx, cancel := context.WithCancel(l.ctx)
	drained := make(chan struct{})
	p := &process{
		id: fmt.Sprintf("%c%d", 'p'+l.number, len(l.processes)), number: len(l.processes), launch: l, host: "127.0.0.1", isNewcomer: isNewcomer,
		cancel: cancel, drain: sync.OnceFunc(func() { close(drained) }), listens: make(chan struct{}),
	}
	if r.hasHosts {
		p.host = hostOf(p.number)
	}

	config := r.configOf(p)
	config.Drain = drained
	seed := int64(len(r.all))
	l.processes = append(l.processes, p)
	r.all = append(r.all, p)

	r.running.Go(func() {
		defer cancel()
		result, err := r.execute(ctx, p, config, seed)
		r.noteEnd(p, result, err)
	})
	return p
}

// hostOf returns an address of the network in memory.
func hostOf(process int) string { return fmt.Sprint("192.0.2.", 1+process) }

func (r *trial) configOf(p *process) elastic.Config {
	l := p.launch
	c := elastic.Config{
		Membership: membership.Config{ID: p.id, Run: fmt.Sprint("launch ", l.number), Secret: []byte("a secret of the test"), Found: p.number == 0},
		Size:       l.resumers,
		Shares:     r.shares,
		Logger:     r.logger.Named(p.id),
		Report:     reports{r, p},
	}
	if p.isNewcomer {
		c.Size = 1
	}
	for _, other := range l.processes {
		if other.addr != "" && !other.hasEnded && other.fate == "" {
			c.Membership.Join = append(c.Membership.Join, other.addr)
		}
	}

	if r.hasHosts {
		c.Host = p.host
	}
	if l.checkpoints != "" {
		c.Checkpoint = elastic.Checkpoint{Dir: filepath.Join(l.checkpoints, p.host), Every: r.every}
	}

	c.Membership.Bind = "127.0.0.1:0"
	if r.isReal {
		c.Silence = 20 * time.Second // a busy machine must not lose a peer
		return c
	}
	p.sockets = &fusedSockets{Host: r.net.Host(p.host, ""), blow: p.kill}
	c.Membership.Sockets, c.Membership.Bind = p.sockets, p.host+":0"
	return c
}

func (r *trial) execute(ctx context.Context, p *process, config elastic.Config, seed int64) (Result, error) {
	var options batches.Options
	if hasPerStep(r.habits) {
		options.PerStep = new(4)
	}
	ring := new(batches.Ring)
	if err := ring.Init(ctx, config, options); err != nil {
		return nil, err
	}

	visit := func(m Moment) {
		if ring.Current() {
			r.visit(p, m)
		}
	}
	return runAndClose(Process{Habits: r.habits, Ring: peerRing{ring}, Seeds: [2]int64{seed, seed}, Visit: visit}, ring.Close, ring.Panicked)
}

func (r *trial) noteEnd(p *process, result Result, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p.hasEnded, p.result, p.err = true, result, err
	if p.addr == "" {
		close(p.listens)
	}
	if p.sockets != nil {
		p.sockets.Kill()
	}
	r.logger.Info(fmt.Sprintf("%s has ended: %v", p.id, err))

	// As a launcher does, end the processes that wait for a run which is over.
	processes := p.launch.processes
	if !slices.ContainsFunc(processes, func(p *process) bool { return !p.hasEnded && (p.hasState || !p.isNewcomer) }) {
		for _, other := range processes {
			other.isUnwanted = !other.hasEnded || other.isUnwanted
			other.cancel()
		}
	}
}

// reports receives what a process reports to its launcher.
type reports struct {
	trial   *trial
	process *process
}

func (to reports) Write(line []byte) (int, error) {
	var e peertest.Event
	if err := json.Unmarshal(line, &e); err != nil {
		return 0, err
	}

	r, p := to.trial, to.process
	r.mu.Lock()
	defer r.mu.Unlock()
	switch event.Kind(e.Event) {
	case event.Listening:
		if p.addr == "" {
			close(p.listens)
		}
		p.addr = cmp.Or(e.Addr, p.addr)
	case event.HasState:
		p.hasState = true
	}
	return len(line), nil
}
