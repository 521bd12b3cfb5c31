package elastic

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"iter"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest/memnet"
	"go.uber.org/zap"
)

// TestMain lets more tests run at once than there are processors, unless -parallel says otherwise: those in real
// time mostly wait.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", fmt.Sprint(max(8, runtime.GOMAXPROCS(0)))); err != nil {
		panic(err)
	}
	m.Run()
}

var errKilled = errors.New("killed by the test")

// A counter is a model whose parameter i counts how often sample i was consumed
// by a committed step: the simplest one that shows a lost or repeated sample.
type counter struct {
	counts []float64
	marks  float64 // a parameter that differs between peers until it is shared
}

func (c *counter) Save(w io.Writer) error {
	return binary.Write(w, binary.LittleEndian, append(slices.Clone(c.counts), c.marks))
}

func (c *counter) Load(r io.Reader) error {
	all := make([]float64, len(c.counts)+1)
	if err := binary.Read(r, binary.LittleEndian, all); err != nil {
		return err
	}
	copy(c.counts, all)
	c.marks = all[len(all)-1]
	return nil
}

// A peer is one member of a test's group.
type peer struct {
	id       string
	samples  Samples
	model    counter
	steps    uint64
	size     int       // of the group, when its own loop ended
	sum      []float64 // what was reduced last
	retries  uint64
	drained  bool
	complete bool // when the loop had ended
	err      error
	began    chan struct{}      // closed when it trains
	cancel   context.CancelFunc // as SIGTERM does
	done     chan struct{}
	sockets  *memnet.Host // nil in real time

	mu sync.Mutex
	g  *Group
}

// kill ends a peer as SIGKILL would: its sockets close, and it says nothing.
func (p *peer) kill() {
	if p.sockets != nil {
		p.sockets.Kill()
	}

	p.mu.Lock()
	g := p.g
	p.mu.Unlock()
	g.mu.Lock()
	s := g.session
	g.mu.Unlock()
	s.Close()
	if gen := g.current(); gen != nil {
		gen.comm.Close()
	}
}

// awaitChange waits until this peer can change to a view after epoch at the end of
// the step, or has.
func (p *peer) awaitChange(ctx context.Context, epoch uint64) {
	for {
		p.g.mu.Lock()
		there, changed := p.g.nextReady >= epoch || p.g.notInNext || p.g.now.view.Epoch >= epoch || p.g.err != nil, p.g.changed
		p.g.mu.Unlock()
		if there {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// simulate runs a test in virtual time. The peers of its clusters have a network in memory, and the users' defaults.
func simulate(t *testing.T, test func(t *testing.T)) {
	memnet.Run(t, func(t *testing.T, _ *memnet.Net) { test(t) })
}

// A cluster runs peers of one group in this process. Outside of simulate they have real sockets and shared memory.
type cluster struct {
	t       *testing.T
	ctx     context.Context
	net     *memnet.Net // nil in real time
	spread  bool        // on net each peer has its own address; default: all are on one machine
	samples Samples
	secret  []byte
	addr    chan string                      // of the founder
	at      func(p *peer, shard Shard) error // called before each pass
	inside  func(p *peer, step uint64)       // called between reduce and apply
	applied func(p *peer, step uint64)       // called when parameters have changed
	before  func(p *peer) error              // called before each reduction
	after   func(p *peer, step uint64) error // called after each that succeeded
	heard   func(p *peer, e event.Event)     // called on every report
	state   func(p *peer) State              // default: the model
	stops   func(p *peer, shard Shard) bool  // whether a loop ends before a pass; default: when there are no more
	calls   int                              // loops over Shards, one after another; default 1
	loop    func(ctx context.Context, g *Group, p *peer) error
	end     func(ctx context.Context, g *Group, p *peer) error // called when the loop has ended
	room    int                                                // processors for the peers of a host; 0: nobody is in reserve
	shares  string                                             // Config.Shares
	minimum int                                                // Config.MinSize
	hosts   []string                                           // Config.Host of peer 0, 1, …, and again
	order   string                                             // Config.Order
	measure func(ctx context.Context, comm *allreduce.Comm, leaders []int) ([][]ring.Way, error)
	tap     *tap                              // sees every frame
	buckets int                               // in which gradients travel; default 1
	grace   time.Duration                     // Config.Grace
	vector  func(g *Group, p *peer) []float64 // what is reduced, at least of one element for each sample; default: not in the arena
	silence time.Duration                     // Config.Silence
	diverge string                            // Config.OnDivergence
	audit   string                            // Config.Audit
	checks  bool                              // peers compare what they reduce, and marks every 4 steps
	config  func(i int, cfg *Config)          // called before each start
	loads   func(p *peer) time.Duration       // how long a peer takes before it calls Run; default: no time

	recent recentEvents

	mu    sync.Mutex // guards peers while some are started in the background
	peers []*peer
}

const (
	noSilence = 20 * time.Second       // a Silence that is longer than any machine pauses
	latency   = 100 * time.Microsecond // of the simulated network, so that steps take time
	hangTime  = 3 * time.Minute        // after which a test hangs
)

func newCluster(t *testing.T, s Samples) *cluster {
	ctx, cancel := context.WithTimeout(t.Context(), hangTime)
	t.Cleanup(cancel)
	c := &cluster{t: t, ctx: ctx, samples: s, secret: []byte("a secret of the test"), addr: make(chan string, 1)}
	c.recent.logAfter(t, hangTime-10*time.Second) // before the deadline wakes the goroutines

	if memnet.IsVirtualTime() {
		c.net = &memnet.Net{Latency: latency}
	} else { // a busy machine must not lose a peer, skip one, or change the parts
		c.silence = noSilence
		c.shares = "even"
	}
	return c
}

// address returns the address of peer i on the simulated network.
func (c *cluster) address(i int) string {
	if !c.spread {
		return "127.0.0.1"
	}
	return fmt.Sprint("10.0.0.", 1+i)
}

// cut drops all packets between two sides of a spread cluster, until heal is called.
func (c *cluster) cut(left, right []int) (heal func()) {
	var heals []func()
	for _, p := range left {
		for _, q := range right {
			a, b := c.address(p), c.address(q)
			heals = append(heals, c.net.Break(a, b, memnet.DropAll), c.net.Break(b, a, memnet.DropAll))
		}
	}
	return func() {
		for _, heal := range heals {
			heal()
		}
	}
}

// number is that of a peer by its ID, whenever it has started anew.
func number(id string) int {
	base, _, _ := strings.Cut(strings.TrimPrefix(id, "p"), "-")
	n, err := strconv.Atoi(base)
	if err != nil {
		panic("no number in " + id)
	}
	return n
}

func (c *cluster) host(i int) string {
	if len(c.hosts) == 0 {
		return ""
	}
	return c.hosts[i%len(c.hosts)]
}

// Events is a launcher that hears what a peer reports.
type events func(e event.Event)

func (f events) Write(b []byte) (int, error) {
	var e event.Event
	if err := json.Unmarshal(b, &e); err != nil {
		return 0, err
	}
	f(e)
	return len(b), nil
}

// start adds a peer. The first founds the group, with size peers to wait for.
func (c *cluster) start(size int) *peer { return c.startAs(size, func(*peer) {}) }

// startAs adds one that is changed before it starts.
func (c *cluster) startAs(size int, change func(p *peer)) *peer {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := len(c.peers)
	p := &peer{id: fmt.Sprintf("p%d-0", i), samples: c.samples, began: make(chan struct{}), done: make(chan struct{}), model: counter{make([]float64, c.samples.Count), float64(i)}}
	cfg := Config{
		Membership: membership.Config{ID: p.id, Run: "test", Secret: c.secret, Found: i == 0},
		Size:       size,
		MinSize:    c.minimum,
		Grace:      c.grace,

		Dealing:      Dealing{Shares: c.shares},
		Host:         c.host(i),
		Order:        c.order,
		hooks:        hooks{measure: c.measure, processors: func() int { return c.room }},
		Audit:        c.audit,
		VerifyEvery:  4,
		OnDivergence: c.diverge,
		Silence:      c.silence,
		Logger:       zap.NewNop().WithOptions(zap.Development()), // what cannot be panics
	}
	if c.net != nil {
		p.sockets = c.net.Host(c.address(i), "")
		cfg.Membership.Sockets = p.sockets
		cfg.Membership.Bind = c.address(i) + ":0"
	}
	change(p)
	if c.tap != nil {
		cfg.wrap = c.tap.wrap(p)
	}
	cfg.Report = events(func(e event.Event) {
		c.recent.add(p.id, e)
		if i == 0 && e.Kind == "listening" && e.ID == p.id { // and not when it joins again
			c.addr <- e.Addr
		}
		if c.heard != nil {
			c.heard(p, e)
		}
	})
	if i > 0 {
		addr := <-c.addr
		c.addr <- addr
		cfg.Membership.Join = []string{addr}
		for _, q := range c.peers { // the founder may be gone by now
			q.mu.Lock()
			if q.g != nil {
				cfg.Membership.Join = append(cfg.Membership.Join, q.g.node().Addr())
			}
			q.mu.Unlock()
		}
	}
	if c.config != nil {
		c.config(i, &cfg)
	}
	c.peers = append(c.peers, p)
	ctx, cancel := context.WithCancel(c.ctx)
	p.cancel = cancel
	go func() {
		defer close(p.done)
		defer cancel()
		if c.loads != nil {
			select {
			case <-time.After(c.loads(p)):
			case <-ctx.Done():
			}
		}
		p.err = Run(ctx, cfg, func(ctx context.Context, g *Group) error { return c.train(ctx, g, p) })
	}()
	return p
}

func (c *cluster) train(ctx context.Context, g *Group, p *peer) error {
	p.mu.Lock()
	p.g = g
	p.mu.Unlock()
	close(p.began)
	g.SetState(&p.model)
	if c.state != nil {
		g.SetState(c.state(p))
	}
	if c.loop != nil {
		return c.loop(ctx, g, p)
	}
	grad := make([]float64, p.samples.Count)
	long := make([]float64, p.samples.Count)
	if c.vector != nil {
		long = c.vector(g, p)
	}
	sum := long[:p.samples.Count]
	p.sum = sum
	if c.checks {
		g.SetCheck(p.check())
	}
	for shard, err := range c.shards(ctx, g, p) {
		if err != nil {
			return err
		}
		if c.stops != nil && c.stops(p, shard) {
			break
		}
		if c.at != nil {
			if err := c.at(p, shard); err != nil {
				return err
			}
		}
		for _, s := range shard.Samples {
			grad[s]++
		}
		if !shard.Last {
			continue
		}
		_, err := g.Commit(ctx, func(comm *allreduce.Comm, w Weights) error {
			copy(sum, grad)
			if c.before != nil {
				if err := c.before(p); err != nil {
					return err
				}
			}
			err := c.reduce(ctx, comm, long)
			if err == nil && c.after != nil {
				err = c.after(p, g.Steps())
			}
			return err
		}, func() error {
			if c.inside != nil {
				c.inside(p, g.Steps())
			}
			for i, x := range sum {
				p.model.counts[i] += x
			}
			p.model.marks = p.model.marks*0.5 + 1
			if c.applied != nil {
				c.applied(p, g.Steps())
			}
			return nil
		})
		if err != nil {
			return err
		}
		clear(grad)
	}
	p.steps, p.retries, p.drained, p.complete = g.Steps(), g.Retries(), g.Drained(), g.Complete()
	if c.end != nil {
		return c.end(ctx, g, p)
	}
	return nil
}

// shards are those of all calls.
func (c *cluster) shards(ctx context.Context, g *Group, p *peer) iter.Seq2[Shard, error] {
	return func(yield func(Shard, error) bool) {
		for range max(c.calls, 1) {
			for shard, err := range g.Shards(ctx, p.samples) {
				if !yield(shard, err) {
					return
				}
			}
		}
	}
}

// reduce adds up the gradients, in buckets that are all under way at once.
func (c *cluster) reduce(ctx context.Context, comm *allreduce.Comm, sum []float64) error {
	var works []*allreduce.Work
	for i := range max(c.buckets, 1) {
		lo, hi := ring.Chunk(len(sum), max(c.buckets, 1), i)
		works = append(works, comm.Start(allreduce.Of(sum[lo:hi]), allreduce.Sum))
	}
	var first error
	for _, w := range works {
		if err := w.Wait(ctx); err != nil && first == nil {
			first = err
		}
	}
	return first
}

// wait waits until no peer runs and none was started meanwhile.
func (c *cluster) wait() {
	for i := 0; ; i++ {
		c.mu.Lock()
		if i == len(c.peers) {
			c.mu.Unlock()
			return
		}
		p := c.peers[i]
		c.mu.Unlock()
		<-p.done
	}
}

// check waits for the peers that were not killed and compares what they hold.
func (c *cluster) check(killed ...*peer) {
	c.t.Helper()
	c.wait()
	var first *peer
	for _, p := range c.peers {
		if slices.Contains(killed, p) {
			continue
		}
		if p.err != nil {
			c.t.Errorf("%s: %v", p.id, p.err)
			continue
		}
		for s, n := range p.model.counts {
			if n != float64(c.samples.Epochs) {
				c.t.Fatalf("%s: sample %d was consumed %v times in %d epochs", p.id, s, n, c.samples.Epochs)
			}
		}
		if first == nil {
			first = p
		}
		if p.model.marks != first.model.marks || p.steps != first.steps {
			c.t.Errorf("%s ends with %v after %d steps, %s with %v after %d", p.id, p.model.marks, p.steps, first.id, first.model.marks, first.steps)
		}
	}
	if first == nil && !c.t.Failed() {
		c.t.Error("nobody is left")
	}
}

var someSamples = Samples{Count: 500, Batch: 32, Shard: 4, Epochs: 3, Seed: 1}

func TestPeersTrainTogether(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, 2, 3, 5} {
		t.Run(fmt.Sprintf("peers=%d", n), func(t *testing.T) {
			c := newCluster(t, someSamples)
			c.shares = "auto"
			for range n {
				c.start(n)
			}
			c.check()
			if got := c.peers[0].steps; got != 3*16 {
				t.Errorf("%d steps, want 48: with 500 samples in batches of 32, 16 an epoch", got)
			}
		})
	}
}

// Any peer dies, at a random moment of a random step: before it computes, before
// it reduces, or after the reduction and before the step is applied.
//
// Promise: every sample once.
func TestDeath(t *testing.T) {
	t.Parallel()
	for _, n := range []int{2, 3, 4} {
		for victim := range n {
			t.Run(fmt.Sprintf("peers=%d/victim=%d", n, victim), func(t *testing.T) {
				simulate(t, func(t *testing.T) {
					rng := rand.New(rand.NewPCG(uint64(n), uint64(victim)))
					when, inside := uint64(3+rng.IntN(30)), rng.IntN(2) == 0
					c := newCluster(t, someSamples)
					c.at = func(p *peer, shard Shard) error {
						if !inside && p == c.peers[victim] && shard.Step == when {
							p.kill()
							return errKilled
						}
						return nil
					}
					var once sync.Once
					c.inside = func(p *peer, step uint64) {
						if inside && p == c.peers[victim] && step == when {
							once.Do(p.kill)
						}
					}
					for range n {
						c.start(n)
					}
					c.check(c.peers[victim])
				})
			})
		}
	}
}

func TestAllButOneDieAtOnce(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		var wg sync.WaitGroup
		wg.Add(3)
		c.at = func(p *peer, shard Shard) error {
			if p != c.peers[2] && shard.Step == 7 {
				wg.Done()
				wg.Wait()
				p.kill()
				return errKilled
			}
			return nil
		}
		for range 4 {
			c.start(4)
		}
		c.check(c.peers[0], c.peers[1], c.peers[3])
	})
}

// A peer that starts later gets the state and takes part until the end.
func TestJoin(t *testing.T) {
	t.Parallel()
	c := newCluster(t, someSamples)
	var once sync.Once
	started, joined := make(chan struct{}), make(chan struct{})
	var worked atomic.Bool
	c.at = func(p *peer, shard Shard) error {
		if p.id == "p2-0" && len(shard.Samples) > 0 {
			worked.Store(true)
		}
		if shard.Step == 5 {
			once.Do(func() { close(started) })
		}
		if shard.Step == 20 && p.id != "p2-0" { // so that it does not come too late
			<-joined
		}
		if shard.Step >= 20 && p.id != "p2-0" {
			p.awaitChange(c.ctx, 3)
		}
		return nil
	}
	var mu sync.Mutex // guards there
	there := map[string]bool{}
	c.heard = func(p *peer, e event.Event) {
		mu.Lock()
		defer mu.Unlock()
		if len(there) < 3 && (e.Kind == "view" && len(e.Peers) == 3 || e.Kind == "failed") {
			if there[p.id] = true; len(there) == 3 { // all know: nobody can end without the latecomer
				close(joined)
			}
		}
	}
	c.start(2)
	c.start(2)
	<-started
	late := c.start(2)
	<-late.done
	c.check()
	if !worked.Load() {
		t.Error("the latecomer was given no sample")
	}
}

func TestLoopThatForgetsToCommit(t *testing.T) {
	t.Parallel()
	c := newCluster(t, someSamples)
	err := Run(c.ctx, Config{Membership: membership.Config{ID: "p0-0", Run: "test", Secret: c.secret, Found: true}},
		func(ctx context.Context, g *Group) error {
			for _, err := range g.Shards(ctx, someSamples) {
				if err != nil {
					return err
				}
			}
			return nil
		})
	if !errors.Is(err, errUncommitted) {
		t.Errorf("got %v, want %v", err, errUncommitted)
	}
}

// Two begin together, and a third with another batch: it fails, and the two train.
func TestPeersWithOtherSamples(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		c.start(3)
		c.start(3)
		c.samples.Batch = 64
		odd := c.start(3)
		c.samples = someSamples
		<-odd.done
		if odd.err == nil || !strings.Contains(odd.err.Error(), "Batch:64") || !strings.Contains(odd.err.Error(), "Batch:32") {
			t.Errorf("%s: %v, want an error that names both batches", odd.id, odd.err)
		}
		c.check(odd)
	})
}
