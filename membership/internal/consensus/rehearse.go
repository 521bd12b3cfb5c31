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

// A discrete-event simulator that measures the cost of view changes among thousands of peers, for
// benchmarks. Each peer runs the real Agreement; the network and the clock are simulated.

// A Rehearsal holds the parameters of a simulation.
type Rehearsal struct {
	Peers   int           // number of peers that start together
	Latency time.Duration // of a message; a random jitter of up to half of it is added
	Rate    float64       // bytes per second that a peer can send; 0: unlimited
	Meta    []byte        // Peer.Meta of each peer
	Seed    uint64
}

// A Cost is the time and traffic of a view change.
type Cost struct {
	Took     time.Duration // until all have adopted the view
	Views    int           // number of views decided
	Messages float64       // messages sent per peer, on average
	Most     int           // messages sent by the busiest peer
	Calls    float64       // connections opened per peer, on average: for probes, and messages larger than a packet
	Bytes    float64       // bytes sent per peer, on average
}

// A Rehearsed is a running simulation, to which Kill and Join apply further changes.
type Rehearsed struct {
	r      Rehearsal
	rng    *rand.Rand
	now    time.Duration
	events eventQueue
	peers  []*simPeer
	at     map[string]*simPeer // by address
	epoch  uint64              // the newest view that any peer has
	sizes  map[any]int         // cache of the encoded sizes of views
}

// A simPeer is a peer of a rehearsal.
type simPeer struct {
	a        *Agreement
	dead     bool
	silent   bool          // its host is dead too, so probes get no answer
	calm     bool          // it ticks at CalmTime
	ticked   time.Duration // time up to which its clock has been advanced
	nextTick int           // sequence number of the scheduled tick; earlier ones are cancelled
	free     time.Duration // time at which its link is idle again
	probes   ids

	messages, calls int
	bytes           int
}

// An event is a function scheduled for a simulated time; no breaks ties.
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

// ErrRehearsal reports that the simulated peers did not agree on a view in time.
var ErrRehearsal = errors.New("membership: no view within")

// Rehearse starts a simulation: the first peer founds the group, and all others join at about the
// same time. It returns when they agree on a view.
func Rehearse(ctx context.Context, r Rehearsal) (*Rehearsed, Cost, error) {
	g := &Rehearsed{
		r: r, rng: rand.New(rand.NewPCG(r.Seed, 13)), at: make(map[string]*simPeer), sizes: make(map[any]int),
	}
	g.add(r.Peers, r.Peers)
	cost, err := g.settle(ctx)
	return g, cost, err
}

// Kill kills that many random peers at once, and runs until the survivors agree on a view.
func (g *Rehearsed) Kill(ctx context.Context, peers int) (Cost, error) {
	living := g.living()
	if peers >= len(living) {
		return Cost{}, fmt.Errorf("membership: a simulated group of %d peers cannot lose %d: at least one peer must remain", len(living), peers)
	}
	g.rng.Shuffle(len(living), func(i, j int) { living[i], living[j] = living[j], living[i] })
	return g.kill(ctx, living[:peers])
}

// kill is Kill with given victims.
func (g *Rehearsed) kill(ctx context.Context, victims []*simPeer) (Cost, error) {
	for _, p := range victims {
		p.dead = true
	}
	epoch := g.epoch
	for _, p := range g.living() { // the ring's failure spreads from link to link
		g.after(g.delay()+time.Duration(g.rng.Int64N(int64(10*g.r.Latency+1))), func() {
			g.run(p, func() { p.a.Renew(epoch) })
		})
	}
	return g.settle(ctx)
}

// Join adds that many peers at once, and runs until all agree on a view.
func (g *Rehearsed) Join(ctx context.Context, peers int) (Cost, error) {
	g.add(peers, 0)
	return g.settle(ctx)
}

// Peers returns the IDs of the live peers, in rank order.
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
		g.tickAfter(p, time.Duration(g.rng.Int64N(int64(TickTime))))
	}
}

func (g *Rehearsed) after(d time.Duration, do func()) {
	g.events.no++
	heap.Push(&g.events, event{g.now + d, g.events.no, do})
}

func (g *Rehearsed) delay() time.Duration {
	return g.r.Latency + time.Duration(g.rng.Int64N(int64(g.r.Latency)/2+1))
}

// run calls do for a peer, sends its messages and adjusts its ticker, like membership's loop.
func (g *Rehearsed) run(p *simPeer, do func()) {
	if p.dead {
		return
	}
	if p.calm { // a busy peer skips no tick
		ticks := int((g.now - p.ticked) / TickTime)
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

	if calm := p.a.Settled(); calm != p.calm {
		p.calm = calm
		g.tickAfter(p, p.tickInterval())
	}
}

// tickAfter restarts a peer's ticker, with the first tick after d.
func (g *Rehearsed) tickAfter(p *simPeer, d time.Duration) {
	p.nextTick++
	beat := p.nextTick
	g.after(d, func() {
		if p.dead || p.nextTick != beat {
			return
		}
		g.tickAfter(p, p.tickInterval())
		g.run(p, func() {
			p.ticked = g.now
			p.a.Tick()
			for _, s := range p.a.Suspects() {
				g.probe(p, s)
			}
		})
	})
}

func (p *simPeer) tickInterval() time.Duration {
	if p.calm {
		return CalmTime
	}
	return TickTime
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
				to.calls++ // the member dials the newcomer; see membership's joinCheck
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
			switch {
			case to.silent:
			case to.dead:
				p.a.MarkDead(s.ID)
			default:
				p.a.MarkAlive(s.ID)
			}
		})
	})
}

// size returns the encoded size of a message. Encoding a view is expensive, so its size is cached,
// in full and delta-encoded.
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
		panic(err) // a Message always encodes
	}
	return len(b) + extra
}

// rehearsalTime is the longest that a view may take.
const rehearsalTime = 2 * time.Minute

// settle runs events until all live peers have adopted one view that contains them all.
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
		if g.now >= next { // the check is expensive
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
