// Package crowd measures the time and messages that a large group needs to start, take a step, lose a peer
// and admit one. The peers run the real membership, ring and all-reduce code, but in one process, over a
// simulated network with a simulated clock. For larger groups, formulas replace the rings. A Training adds the steps
// and the failures of a whole run.
//
// A Training models each all-reduce as flows that share the bandwidth of the links. Its times are within 3 % of those of
// the real code on the same simulated network; TestFlowsAgreeWithTheRealCode prints the differences, and allows 5 %.
// README.md compares the simulator with recorded runs, and with results that other projects have published.
//
// The simulated start of a group is too optimistic, for three reasons. All peers arrive at the same moment, their
// membership records compress better than real records, and the first peer admits each newcomer without waiting to check it.
//
// A typical use:
//
//	err := crowd.Links{Latency: time.Millisecond, Rate: 125e6}.Play(ctx, 500, true, func(r crowd.Row) { … })
package crowd

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/sim"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
)

// Links describes the simulated links, which are alike between any two peers.
type Links struct {
	Latency time.Duration
	Rate    float64 // bytes per second that a peer can send, over all its links
	Seed    uint64  // of random choices; default 1
}

// Least is the smallest group that can lose a peer and still all-reduce.
const Least = 3

// Play takes a group of peers through four events (start, step, death, join) and reports the cost of each.
// If played is false, only the agreement on views is simulated, and the other costs come from formulas.
func (l Links) Play(ctx context.Context, peers int, played bool, report func(Row)) error {
	// One processor is faster than several: all peers need the same lock.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	c := &simGroup{links: l, first: peers, played: played}
	defer c.close()
	for _, e := range []struct {
		name  string
		parts []part
	}{
		{"start", []part{c.found, c.open, c.tune, c.statuses}},
		{"step", []part{c.sum, c.notes}},
		{"death", []part{c.lose, c.kill, c.open, c.tune, c.statuses, c.sum}},
		{"join", []part{c.leave, c.join, c.open, c.tune, c.statuses}},
	} {
		row := Row{Peers: peers, Event: e.name, Played: played}
		for _, do := range e.parts {
			p, err := do(ctx)
			if err != nil {
				return fmt.Errorf("%s of %d peers: %w", e.name, peers, err)
			}
			row.add(p)
		}
		report(row)
	}
	return nil
}

// A part runs one phase of an event on all peers concurrently.
type part func(context.Context) (Part, error)

func ms(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// A simGroup holds all peers of a view (the agreed list of members) and their rings. Its
// methods of type part imitate the phases that package elastic goes through.
type simGroup struct {
	links  Links
	first  int  // initial number of peers
	played bool // simulate the rings; if false, use the formulas
	views  *membership.Rehearsed
	ids    []string // peers of the current view, by rank
	epoch  uint64
	net    *network
	peers  []*peer // by rank; empty unless played
}

type peer struct {
	host *host
	comm *allreduce.Comm
}

// The sizes of real payloads. To save memory a simulated peer sends one byte, which the
// network counts as this many: see network.byteWeight.
const (
	sumBytes    = 3 * 4 // three numbers
	statusBytes = 43    // the header of a status; see elastic/status.go
	noteBytes   = 8 * 8 // control data exchanged between two steps

	smallBytes = 4 << 10 // as in elastic
)

// never is a silence timeout longer than any simulation.
const never = 1000 * time.Hour

// open opens the ring of the current view.
func (c *simGroup) open(ctx context.Context) (Part, error) {
	c.epoch++
	if c.played {
		peers := slices.Repeat([]sim.Peer{{Up: c.links.Rate, Latency: c.links.Latency}}, len(c.ids))
		c.net = newNetwork(&sim.Cluster{Peers: peers}, max(4<<10, len(c.ids)))
		for _, id := range c.ids {
			c.peers = append(c.peers, &peer{host: c.net.host(id)})
		}
	}
	p, err := c.play(ctx, "ring", 1, c.links.openCost(len(c.ids), len(c.ids[0])), func(ctx context.Context, p *peer) error {
		r, err := ring.Open(ctx, ring.Config{Self: p.host.id, Peers: c.ids, Epoch: c.epoch, Transport: p.host, Chords: true, Silence: never})
		if err == nil {
			p.comm = allreduce.New(r, allreduce.Config{SmallBytes: smallBytes})
		}
		return err
	})
	p.Cost = p.ofLinks()
	return p, err
}

// tune broadcasts link costs from rank 0. They are given, since measuring them needs a real clock.
func (c *simGroup) tune(ctx context.Context) (Part, error) {
	var known allreduce.Costs
	for i := range known {
		known[i].Step = float64(c.links.Latency) // which is all that matters to small vectors
	}
	return c.play(ctx, "costs", 1, c.links.broadcastCost(len(c.ids), binary.Size(known)), func(ctx context.Context, p *peer) error {
		_, err := p.comm.Tune(ctx, &known)
		return err
	})
}

// statuses all-gathers the peers' statuses, as at the start of a view.
func (c *simGroup) statuses(ctx context.Context) (Part, error) {
	fold := statusBytes
	if len(c.ids) > maxRingOnly { // over chords a length byte is added, so two bytes are sent
		fold = (1 + statusBytes) / 2
	}
	return c.play(ctx, "statuses", fold, c.links.gatherCost(len(c.ids), statusBytes), func(ctx context.Context, p *peer) error {
		all, err := p.comm.Gather(ctx, []byte{1})
		if err == nil && bytes.Count(slices.Concat(all...), []byte{1}) != len(c.ids) {
			err = fmt.Errorf("crowd: a gather of %v", all)
		}
		return err
	})
}

func (c *simGroup) sum(ctx context.Context) (Part, error) {
	return c.reduce(ctx, "sum", sumBytes, allreduce.Sum, len(c.ids))
}

func (c *simGroup) notes(ctx context.Context) (Part, error) {
	return c.reduce(ctx, "notes", noteBytes, allreduce.Max, 1)
}

// reduce all-reduces a 1 from each peer, and checks that the result is want.
func (c *simGroup) reduce(ctx context.Context, name string, fold int, op allreduce.Op, want int) (Part, error) {
	return c.play(ctx, name, fold, c.links.allReduceCost(len(c.ids), fold), func(ctx context.Context, p *peer) error {
		x := []uint8{1}
		err := p.comm.AllReduce(ctx, allreduce.Of(x), op)
		if err == nil && x[0] != uint8(want) {
			err = fmt.Errorf("crowd: %v of %d ones is %d", op, len(c.ids), x[0])
		}
		return err
	})
}

// abortText is the approximate size of the message that reports which link was lost, and why.
const abortText = 80

// lose kills a peer, which breaks the rings of the others.
func (c *simGroup) lose(ctx context.Context) (Part, error) {
	if c.played {
		i := len(c.peers) / 2
		c.peers[i].host.kill()
		c.peers[i].comm.Close()
		c.peers = slices.Delete(c.peers, i, i+1)
	}
	return c.end(ctx, abortText, func(ctx context.Context, p *peer) error {
		select {
		case <-p.comm.Done():
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	})
}

// leave closes the ring on all peers.
func (c *simGroup) leave(ctx context.Context) (Part, error) {
	return c.end(ctx, 0, func(_ context.Context, p *peer) error { return p.comm.Close() })
}

// end runs do on all peers to end the ring, and returns the cost with a time of zero: the time to
// detect a broken ring is counted with the next view, and no peer waits for an orderly close.
func (c *simGroup) end(ctx context.Context, text int, do func(context.Context, *peer) error) (Part, error) {
	p, err := c.play(ctx, "end", 1, closeCost(len(c.ids), text), do)
	c.close()
	p.Cost = p.ofLinks()
	p.MS = 0
	return p, err
}

// close closes the remaining communicators.
func (c *simGroup) close() {
	var all sync.WaitGroup
	for _, p := range c.peers {
		if p.comm != nil {
			all.Go(func() { p.comm.Close() })
		}
	}
	all.Wait()
	c.peers = nil
}

// play calls do for all peers, and runs the clock until everything that they have sent
// has arrived; each byte counts as fold bytes. If the group is not played it returns the
// scheduled cost.
func (c *simGroup) play(ctx context.Context, name string, fold int, scheduled Cost, do func(context.Context, *peer) error) (Part, error) {
	if !c.played {
		return Part{name, scheduled}, nil
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c.net.byteWeight = fold
	began := c.net.time()
	ends := make([]time.Duration, len(c.peers))
	var running sync.WaitGroup
	for i, p := range c.peers {
		p.host.tally = tally{}
		running.Go(func() {
			if err := do(ctx, p); err != nil {
				cancel(err) // only the first cause is kept
			}
			ends[i] = c.net.time()
		})
	}
	done := make(chan struct{})
	go func() {
		running.Wait()
		close(done)
	}()
	c.net.run(done)
	return Part{name, c.cost(slices.Max(ends) - began)}, context.Cause(ctx)
}

func (c *simGroup) cost(took time.Duration) Cost {
	sum := Cost{MS: ms(took)}
	size := float64(len(c.peers))
	for _, p := range c.peers {
		t := p.host.tally
		sum.Messages += float64(t.messages) / size
		sum.Calls += float64(t.calls) / size
		sum.Bytes += float64(t.bytes) / size
		sum.Most = max(sum.Most, t.messages)
	}
	return sum
}

// metaBytes is the approximate size of the metadata that package elastic attaches to each peer of a view.
const metaBytes = 320

// found simulates the agreement on the first view.
func (c *simGroup) found(ctx context.Context) (Part, error) {
	views, cost, err := membership.Rehearse(ctx, membership.Rehearsal{
		Peers: c.first, Latency: c.links.Latency, Rate: c.links.Rate, Meta: bytes.Repeat([]byte("m"), metaBytes), Seed: max(c.links.Seed, 1),
	})
	c.views = views
	return c.agreed(cost, err)
}

// kill simulates the agreement on a view without the dead peer.
func (c *simGroup) kill(ctx context.Context) (Part, error) { return c.agreed(c.views.Kill(ctx, 1)) }

func (c *simGroup) join(ctx context.Context) (Part, error) { return c.agreed(c.views.Join(ctx, 1)) }

func (c *simGroup) agreed(cost membership.Cost, err error) (Part, error) {
	if err == nil {
		c.ids = c.views.Peers()
	}
	return Part{"view", Cost{MS: ms(cost.Took), Messages: cost.Messages, Most: cost.Most, Calls: cost.Calls, Bytes: cost.Bytes}}, err
}
