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

// byHosts is the algorithm TwoLevel, which sends as little as possible between hosts.
// Comm.ByHosts and BySites set it up. The vector is cut into pieces, which follow each
// other through three stages:
//
//	down    the peers of one host combine a piece: a reduce-scatter
//	across  peers of all hosts combine what they have of it: an all-reduce
//	up      the peers of one host give each other the result: an all-gather
//
// Where all hosts have as many peers, the k-th of each host reduce the k-th part
// of a piece across; where not, the first of each host does so for the whole, and
// what goes down is a reduce and up a broadcast. Either way a host with g-1 others
// sends 2(g-1)/g vectors, whatever the number of its peers; in a ring of n it is
// 2(n-1)/n.
//
// An element is combined within each host in the order of the down stage, and
// then over the hosts in that of the across stage; in the order of a ring's chunk
// both times. So all peers end with equal bits, but not with those of a ring.
//
// Each stage has links of its own, so the order of collectives on each does not
// depend on how fast the others are.
//
// Sites are far from each other. There all vectors go on two levels, as that takes the fewest
// bytes and steps between them. Where each peer has a site of its own there is only the way
// across, for the vector as a whole, and the bits are those of a ring.
//
// Where links are slow Config.Pack compresses what goes across.
type byHosts struct{}

func (byHosts) steps(int) float64               { return 1 } // depends on the hosts
func (byHosts) vectors(int) float64             { return 1 } // likewise
func (byHosts) uses(_ *allReduce, l *lane) bool { return l.index == 0 }

func (byHosts) flow(a *allReduce, _ *lane) flow {
	a.pending++ // until the last stage has ended
	a.e.hierarchy.push(&a.Work)
	return greeting{&a.Work}
}

// A hierarchy is the groups of peers and the pipeline of stages that TwoLevel needs.
type hierarchy struct {
	c         *Comm
	down, up  *Comm // of the peers of this host; nil: each has its own
	across    *Comm // nil if another peer does it for the host
	byLeaders bool  // only the first peer of each host works across
	places    int   // hosts or sites
	far       bool  // the places are sites, few enough for links between all

	queue  []piece    // whole vectors; guarded by c.mu
	filled *sync.Cond // queue is not empty, or c.over
}

const (
	pieceBytes  = 512 << 10
	piecesAhead = 8 // between two stages
	levelsBytes = 64 << 10

	meshHosts    = 8       // up to so many hosts have links to all others
	latencyBytes = 1 << 20 // the largest vector that is latencyBound while nothing is measured

	// packNanos is what a byte of a vector must take on two levels to be worth packing: that saves
	// a sixth of the bytes of gradients, and takes a processor 2 to 5 ns for each.
	packNanos = 40
)

// A piece of a vector on its way through the stages.
type piece struct {
	w            *Work
	codec        Codec  // on the way across; nil: raw
	latencyBound bool   // the steps across count more than the bytes
	costs        *Costs // what was known when the work was launched, alike on all peers
	x            Vector
	rest         Vector // see Work
	step         *Work  // in the stage that it is in; nil: nothing to wait for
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

// latencyBound reports whether the steps across take as long as the bytes of a vector, so that
// Direct pays; else one connection fills a line better than one to each of the others. It is
// called with c.mu held.
func (l *hierarchy) latencyBound(bytes int) bool {
	if !l.far || l.c.costs == nil {
		return bytes <= latencyBytes
	}
	cost := l.c.costs[TwoLevel-Ring]
	return float64(cost.slope(len(probes)-1)*float64(bytes)) <= 4*cost.Step
}

// codec returns the codec for the way across, given the one that the caller wants. It is
// called with c.mu held, and alike on all peers, as what Tune has found is.
func (l *hierarchy) codec(wanted Codec, bytes int) Codec {
	pack, k := l.c.config.Pack, l.c.costs
	if wanted != nil || pack == nil || k == nil || bytes < levelsBytes {
		return wanted
	}
	if k[TwoLevel-Ring].slope(len(probes)-1) < packNanos {
		return nil
	}
	return pack
}

// pop waits for a queued work. It returns the zero piece when the Comm has ended.
func (l *hierarchy) pop() piece {
	l.c.mu.Lock()
	defer l.c.mu.Unlock()
	for len(l.queue) == 0 && !l.c.over {
		l.filled.Wait()
	}
	if l.c.over {
		return piece{}
	}
	p := l.queue[0]
	l.queue = slices.Delete(l.queue, 0, 1)
	return p
}

// descend starts the first stage of all pieces of a work.
func (l *hierarchy) descend(all piece, out chan<- piece) bool {
	w, n := all.w, max(1, (all.w.bytes+pieceBytes-1)/pieceBytes)
	if l.down == nil && l.places > 2 {
		n = 1 // of two the order does not matter
	}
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

// stage waits for what the stage before has begun, piece by piece, and begins the next.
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

// wait waits for the end of a piece's stage. A stage that fails has broken the
// ring of its group, and so this one.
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

// ownPart returns what this peer has of a piece between down and up.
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
	case l.far && l.places == 2:
		w.algorithm = Exchange // the same bytes and bits as in a ring, and one step
	case l.across.meshed && p.latencyBound:
		w.algorithm = Direct // likewise, and two steps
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

// end waits until nothing touches vectors any more: groups end when their ring does.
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

// ByHosts tells the Comm on which host each peer is, by rank, so that all-reduces
// of large vectors can be done on two levels: first among the peers of a host,
// then between hosts. It is alike on all peers, which call it at the same place among
// the collectives, at most once. Where there is one host, or each peer has its own, nothing
// changes. It takes as long as it takes to make three groups.
func (c *Comm) ByHosts(ctx context.Context, hosts []string) error {
	return c.byPlaces(ctx, hosts, false)
}

// BySites is ByHosts for sites that are far from each other, and serves up to eight peers that
// have a site each as well. All-reduces of all vectors without a codec are then done so.
func (c *Comm) BySites(ctx context.Context, sites []string) error {
	return c.byPlaces(ctx, sites, true)
}

func (c *Comm) byPlaces(ctx context.Context, places []string, sites bool) error {
	if len(places) != c.size {
		return fmt.Errorf("%w: %d hosts of %d peers", ErrGroup, len(places), c.size)
	}
	locals := byHost(places)
	far := sites && len(locals) <= meshHosts
	if len(locals) < 2 || len(locals) == c.size && !far {
		return nil
	}
	l := &hierarchy{c: c, filled: c.newCond(), places: len(locals), far: far}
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
	if c.over {
		return c.err
	}
	c.hierarchy = l
	l.start()
	return nil
}

// byHost returns the ranks of each host, in the order of the first of each.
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

// acrossOf returns the ranks with which the k-th peer of a host works across, and
// whether that is for the first ones only.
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
