package elastic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic/internal/session"
	"github.com/ringrun/ringrun/elastic/internal/stats"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
)

// This file opens the ring of a new view and tunes it, for the rendezvous (rendezvous.go) and before training
// uses it. It orders the hosts, groups the peers by host or site for the two-level all-reduce, and measures
// the costs by which collectives choose their algorithm.

// open opens and tunes the ring of a generation, and sets gen.comm.
func (r *rendezvous) open(ctx context.Context, gen *generation) error {
	opening, stop := ring.WithPatience(ctx, openTime(len(gen.view.Peers)), r.cfg.load)
	opened, err := ring.Open(opening, ring.Config{
		Self:      r.views.session.Node.ID(),
		Peers:     ids(gen.view),
		Epoch:     gen.view.Epoch,
		Transport: gen.opening.Links(),
		Silence:   r.cfg.Silence,
		Load:      r.cfg.load,
		Pulse: ring.Pulse{
			Say:  func() uint64 { return r.monitor.Activity().Word() },
			Read: func(word uint64) string { return stats.ParseActivity(word).String() },
		},
		Chords: !gen.links.Limits().SlowToOpen,
		Mesh:   r.useMesh(gen),
	})
	if gen.extraTime = stop(); err != nil {
		return err
	}
	gen.urgent = r.urgent(gen.view)
	cfg := r.commConfig
	cfg.Trace = r.monitor.Trace.Of(gen.view.Epoch, r.monitor.Committed)
	gen.comm = allreduce.New(opened, cfg)
	gen.participants = everybody{gen.comm}

	if err := r.prepare(ctx, gen); err != nil {
		gen.opening.Fail(err)
		gen.comm.Close()
		return err
	}
	return nil
}

// prepare runs the collectives with which a ring begins.
func (r *rendezvous) prepare(ctx context.Context, gen *generation) error {
	var review session.Review
	err := r.measure(ctx, gen, func(ctx context.Context) (err error) {
		if review, err = r.reviewLastRing(ctx, gen); err != nil {
			return err
		}
		if err = r.reorder(ctx, gen); err != nil || gen.links.Limits().SlowToOpen {
			return err
		}
		return r.groupPeers(ctx, gen)
	})
	if err != nil {
		return err
	}

	// A load test takes as long as its bytes need, and notices itself if they do not arrive.
	if err := r.history.TestLinks(ctx, gen.comm, gen.opening, review, r.cfg.Silence); err != nil {
		return err
	}

	return r.measure(ctx, gen, func(ctx context.Context) error { return r.tune(ctx, gen, review.IsStuck) })
}

// measure calls work with the timeout for measurements.
func (r *rendezvous) measure(ctx context.Context, gen *generation, work func(context.Context) error) error {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, r.cfg.measureTime)
	defer cancel()
	err := work(ctx)

	// A slow measurement is no reason to give up the run. The timeout of another peer may have come first.
	if took := time.Since(began); err != nil && took > r.cfg.measureTime/2 && !r.tuning.isTooSlow {
		r.tuning.isTooSlow = true
		gen.extraTime += took
	}
	return err
}

// The maximum number of peers for a full mesh, on transports whose links cost more than a socket.
const (
	meshShared = 8 // in shared memory, where a link takes 2 MiB
	meshSlow   = 4 // ring.Limits.SlowToOpen
)

// useMesh reports whether the peers of a generation have links to all others.
func (r *rendezvous) useMesh(gen *generation) bool {
	most, peers := math.MaxInt, len(gen.view.Peers)
	if _, shares := gen.links.(ring.Sharer); shares {
		most = meshShared
	}
	if gen.links.Limits().SlowToOpen {
		most = meshSlow
	}
	name := r.cfg.Codec // a compression method may have the name of the codec that it uses
	if name == compress.Auto {
		name = codec.Int8{}.Name() // auto may choose it later
	}
	coder, err := codec.ByName(name)
	return err == nil && peers <= most && allreduce.Meshes(coder, peers)
}

// A tuning is the measured cost of collectives. Measuring takes a while and a generation may be short, so it
// is kept as long as the routes between the peers stay the same. Rank 0, the oldest peer, sends its own to
// the others.
type tuning struct {
	routes string
	costs  *allreduce.Costs

	// isTooSlow is set if measuring has timed out, as on an overloaded host. Later rings guess their costs.
	isTooSlow bool
}

// tune gives the communicator the costs by which it chooses algorithms: cached, guessed, or measured now. It does not
// measure if the run is stuck, since that may send more than a step, and be what breaks the links.
func (r *rendezvous) tune(ctx context.Context, gen *generation, isStuck bool) error {
	ways := r.views.session.RouteKey(gen.view)
	known := r.tuning.costs
	if r.tuning.routes != ways {
		known = r.cfg.costs
	}
	guessed := known == nil && (gen.urgent || isStuck || r.tuning.isTooSlow)
	if guessed {
		known = cmp.Or(r.tuning.costs, wideAreaCosts())
	}
	costs, err := gen.comm.Tune(ctx, known)
	if err == nil && costs != nil && !guessed {
		r.tuning.routes, r.tuning.costs = ways, costs
	}
	return err
}

// errReorder rejects a ring that has just opened, so that the next view has a better order.
var errReorder = errors.New("elastic: another order of the ring is faster")

// reorder implements Config.Order "measured". With three hosts or more their order matters, since a ring is
// as fast as its slowest link. For a new set of hosts, the first peers of all hosts measure the links between
// them. If another order is better, all peers pass it to Node.Prefer and return errReorder, and the next view
// has that order.
func (r *rendezvous) reorder(ctx context.Context, gen *generation) error {
	if !r.views.session.Measures(gen.view) {
		return nil
	}
	hosts := r.views.session.Hosts(gen.view)
	leaders, key := firstRanks(hosts)
	todo := []int32{0} // rank 0 decides: a newcomer cannot know what was measured
	if r.measuredHosts != key {
		todo[0] = 1
	}
	if err := gen.comm.Broadcast(ctx, allreduce.Of(todo), 0); err != nil {
		return err
	}
	r.measuredHosts = key
	if todo[0] == 0 {
		return nil
	}
	ways, err := r.cfg.measure(ctx, gen.comm, leaders)
	if err != nil {
		return err
	}
	order := ring.Order(ways)
	r.cfg.Logger.Debug("links between hosts", zap.Any("ways", ways), zap.Ints("best order", order))
	if !ring.Better(ways, order, slices.Sorted(slices.Values(order))) {
		return nil
	}
	r.views.session.Node.Prefer(preferred(gen.view, hosts, leaders, order))
	if err := gen.comm.Barrier(ctx); err != nil { // no peer may propose a view before all have called Prefer
		return err
	}
	return errReorder
}

// firstRanks returns the first rank of each host, and a key for the set of hosts.
func firstRanks(hosts []string) (leaders []int, key string) {
	var names []string
	seen := map[string]bool{}
	for rank, h := range hosts {
		if !seen[h] {
			seen[h] = true
			leaders, names = append(leaders, rank), append(names, h)
		}
	}
	slices.Sort(names)
	return leaders, fmt.Sprintf("%q", names)
}

// preferred returns the IDs of a view's peers, host by host in the given order.
func preferred(v membership.View, hosts []string, leaders, order []int) (ids []string) {
	on := map[string][]string{}
	for rank, h := range hosts {
		on[h] = append(on[h], v.Peers[rank].ID)
	}
	for _, i := range order {
		ids = append(ids, on[hosts[leaders[i]]]...)
	}
	return ids
}

// wideAreaCosts returns the costs at 40 ms and 50 Mbit/s. Measuring takes seconds over such links, so an
// urgent ring begins with these, and the next view measures while training goes on; see Session.RingOpened.
func wideAreaCosts() *allreduce.Costs {
	var k allreduce.Costs
	for i := range k {
		k[i].Step = 40e6
		k[i].Bytes[1], k[i].Bytes[2] = 2.6e6, 42e6 // 16 and 256 KiB
	}
	return &k
}

// groupPeers lets the peers reduce on two levels: first within each host, or within each site if sites are
// far apart. Finding the sites takes some round trips, so an urgent ring does without.
func (r *rendezvous) groupPeers(ctx context.Context, gen *generation) error {
	if session.Spread(gen.view) {
		urgent := []int32{0} // as rank 0 sees it
		if gen.urgent {
			urgent[0] = 1
		}
		if err := gen.comm.Broadcast(ctx, allreduce.Of(urgent), 0); err != nil {
			return err
		}
		if urgent[0] == 0 {
			told, err := gen.comm.Gather(ctx, r.views.session.Site())
			if err != nil {
				return err
			}
			if sites := session.Sites(told); sites != nil {
				return gen.comm.BySites(ctx, sites)
			}
		}
	}
	return gen.comm.ByHosts(ctx, r.views.session.Hosts(gen.view))
}

// urgent reports whether v has peers behind NATs and training is stopped until its ring opens. Such a ring
// skips slow measurements.
func (r *rendezvous) urgent(v membership.View) bool {
	if now := r.views.current(); r.monitor.Committed() > 0 && now != nil && now.comm.Err() == nil {
		return false
	}
	for _, p := range v.Peers {
		if p.Outwards() {
			return true
		}
	}
	return false
}
