package membership

import (
	"context"
	"errors"
	"flag"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest/memnet"
)

const (
	testSecret = "sixteen bytes or more"
	// ample is the time for what takes a moment on a machine that has time for us.
	ample = time.Minute
)

// TestMain lets more tests run at a time than there are processors: the parallel ones mostly wait.
func TestMain(m *testing.M) {
	flag.Set("test.parallel", "8") // the command line is read later, and may say otherwise
	m.Run()
}

// A world is where the nodes of a test live: this machine, or a network in memory, in virtual time.
type world struct {
	*testing.T
	ctx context.Context
	net memnet.Net
	// host is that of nodes for which nothing else is said.
	host  Sockets
	apart atomic.Bool // nobody reaches anybody, as nat_test.go has it
}

// onMachine returns a world of real sockets.
func onMachine(t *testing.T) *world {
	ctx, cancel := context.WithTimeout(t.Context(), ample)
	t.Cleanup(cancel)
	return &world{T: t, ctx: ctx}
}

// inMemory runs a test that takes no longer than it computes, however long its nodes wait.
func inMemory(t *testing.T, test func(w *world)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(ample) }) // memberlist ends what it has begun
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		t.Cleanup(cancel)
		w := &world{T: t, ctx: ctx}
		w.host = w.net.Host("127.0.0.1", "")
		test(w)
	})
}

// config returns a Config with what all nodes have in common. They join through others, or found a
// group.
func (w *world) config(cfg Config, through ...*Node) Config {
	if cfg.Run == "" {
		cfg.Run = "run"
	}
	if cfg.Secret == nil {
		cfg.Secret = []byte(testSecret)
	}
	if cfg.Sockets == nil {
		cfg.Sockets = w.host
	}
	for _, n := range through {
		cfg.Join = append(cfg.Join, n.Addr())
	}
	cfg.Found = cfg.Found || len(cfg.Join) == 0
	return cfg
}

// start starts a node.
func (w *world) start(cfg Config, through ...*Node) *Node {
	w.Helper()
	n, err := Start(w.ctx, w.config(cfg, through...))
	if err != nil {
		w.Fatal(err)
	}
	w.Cleanup(func() { n.Close() })
	return n
}

// group founds a group of nodes with these IDs, and waits for their view.
func (w *world) group(ids ...string) []*Node {
	w.Helper()
	nodes := []*Node{w.start(Config{ID: ids[0], Expect: len(ids)})}
	for _, id := range ids[1:] {
		nodes = append(nodes, w.start(Config{ID: id}, nodes[0]))
	}
	w.see(len(ids), nodes...)
	return nodes
}

// see waits until each node has a view of so many peers, and returns that of the last.
func (w *world) see(size int, nodes ...*Node) (v View) {
	w.Helper()
	for _, n := range nodes {
		v = View{}
		for len(v.Peers) != size {
			epoch := v.Epoch
			var err error
			if v, err = n.Next(w.ctx, epoch); err != nil {
				w.Fatalf("%s: %v after view %d, want a view of %d peers", n.ID(), err, epoch, size)
			}
		}
	}
	return v
}

// stays fails if a view follows within the time.
func (w *world) stays(n *Node, v View, d time.Duration) {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.ctx, d)
	defer cancel()
	if next, err := n.Next(ctx, v.Epoch); !errors.Is(err, context.DeadlineExceeded) {
		w.Errorf("%s: view %v, %v; want none after %v", n.ID(), next, err, v)
	}
}

// until waits for what has no event.
func (w *world) until(what string, holds func() bool) {
	w.Helper()
	for !holds() {
		if !sleep(w.ctx, 5*time.Millisecond) {
			w.Fatal("never came true: " + what)
		}
	}
}

// expired returns a context that has ended.
func expired() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

// A cable between nodes that a test cuts.
type cable struct {
	mu   sync.Mutex
	side map[string]int // of an address; none: reaches all
	cut  bool
}

func (c *cable) set(cut bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cut = cut
}

func (c *cable) put(addr string, side int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.side == nil {
		c.side = make(map[string]int)
	}
	c.side[addr] = side
}

// end returns the Config.Reach of a node on one side.
func (c *cable) end(side int) func(string) bool {
	return func(addr string) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		at, known := c.side[addr]
		return !c.cut || !known || at == side
	}
}

// cutGroup starts a group of nodes on the sides of a cable: a on side 0, and so on.
func (w *world) cutGroup(c *cable, cfg Config, sides ...int) (nodes []*Node) {
	w.Helper()
	for i, side := range sides {
		cfg.ID, cfg.Reach, cfg.Expect = string(rune('a'+i)), c.end(side), len(sides)
		n := w.start(cfg, nodes[:min(i, 1)]...)
		c.put(n.Addr(), side)
		nodes = append(nodes, n)
	}
	w.see(len(sides), nodes...)
	return nodes
}
