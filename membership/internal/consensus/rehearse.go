package consensus

import (
	"container/heap"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

// A Rehearsal is a simulation of many peers that agree on views, for benchmarks. The Agreement is
// the real one; the network and the clock are simulated.
type Rehearsal struct {
	Peers   int           // in the first view, or that come together for it
	Latency time.Duration // of a message; up to half as much is added by chance
	Rate    float64       // bytes per second that a peer sends; 0: any number
	Meta    []byte        // of each peer; see Config
	Seed    uint64
}

// A Cost is what a change of view takes.
type Cost struct {
	Took     time.Duration // until all have adopted the view
	Views    int           // that it took
	Messages float64       // that a peer sends, on average
	Most     int           // that one peer sends
	Calls    float64       // connections that a peer opens, on average: probes, and messages beyond a packet
	Bytes    float64       // that a peer sends, on average
}

// A Rehearsed group can go on after each change.
type Rehearsed struct {
	r      Rehearsal
	rng    *rand.Rand
	now    time.Duration
	events eventQueue
	peers  []*simPeer
	at     map[string]*simPeer
	epoch  uint64      // the newest view that somebody has
	sizes  map[any]int // of views on the wire
}

// A simPeer is a peer of a rehearsal.
type simPeer struct {
	a        *Agreement
	dead     bool
	ticked   time.Duration
	nextTick int // number of the tick that is due
	free     time.Duration
	probes   ids

	messages, calls int
	bytes           int
}

// An event is something that happens at a time.
type event struct {
	at time.Duration
	no int
	do func()
}

type eventQueue struct {
	items []event
	no    int
}

func (g *eventQueue) Len() int           { return len(g.items) }
func (g *eventQueue) Less(i, j int) bool { return g.items[i].before(g.items[j]) }
func (g *eventQueue) Swap(i, j int)      { g.items[i], g.items[j] = g.items[j], g.items[i] }
func (g *eventQueue) Push(x any)         { g.items = append(g.items, x.(event)) }
func (g *eventQueue) Pop() any {
	last := g.items[len(g.items)-1]
	g.items = g.items[:len(g.items)-1]
	return last
}

func (i event) before(j event) bool { return i.at < j.at || i.at == j.at && i.no < j.no }

// ErrRehearsal reports that a view did not come about in the time it may take.
var ErrRehearsal = errors.New("membership: no view within")

// Rehearse lets the peers start: the first founds the group, and all others ask it
// to be let in at about the same time.
func Rehearse(ctx context.Context, r Rehearsal) (*Rehearsed, Cost, error) {
	g := &Rehearsed{
		r: r, rng: rand.New(rand.NewPCG(r.Seed, 13)), at: make(map[string]*simPeer), sizes: make(map[any]int),
	}
	g.add(r.Peers, r.Peers)
	cost, err := g.settle(ctx)
	return g, cost, err
}

// Kill ends so many peers at once. The rings of the others break.
func (g *Rehearsed) Kill(ctx context.Context, peers int) (Cost, error) {
	living := g.living()
	if peers >= len(living) {
		return Cost{}, fmt.Errorf("membership: %d peers cannot lose %d", len(living), peers)
	}
	g.rng.Shuffle(len(living), func(i, j int) { living[i], living[j] = living[j], living[i] })
	for _, p := range living[:peers] {
		p.dead = true
	}
	epoch := g.epoch
	for _, p := range living[peers:] { // the news goes from link to link
		g.after(g.delay()+time.Duration(g.rng.Int64N(int64(10*g.r.Latency+1))), func() {
			g.run(p, func() { p.a.Renew(epoch) })
		})
	}
	return g.settle(ctx)
}

// Join lets so many peers come at once.
func (g *Rehearsed) Join(ctx context.Context, peers int) (Cost, error) {
	g.add(peers, 0)
	return g.settle(ctx)
}

// Peers returns the IDs of those who live, in the order of the view that they agree on.
func (g *Rehearsed) Peers() []string {
	var ids []string
	for _, p := range g.living()[0].a.view.Peers {
		ids = append(ids, p.ID)
	}
	return ids
}

func (g *Rehearsed) living() (all []*simPeer) {
	for _, p := range g.peers {
		if !p.dead {
			all = append(all, p)
		}
	}
	return all
}

func (g *Rehearsed) add(peers, expect int) {
	var contact string
	if living := g.living(); len(living) > 0 {
		contact = living[0].a.self.Addr
	}
	for range peers {
		n := len(g.peers)
		self := Peer{ID: fmt.Sprintf("p%05d-%04x", n, g.rng.IntN(1<<16)), Addr: fmt.Sprintf("10.%d.%d.%d:7946", n>>16, n>>8&255, n&255), Meta: g.r.Meta}
		p := &simPeer{a: New(Config{Self: self, Found: contact == "", Start: Start{Expect: expect, Quiet: int(30 * time.Second / TickTime)}, Rings: true}), probes: ids{}}
		if contact == "" {
			contact = self.Addr
		} else {
			p.a.SetContacts([]string{contact})
			if expect == 0 {
				p.a.joining.party = peers
			}
		}
		g.peers, g.at[self.Addr] = append(g.peers, p), p
		g.after(time.Duration(g.rng.Int64N(int64(TickTime))), func() {
			p.ticked = g.now
			g.run(p, p.a.Tick)
		})
	}
}

func (g *Rehearsed) after(d time.Duration, do func()) {
	g.events.no++
	heap.Push(&g.events, event{g.now + d, g.events.no, do})
}

func (g *Rehearsed) delay() time.Duration {
	return g.r.Latency + time.Duration(g.rng.Int64N(int64(g.r.Latency)/2+1))
}

// run lets a peer do something, sends its messages and schedules its next tick, as a node does.
func (g *Rehearsed) run(p *simPeer, do func()) {
	if p.dead {
		return
	}
	if ticks := int((g.now - p.ticked) / TickTime); ticks > 0 {
		p.a.Pass(ticks)
		p.ticked += time.Duration(ticks) * TickTime
	}
	do()
	out, v, decided := p.a.Ready()
	if decided {
		g.epoch = max(g.epoch, v.Epoch)
	}
	for _, m := range out {
		g.post(p, m)
	}
	p.nextTick++
	beat, next := p.nextTick, TickTime
	if p.a.Settled() {
		next = CalmTime
	}
	g.after(next-(g.now-p.ticked), func() {
		if p.nextTick != beat {
			return
		}
		g.run(p, p.a.Tick)
		for _, s := range p.a.Suspects() {
			g.probe(p, s)
		}
	})
}

func (g *Rehearsed) post(from *simPeer, m Message) {
	to := g.at[m.Dest]
	if to == nil {
		return
	}
	size := g.size(from, m)
	from.messages++
	from.bytes += size
	if size > MaxPacket {
		from.calls++
	}
	if g.r.Rate > 0 {
		from.free = max(from.free, g.now) + time.Duration(float64(size)/g.r.Rate*1e9)
	}
	g.after(max(from.free-g.now, 0)+g.delay(), func() {
		g.run(to, func() {
			if m.Kind == KindJoin && to.a.view.Epoch > 0 {
				to.calls++ // it asks back, see the join check of a node
			}
			to.a.Step(m)
		})
	})
}

func (g *Rehearsed) probe(p *simPeer, s Peer) {
	if p.probes[s.ID] {
		return
	}
	p.probes[s.ID] = true
	p.calls++
	to := g.at[s.Addr]
	g.after(2*g.delay(), func() {
		delete(p.probes, s.ID)
		g.run(p, func() {
			if to.dead {
				p.a.MarkDead(s.ID)
			} else {
				p.a.Runs(s.ID)
			}
		})
	})
}

// size returns how many bytes a message takes. Views are large and many: that of each
// is measured once as a whole, and once as a change for those who know the one before.
func (g *Rehearsed) size(from *simPeer, m Message) int {
	extra := 0
	if v := m.View; v != nil {
		type told struct {
			group string
			epoch uint64
			whole bool
			known bool // the receiver was in the view before
		}
		before := from.a.view
		if before.Epoch >= v.Epoch {
			before = from.a.before
		}
		key := told{v.Group, v.Epoch, m.whole, before.has(m.To)}
		if g.sizes[key] == 0 {
			g.sizes[key] = len(from.a.Pack(m).Encode())
		}
		extra, m.View = g.sizes[key], nil
	}
	b, err := json.Marshal(m)
	if err != nil {
		panic(err) // it is ours
	}
	return len(b) + extra
}

// rehearsalTime is the longest that a view may take.
const rehearsalTime = 2 * time.Minute

// settle plays until all who live have adopted one view of all of them.
func (g *Rehearsed) settle(ctx context.Context) (Cost, error) {
	began, epoch := g.now, g.epoch
	for _, p := range g.peers {
		p.messages, p.calls, p.bytes = 0, 0, 0
	}
	living := g.living()
	next := g.now
	for g.now-began < rehearsalTime {
		i := heap.Pop(&g.events).(event)
		g.now = i.at
		i.do()
		if g.now >= next { // to look costs something
			next = g.now + time.Millisecond
			if ctx.Err() != nil {
				return Cost{}, context.Cause(ctx)
			}
			if g.agreed(living) {
				return g.cost(living, g.now-began, int(g.epoch-epoch)), nil
			}
		}
	}
	return Cost{}, fmt.Errorf("%w %v, of %d peers", ErrRehearsal, rehearsalTime, len(living))
}

func (g *Rehearsed) agreed(living []*simPeer) bool {
	for _, p := range living {
		if v := p.a.view; v.Epoch != g.epoch || len(v.Peers) != len(living) || p.a.excluded {
			return false
		}
	}
	for _, p := range living { // its ring opens
		p.a.Confirm(g.epoch)
	}
	return true
}

func (g *Rehearsed) cost(of []*simPeer, took time.Duration, views int) Cost {
	c := Cost{Took: took, Views: views}
	for _, p := range of {
		c.Messages += float64(p.messages) / float64(len(of))
		c.Calls += float64(p.calls) / float64(len(of))
		c.Bytes += float64(p.bytes) / float64(len(of))
		c.Most = max(c.Most, p.messages)
	}
	return c
}
