package loops

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/batches"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/ring/ringtest/memnet"
)

// This file runs a program, with and without peers.

// aloneRing is the Ring of a program without a launcher.
type aloneRing struct{ *bridge.Ring }

func (r aloneRing) Solver(s G.Solver) G.Solver { return r.Ring.Solver(s) }

func joinAlone(t *testing.T) Ring {
	r, err := bridge.JoinRing(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	})
	return aloneRing{r}
}

// peerRing is what bridge.Ring forwards to. Unlike that, it takes its configuration from the test.
type peerRing struct{ *batches.Ring }

func (r peerRing) Solver(s G.Solver) G.Solver  { return r.Ring.Solver(s, graph.SolverOptions{}) }
func (r peerRing) Batches(n int) iter.Seq[int] { return r.Ring.Batches(n, "the loop") }

// A fault happens at a place in the body, in the first run from some step on.
type fault struct {
	kind  string
	step  uint64
	place Place
	// delay is the virtual time from there on. With a delay it may strike anywhere, also in the middle of a sum.
	delay time.Duration
	// resumers is the number of peers of a resumed run.
	resumers int
}

func faultOf(seed uint64, peers int) fault {
	random := rand.New(rand.NewPCG(seed, uint64(100+peers)))
	kinds := []string{"none", "newcomer", "stop", "power failure"}
	if peers > 1 {
		kinds = append(kinds, "drain")
	}
	if peers > 2 { // the others keep the majority
		kinds = append(kinds, "kill", "kill", "kill and replacement", "kill and replacement")
	}

	f := fault{
		kind:     kinds[random.IntN(len(kinds))],
		step:     uint64(1 + random.IntN(Epochs*Steps-2)),
		place:    Place(random.IntN(int(places))),
		resumers: 1 + random.IntN(3),
	}
	if random.IntN(2) == 0 {
		f.delay = time.Duration(random.IntN(3000)) * time.Microsecond
	}
	return f
}

// An outcome is what the processes of a run have printed and reported.
type outcome struct {
	mu      sync.Mutex
	results []Result
	// errors has those that the fault does not explain.
	errors []error
	logs   *observer.ObservedLogs
	// hasStruck is set once the fault has happened.
	hasStruck bool
}

// A group runs a program on peers in this process.
type group struct {
	*peertest.Cluster
	*outcome
	habits Habits
	fault  fault

	// others has the newcomer and the timer of the fault.
	others sync.WaitGroup
	// crashes cut off the processes that have started.
	crashes []func()
}

// runWithPeers starts some peers, and resumes their run if the fault ends it.
func runWithPeers(t *testing.T, h Habits, peers int, f fault) *outcome {
	core, logs := observer.New(zap.WarnLevel)
	o := &outcome{logs: logs}
	resumes := f.kind == "stop" || f.kind == "power failure"

	var checkpoints string
	if resumes {
		checkpoints = t.TempDir()
	}
	start := func(peers int, f fault) {
		g := &group{Cluster: peertest.New(t), outcome: o, habits: h, fault: f}
		g.Logger = zap.New(core)
		g.Verify = 1
		g.Configure = func(_ int, c *elastic.Config) {
			sharing := c.Settings().Only("host-model")[0].At.(*string)
			*sharing = "always"
			if memnet.IsVirtualTime() { // a peer that waits in shared memory would stop the clock
				*sharing = "off"
			}

			c.Checkpoint.Dir = checkpoints
			if f.kind == "power failure" {
				c.Checkpoint.Every = 1
			}
		}
		peertest.Together(peers, func(i int) { g.process(i, peers) })
		g.others.Wait()
	}

	start(peers, f)
	if resumes && o.hasStruck && len(o.errors) == 0 {
		start(f.resumers, fault{kind: "none"})
	}
	return o
}

func (g *group) process(peer, peers int) {
	ctx, crash := context.WithCancel(g.Ctx)
	defer crash()

	var options batches.Options
	if g.habits["room"] == "for four peers" {
		options.PerStep = new(4)
	}
	r := new(batches.Ring)
	config, err := g.ConfigOf(peer, peers)
	if err == nil {
		err = r.Init(ctx, config, options)
	}
	if err != nil {
		g.T.Error(err)
		return
	}

	g.mu.Lock()
	g.crashes = append(g.crashes, crash)
	g.mu.Unlock()

	visit := func(place Place) { g.visit(peer, r, crash, place) }
	result := Process{Habits: g.habits, Ring: peerRing{r}, Peer: peer, HasLauncher: true, Visit: visit}.Run()
	err = r.Close()
	if peer == 0 && r.Group() == nil { // the others would wait for it
		panic(fmt.Sprint("the first peer has not started: ", err))
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	g.results = append(g.results, result)
	isTooLate := peer == newcomer && (r.Group() == nil || r.Group().Steps() == 0) && !strings.Contains(fmt.Sprint(err), "bridge:")
	isExplained := ctx.Err() != nil || errors.Is(err, elastic.ErrDrained) || isTooLate
	if err != nil && !isExplained {
		g.errors = append(g.errors, fmt.Errorf("peer %d: %w", peer, err))
	}
}

// newcomer is the number of the peer that joins later.
const newcomer = 9

// passTime lets a newcomer arrive before the end. It costs nothing in virtual time.
const passTime = time.Millisecond

func (g *group) visit(peer int, r *batches.Ring, crash func(), place Place) {
	f := g.fault
	if f.kind == "none" || !r.Current() {
		return
	}
	if place == BeforePass {
		time.Sleep(passTime)
	}

	// Every peer that is left begins to stop, since a drain alone could take the rest of this short run.
	isDue := r.Group().Steps() >= f.step && place == f.place
	if isDue && f.kind == "stop" {
		g.strike()
		r.Group().Drain()
		elastic.GuideOf(r.Group()).Withdraw()
		return
	}

	isVictim := peer == 1 || f.kind == "newcomer" || f.kind == "power failure"
	if !isDue || !isVictim || !g.strike() {
		return
	}

	act := map[string]func(){
		"drain":                r.Group().Drain,
		"kill":                 crash,
		"kill and replacement": crash,
		"power failure":        g.crashAll,
		"newcomer":             func() {},
	}[f.kind]
	if f.delay == 0 {
		act()
	} else {
		g.others.Go(func() {
			time.Sleep(f.delay)
			act()
		})
	}

	if f.kind == "newcomer" || f.kind == "kill and replacement" {
		g.others.Go(func() { g.process(newcomer, 1) })
	}
}

// strike returns true the first time.
func (g *group) strike() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	isFirst := !g.hasStruck
	g.hasStruck = true
	return isFirst
}

func (g *group) crashAll() {
	g.mu.Lock()
	defer g.mu.Unlock()
	call(g.crashes)
}
