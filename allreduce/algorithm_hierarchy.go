package allreduce

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/ringrun/ringrun/allreduce/internal/reduce"
	"github.com/ringrun/ringrun/ring"
)

// byHosts is the all-reduce algorithm TwoLevel, which minimizes the traffic between hosts.
// Comm.ByHosts and BySites set it up. The vector is cut into pieces, which are pipelined
// through three stages:
//
//	down    reduce-scatter among the peers of one host
//	across  all-reduce between hosts
//	up      all-gather among the peers of one host
//
// If all hosts have the same number of peers, the k-th peers of the hosts all-reduce the
// k-th part of a piece. Otherwise the first peer of each host, its leader, all-reduces the
// whole piece; down is then a reduce, and up a broadcast. Either way each of g hosts sends
// 2(g-1)/g vectors, whatever its number of peers; in a ring of n peers it sends 2(n-1)/n.
//
// An element is reduced first within each host and then over the hosts, both times in ring
// order. So all peers get bitwise equal results, but these may differ from those of Ring.
//
// Each stage runs on a group of its own, so the order of its collectives does not
// depend on the speed of the other stages.
//
// Sites are like hosts, but far apart. Between sites every vector without a codec uses TwoLevel,
// which takes the fewest bytes and steps. If each peer is alone at its site only the across
// stage runs, on the whole vector, and the result equals that of Ring.
//
// On slow links Config.Pack compresses the across stage.
type byHosts struct{}

func (byHosts) steps(int) float64               { return 1 } // depends on the hosts
func (byHosts) vectors(int) float64             { return 1 } // likewise
func (byHosts) uses(_ *allReduce, l *lane) bool { return l.index == 0 }

func (byHosts) flow(a *allReduce, _ *lane) flow {
	a.pending++ // until the last stage has ended
	a.e.hierarchy.push(&a.Work)
	return greeting{&a.Work}
}

// A hierarchy holds the groups of peers and the pipeline of stages that TwoLevel needs.
type hierarchy struct {
	c         *Comm
	down, up  *Comm   // the peers of this host; nil if every peer is alone on its host
	across    *Comm   // nil if another peer is the host's leader
	byLeaders bool    // only the first peer of each host takes part in the across stage
	places    [][]int // the ranks of each host or site
	far       bool    // the places are sites, few enough for links between all

	queue  []piece    // whole vectors; guarded by c.mu
	filled *sync.Cond // queue is not empty, or c.stopped
}

const (
	pieceBytes  = 512 << 10
	piecesAhead = 8        // channel capacity between two stages
	levelsBytes = 64 << 10 // smallest vector for Config.Pack, and for TwoLevel between hosts

	meshHosts    = 8       // up to so many hosts have links to all others
	latencyBytes = 1 << 20 // the largest vector that is latencyBound while nothing is measured

	// packNanos is the time for a byte on the link, at 125 Mbit/s, above which Config.Pack pays. Compression saves a sixth
	// of the bytes of gradients. But it takes up to 10 ns for each from a processor that the backward pass needs.
	packNanos = 64
)

// A piece is a slice of a vector that passes through the stages.
type piece struct {
	w            *Work
	codec        Codec  // of the across stage; nil: raw
	latencyBound bool   // see hierarchy.latencyBound
	costs        *Costs // as of the launch of the work; the same on all peers
	x            Vector
	rest         Vector // see Work
	step         *Work  // the collective of its current stage; nil: nothing to wait for
	last         bool   // of the vector
}

// start begins the goroutines of the stages. It is called with c.mu held.
func (l *hierarchy) start() {
	falling, crossing, rising := make(chan piece, piecesAhead), make(chan piece, piecesAhead), make(chan piece, piecesAhead)
	l.c.running.Go(func() {
		defer close(falling)
		for p := l.pop(); p.w != nil; p = l.pop() {
			if !l.descend(p, falling) {
				return
			}
		}
	})
	l.c.running.Go(func() { l.stage(falling, crossing, l.cross) })
	l.c.running.Go(func() { l.stage(crossing, rising, l.ascend) })
	l.c.running.Go(func() {
		defer l.end()
		for p := range rising {
			if !l.wait(p) {
				return
			}
			if p.last {
				l.c.finished(p.w)
			}
		}
	})
}

// push queues a work. It is called with c.mu held.
func (l *hierarchy) push(w *Work) {
	l.queue = append(l.queue, piece{w: w, codec: l.codec(w.codec, w.bytes), latencyBound: l.latencyBound(w.bytes), costs: l.c.costs, x: w.x, rest: w.rest})
	l.filled.Signal()
}

// latencyBound reports whether the latency between hosts matters as much as the transfer time of a
// vector, so that Direct pays; otherwise Ring's single connection uses the bandwidth better. It is
// called with c.mu held.
func (l *hierarchy) latencyBound(bytes int) bool {
	if !l.far || l.c.costs == nil {
		return bytes <= latencyBytes
	}
	cost := l.c.costs[TwoLevel-Ring]
	return float64(cost.slope(len(probes)-1)*float64(bytes)) <= 4*cost.Step
}

// codec returns the codec of the across stage: the caller's, or Config.Pack if that pays. It is
// called with c.mu held. The result depends on Tune's costs, so it is the same on all peers.
func (l *hierarchy) codec(wanted Codec, bytes int) Codec {
	pack, k := l.c.config.Pack, l.c.costs
	if wanted != nil || pack == nil || k == nil || bytes < levelsBytes {
		return wanted
	}

	if k[0].slope(len(probes)-1) < packNanos {
		return nil
	}
	return pack
}

// betweenPlaces returns the steps of the across stage for a short vector, and how many vectors a host or site sends in it.
func (l *hierarchy) betweenPlaces() (steps, vectors float64) {
	places := len(l.places)
	steps = byRing{}.steps(places)
	if places <= meshHosts {
		steps = float64(min(places-1, 2)) // Exchange or Direct
	}
	return steps, byRing{}.vectors(places)
}

// pop waits for a queued work. It returns the zero piece when the Comm has ended.
func (l *hierarchy) pop() piece {
	l.c.mu.Lock()
	defer l.c.mu.Unlock()
	for len(l.queue) == 0 && !l.c.stopped {
		l.filled.Wait()
	}
	if l.c.stopped {
		return piece{}
	}
	p := l.queue[0]
	l.queue = slices.Delete(l.queue, 0, 1)
	return p
}

// pieces returns into how many pieces a vector is cut.
func (l *hierarchy) pieces(bytes int) int {
	if l.down == nil && len(l.places) > 2 {
		return 1 // pieces would change the order of additions, which matters for more than two
	}
	return max(1, (bytes+pieceBytes-1)/pieceBytes)
}

// descend starts the first stage of all pieces of a work.
func (l *hierarchy) descend(all piece, out chan<- piece) bool {
	w, n := all.w, l.pieces(all.w.bytes)
	for i := range n {
		lo, hi := ring.Chunk(w.x.len, n, i)
		p := all
		p.x, p.last = w.x.Slice(lo, hi), i == n-1
		if w.rest.len > 0 {
			p.rest = w.rest.Slice(lo, hi)
		}
		w.reduction.Enter(p.x.Bytes())
		switch {
		case l.down == nil:
		case l.byLeaders:
			p.step = l.down.StartReduce(p.x, undivided(w), 0)
		default:
			p.step = l.down.StartReduceScatter(p.x, undivided(w), nil)
		}
		if !l.pass(p, out) {
			return false
		}
	}
	return true
}

// undivided returns the operation without the division of a mean, which comes last.
func undivided(w *Work) Op {
	if w.reduction.Op == reduce.Mean {
		return Sum
	}
	return Op(w.reduction.Op)
}

// stage runs one pipeline stage: for each piece it waits for the previous stage, and calls begin.
func (l *hierarchy) stage(in <-chan piece, out chan<- piece, begin func(piece) *Work) {
	defer close(out)
	for p := range in {
		if !l.wait(p) {
			return
		}
		p.step = begin(p)
		if !l.pass(p, out) {
			return
		}
	}
}

func (l *hierarchy) pass(p piece, out chan<- piece) bool {
	select {
	case out <- p:
		return true
	case <-l.c.ring.Done():
		return false
	}
}

// wait waits until the current stage of a piece has ended. If the stage failed, it breaks
// the main ring too and returns false.
func (l *hierarchy) wait(p piece) bool {
	if p.step == nil {
		return true
	}
	<-p.step.done
	if p.step.err != nil {
		l.c.fail(codeFault, p.step.err)
	}
	return p.step.err == nil
}

// ownPart returns the part of a piece that this peer all-reduces in the across stage.
func (l *hierarchy) ownPart(x Vector) Vector {
	if l.byLeaders || l.down == nil {
		return x
	}
	return x.Slice(l.down.Part(x.len))
}

func (l *hierarchy) cross(p piece) *Work {
	if l.across == nil {
		return nil
	}
	w := newAllReduce(l.across.engine, l.ownPart(p.x), undivided(p.w), p.codec)
	if w.costs = p.costs; p.rest.len > 0 {
		w.rest = l.ownPart(p.rest)
	}
	switch {
	case p.w.codec != nil:
	case l.far && len(l.places) == 2:
		w.algorithm = Exchange // the traffic and result of Ring, in one step
	case l.across.meshed && p.latencyBound:
		w.algorithm = Direct // likewise, in two steps
	case l.far:
		w.algorithm = Ring
	}
	return l.across.start(w)
}

func (l *hierarchy) ascend(p piece) *Work {
	if l.across != nil {
		p.w.reduction.Leave(l.ownPart(p.x).Bytes())
	}
	switch {
	case l.up == nil:
		return nil
	case l.byLeaders:
		return l.up.StartBroadcast(p.x, 0)
	}
	return l.up.StartAllGather(p.x, nil)
}

// end waits until no group can touch a vector any more. Groups end when the main ring does.
func (l *hierarchy) end() {
	<-l.c.ring.Done()
	for _, g := range []*Comm{l.down, l.across, l.up} {
		if g != nil {
			<-g.ended
		}
	}
}

// greeting is the flow of TwoLevel on the ring of all peers: an empty frame to
// the next peer, so that a mismatch is noticed.
type greeting struct{ w *Work }

func (f greeting) open() segment { return segment{work: f.w, last: true} }

func (f greeting) take(h ring.Header, _ body) (bool, error) {
	return true, checkGreeting(h)
}

// ByHosts makes every all-reduce of 64 KiB or more use TwoLevel, which reduces first among the peers of a host and
// then between hosts. hosts names the host of each rank. All peers must pass the same list, at
// the same point in their sequence of collectives, and at most once. If there is only one host, or
// one peer per host, ByHosts does nothing. Otherwise it creates three groups.
func (c *Comm) ByHosts(ctx context.Context, hosts []string) error {
	return c.byPlaces(ctx, hosts, false)
}

// BySites is ByHosts for sites that are far apart. With up to eight sites, even of one
// peer each, every all-reduce without a codec then uses TwoLevel, except tiny ones of two peers.
func (c *Comm) BySites(ctx context.Context, sites []string) error {
	return c.byPlaces(ctx, sites, true)
}

func (c *Comm) byPlaces(ctx context.Context, places []string, sites bool) error {
	if len(places) != c.size {
		return fmt.Errorf("%w: %d hosts were given for %d peers; each peer needs one", ErrGroup, len(places), c.size)
	}
	locals := byHost(places)
	far := sites && len(locals) <= meshHosts
	if len(locals) < 2 || len(locals) == c.size && !far {
		return nil
	}
	l := &hierarchy{c: c, filled: c.newCond(), places: locals, far: far}
	mine := slices.IndexFunc(locals, func(ranks []int) bool { return slices.Contains(ranks, c.rank) })
	var err error
	for _, g := range []**Comm{&l.down, &l.up} {
		if len(locals) == c.size {
			break
		}
		if *g, err = c.Group(ctx, locals[mine]); err != nil {
			return err
		}
		(*g).codec = Raw
	}
	var ranks []int
	ranks, l.byLeaders = acrossOf(locals, slices.Index(locals[mine], c.rank))
	open := (*ring.Ring).Group
	if c.meshed || Meshes(c.codec, len(locals)) || len(locals) <= meshHosts {
		open = (*ring.Ring).MeshedGroup
	}
	if l.across, err = c.group(ctx, ranks, open); err != nil && !errors.Is(err, ErrNotMember) {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopped {
		return c.err
	}
	c.hierarchy = l
	l.start()
	return nil
}

// byHost groups the ranks by host, in the order of the hosts' first ranks.
func byHost(hosts []string) (locals [][]int) {
	at := map[string]int{}
	for rank, host := range hosts {
		i, ok := at[host]
		if !ok {
			i = len(locals)
			at[host] = i
			locals = append(locals, nil)
		}
		locals[i] = append(locals[i], rank)
	}
	return locals
}

// acrossOf returns the ranks of the across group for the k-th peer of a host, and
// whether only leaders take part.
func acrossOf(locals [][]int, k int) (ranks []int, byLeaders bool) {
	for _, ranks := range locals {
		byLeaders = byLeaders || len(ranks) != len(locals[0])
	}
	if byLeaders {
		k = 0
	}
	for _, of := range locals {
		ranks = append(ranks, of[k])
	}
	return ranks, byLeaders
}
