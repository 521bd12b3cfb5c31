package elastic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic/internal/session"
	"github.com/ringrun/ringrun/elastic/internal/stats"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"go.uber.org/zap"
)

// open opens the ring of a generation, and settles how its peers reduce on it.
func (m *rendezvous) open(ctx context.Context, gen *generation) error {
	opening, stop := ring.WithPatience(ctx, openTime(len(gen.view.Peers)), m.cfg.load)
	r, err := ring.Open(opening, ring.Config{
		Self:      m.views.session.Node.ID(),
		Peers:     ids(gen.view),
		Epoch:     gen.view.Epoch,
		Transport: gen.links,
		Silence:   m.cfg.Silence,
		Load:      m.cfg.load,
		Pulse: ring.Pulse{
			Say:  func() uint64 { return m.monitor.Activity().Word() },
			Read: func(word uint64) string { return stats.ParseActivity(word).String() },
		},
		Chords: !gen.links.Limits().SlowToOpen,
		Mesh:   m.meshes(gen),
	})
	if gen.extraTime = stop(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()
	gen.urgent = m.urgent(gen.view)
	cfg := m.comm
	cfg.Trace = m.monitor.Trace.Of(gen.view.Epoch, m.monitor.Committed)
	gen.comm = allreduce.New(r, cfg)
	gen.participants = everybody{gen.comm}
	if err = m.reorder(ctx, gen); err == nil && !gen.links.Limits().SlowToOpen {
		err = m.groupPeers(ctx, gen)
	}
	if err == nil {
		err = m.tune(ctx, gen)
	}
	if err != nil {
		gen.comm.Close()
	}
	return err
}

// Where a link costs more than a socket, only so many peers have links to all others.
const (
	meshShared = 8 // in shared memory: it takes 2 MiB
	meshSlow   = 4 // ring.Limits.SlowToOpen
)

// meshes reports whether the peers of a generation have links to all others.
func (m *rendezvous) meshes(gen *generation) bool {
	most, peers := math.MaxInt, len(gen.view.Peers)
	if _, shares := gen.links.(ring.Sharer); shares {
		most = meshShared
	}
	if gen.links.Limits().SlowToOpen {
		most = meshSlow
	}
	name := m.cfg.Codec // also of a method that sums through one
	if name == compress.Auto {
		name = codec.Int8{}.Name() // which it may come to
	}
	coder, err := codec.ByName(name)
	return err == nil && peers <= most && allreduce.Meshes(coder, peers)
}

// tuning is what a peer knows of the time that collectives take. Measuring it
// takes a little while, and a generation may be short: so it is kept as long as
// the peers reach each other in the same ways. Rank 0, which is in the group
// longest, gives what it knows to the others.
type tuning struct {
	routes string
	costs  *allreduce.Costs
}

// tune settles by which algorithms the peers of a generation reduce.
func (m *rendezvous) tune(ctx context.Context, gen *generation) error {
	ways := m.views.session.RouteKey(gen.view)
	known := m.tuning.costs
	if m.tuning.routes != ways {
		known = nil
	}
	guessed := known == nil && gen.urgent
	if guessed {
		known = cmp.Or(m.tuning.costs, wideAreaCosts())
	}
	costs, err := gen.comm.Tune(ctx, known)
	if err == nil && costs != nil && !guessed {
		m.tuning = tuning{ways, costs}
	}
	return err
}

// Where there are three hosts or more, the order of the hosts in the ring matters:
// it is as fast as its slowest link. With Config.Order "measured" the peers measure
// the links between the first peers of all hosts when a generation begins whose
// hosts they have not measured. If another order is better, see ring.Better, all prefer
// that, and choose the next view, in which it holds. Else peers stand by site, as their
// addresses say; see Session.Stands.

// errReorder ends a generation before it begins.
var errReorder = errors.New("elastic: another order of the ring is faster")

// reorder returns errReorder if a next view is to follow at once. All peers come
// to the same result.
func (m *rendezvous) reorder(ctx context.Context, gen *generation) error {
	if !m.views.session.Measures(gen.view) {
		return nil
	}
	hosts := m.views.session.Hosts(gen.view)
	leaders, key := firstRanks(hosts)
	todo := []int32{0} // rank 0 decides: a newcomer cannot know what was measured
	if m.measured != key {
		todo[0] = 1
	}
	if err := gen.comm.Broadcast(ctx, allreduce.Of(todo), 0); err != nil {
		return err
	}
	m.measured = key
	if todo[0] == 0 {
		return nil
	}
	ways, err := m.cfg.measure(ctx, gen.comm, leaders)
	if err != nil {
		return err
	}
	order := ring.Order(ways)
	m.cfg.Logger.Debug("links between hosts", zap.Any("ways", ways), zap.Ints("best order", order))
	if !ring.Better(ways, order, slices.Sorted(slices.Values(order))) {
		return nil
	}
	m.views.session.Node.Prefer(preferred(gen.view, hosts, leaders, order))
	if err := gen.comm.Barrier(ctx); err != nil { // nobody proposes before all prefer
		return err
	}
	return errReorder
}

// firstRanks returns the first rank of each host, and what names the hosts together.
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

// preferred returns the peers of a view, host by host.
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

// To measure what collectives cost takes seconds over long lines. Where some peers can only
// dial outwards, from homes say, a ring for which training waits does without: it takes what
// was known before, or is usual between homes, and the next view measures while training goes
// on, see Session.Stands.

// wideAreaCosts returns what collectives cost at 40 ms from peer to peer and 50 Mbit/s.
func wideAreaCosts() *allreduce.Costs {
	var k allreduce.Costs
	for i := range k {
		k[i].Step = 40e6
		k[i].Bytes[1], k[i].Bytes[2] = 2.6e6, 42e6 // 16 and 256 KiB
	}
	k[allreduce.TwoLevel-allreduce.Ring].Step *= 4 // between three sites
	return &k
}

// groupPeers lets the peers of a generation reduce on two levels: within each host first, or
// where they are far apart, within each site. To find that out takes some round trips, for
// which nobody waits.
func (m *rendezvous) groupPeers(ctx context.Context, gen *generation) error {
	if session.Spread(gen.view) {
		hurried := []int32{0} // as rank 0 sees it
		if gen.urgent {
			hurried[0] = 1
		}
		if err := gen.comm.Broadcast(ctx, allreduce.Of(hurried), 0); err != nil {
			return err
		}
		if hurried[0] == 0 {
			told, err := gen.comm.Gather(ctx, m.views.session.Site())
			if err != nil {
				return err
			}
			if sites := session.Sites(told); sites != nil {
				return gen.comm.BySites(ctx, sites)
			}
		}
	}
	return gen.comm.ByHosts(ctx, m.views.session.Hosts(gen.view))
}

// urgent reports whether training waits for a ring, and some of its peers can only dial
// outwards.
func (m *rendezvous) urgent(v membership.View) bool {
	if now := m.views.current(); m.monitor.Committed() > 0 && now != nil && now.comm.Err() == nil {
		return false
	}
	for _, p := range v.Peers {
		if p.Outwards() {
			return true
		}
	}
	return false
}
