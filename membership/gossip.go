package membership

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership/internal/consensus"
)

// A gossip wraps hashicorp/memberlist for a Node. It discovers the addresses of the other peers,
// and carries consensus messages and signals to them: small ones as UDP packets; large ones, and all
// where UDP does not get through, over TCP streams. memberlist's opinion of who is alive is only a hint; package consensus decides. Packets and
// streams are encrypted with AES-256-GCM, under keys that all members know, and messages are signed by their senders.
type gossip struct {
	port    *port
	list    *memberlist.Memberlist
	open    func() error // creates list, once this peer's address is known
	deliver func(from string, b []byte)
	out     *sendQueue
	log     *zap.Logger
	founded bool // this peer has founded the group, not joined it

	life sync.Mutex // held by leave and close: memberlist panics if they overlap

	mu      sync.Mutex
	closed  bool
	known   map[string]string // ID to address of the others thought alive
	running sync.WaitGroup    // calls that close waits for
}

// Messages up to maxPacket are sent only as a packet, which with its signature fits the
// usual MTU. Those up to maxFragmented are sent both over a stream and as a packet: after a
// partition heals, a fragmented packet may arrive long before a stream does.
const (
	maxPacket     = consensus.MaxPacket
	maxFragmented = 8 << 10
)

// startGossip binds the port, then founds the group or joins it. deliver gets
// each message for this peer with its sender's ID, in any order, some of them twice or never; it is
// called from several goroutines, must not block, and may keep the bytes.
func startGossip(ctx context.Context, cfg Config, deliver func(from string, b []byte)) (*gossip, error) {
	p, err := listen(cfg)
	if err != nil {
		return nil, err
	}
	g := &gossip{port: p, deliver: deliver, log: cfg.Logger, known: make(map[string]string)}
	p.hear = g.hear
	g.out = &sendQueue{send: g.transmit, log: g.log, queues: make(map[string][][]byte)}
	g.open = sync.OnceValue(func() error {
		list, err := memberlist.Create(g.config(cfg))
		if err != nil {
			return fmt.Errorf("membership: %w", err)
		}
		g.list = list
		p.relay.Begin(g)
		return nil
	})
	stop := context.AfterFunc(ctx, func() { p.Shutdown() }) // memberlist's Join takes no context
	if g.founded, err = g.join(ctx, cfg); err == nil {
		err = g.open()
	}
	if !stop() {
		err = fmt.Errorf("membership: join: %w", context.Cause(ctx))
	}
	if err != nil {
		g.close()
		return nil, err
	}
	p.grouped.Store(g.founded) // a joiner sets it later, in the loop
	return g, nil
}

// config tunes memberlist for little traffic: the agreement spreads what matters, and each wake-up
// takes time from training. The periodic push/pull makes up for lost broadcasts.
func (g *gossip) config(cfg Config) *memberlist.Config {
	c := memberlist.DefaultLANConfig()
	c.Name = cfg.ID
	c.Transport = g.port
	c.SecretKey = g.port.self.TrainingKey("memberlist")       // 32 bytes: AES-256-GCM
	c.Logger, _ = zap.NewStdLogAt(cfg.Logger, zap.DebugLevel) // fails for no valid level
	c.Delegate = delegate{g}
	c.Events = events{g}
	c.Conflict = events{g}
	c.UDPBufferSize = maxPacket
	c.EnableCompression = false
	c.AwarenessMaxMultiplier = 4
	c.SuspicionMaxTimeoutMult = 3
	c.RetransmitMult = 2
	c.SuspicionMult = 2

	// On a crowded host an answer waits for a processor. If that fails the probe, the indirect probes,
	// suspicions and denials that follow take the rest of the processors' time.
	slowdown := time.Duration(min(max(cfg.Crowding/usualCrowding, 1), mostGossipSlowdown))
	c.TCPTimeout = slowdown * streamTimeout
	c.PushPullInterval = slowdown * 5 * time.Second
	c.GossipInterval = slowdown * gossipInterval
	c.ProbeInterval = slowdown * 2 * time.Second
	c.ProbeTimeout = slowdown * 500 * time.Millisecond
	return c
}

const (
	gossipInterval     = time.Second
	usualCrowding      = 8 // a processor spends on gossip at most what so many peers need
	mostGossipSlowdown = 16
)

// addr returns the address at which the others reach us.
func (g *gossip) addr() string { return g.port.relay.Addr().String() }

// members returns the addresses, sorted, of all other peers thought alive.
func (g *gossip) members() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Compact(slices.Sorted(maps.Values(g.known)))
}

// sample returns the addresses of up to n random peers thought alive.
func (g *gossip) sample(n int) []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	addrs := make([]string, 0, min(n, len(g.known)))
	for _, a := range g.known { // in random order
		if len(addrs) == n {
			break
		}
		addrs = append(addrs, a)
	}
	return addrs
}

// send sends a message to an address, which may or may not arrive. It does not
// block and does not keep b.
func (g *gossip) send(addr string, b []byte) {
	sealed := g.port.self.Seal(forNode, b)
	if len(b) > maxPacket || g.port.relay.LosesDatagrams(addr) {
		g.out.put(addr, bytes.Clone(b))
	}
	if len(b) <= maxFragmented {
		g.sendPacket(addr, sealed)
	}
}

// Tell implements [relay.Gossip].
func (g *gossip) Tell(addr string, b []byte) {
	if g.port.relay.LosesDatagrams(addr) {
		g.out.put(addr, bytes.Clone(b))
	}
	g.sendPacket(addr, g.port.self.Seal(forNode, b))
}

func (g *gossip) sendPacket(addr string, sealed []byte) {
	if !g.begin() {
		return
	}
	defer g.running.Done()
	if err := g.port.sendTo(addr, sealed); err != nil {
		g.log.Debug("gossip: packet not sent", zap.String("to", addr), zap.Error(err))
	}
}

// sendReliable sends a message over a stream, and returns nil once it is written. If ctx ends
// first, the message may still arrive.
func (g *gossip) sendReliable(ctx context.Context, addr string, b []byte) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("membership: send to %s: %w", addr, err)
	}
	if !g.begin() {
		return ErrClosed
	}
	b = bytes.Clone(b)
	result := make(chan error, 1) // the sender never waits for us
	go func() {
		defer g.running.Done()
		result <- g.transmit(addr, b)
	}()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("membership: send to %s: %w", addr, ctx.Err())
	}
}

// Announce implements [relay.Gossip].
func (g *gossip) Announce() {
	if !g.begin() {
		return
	}
	defer g.running.Done()
	_ = g.list.UpdateNode(time.Millisecond) // the broadcast continues after this timeout
}

// transmit sends a message over a stream, within 2·streamTimeout.
func (g *gossip) transmit(addr string, b []byte) error {
	to, err := netip.ParseAddrPort(addr)
	if err == nil {
		n := &memberlist.Node{Addr: to.Addr().AsSlice(), Port: to.Port()}
		err = g.list.SendReliable(n, g.port.self.Seal(forNode, b))
	}
	if err != nil {
		return fmt.Errorf("membership: send to %s: %w", addr, err)
	}
	return nil
}

// begin counts a call that close has to wait for. It reports false after close.
func (g *gossip) begin() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	g.running.Add(1)
	return true
}

// leave broadcasts that this peer leaves, and waits until that is sent or timeout has passed.
func (g *gossip) leave(timeout time.Duration) {
	g.life.Lock()
	defer g.life.Unlock()
	if !g.begin() {
		return
	}
	defer g.running.Done()
	if err := g.list.Leave(timeout); err != nil {
		g.log.Debug("gossip: leave", zap.Error(err))
	}
}

// close frees the port. When it returns, deliver is not called any more. It may
// be called more than once.
//
// memberlist's goroutines end at once too, except for a probe in progress: that waits for its
// timeout, and touches none of our state.
func (g *gossip) close() error {
	g.life.Lock()
	defer g.life.Unlock()
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	var err error
	if g.list != nil {
		err = g.list.Shutdown()
	} else {
		err = g.port.Shutdown()
	}
	g.out.close()
	g.running.Wait()
	return err
}

// hear handles a message that has come as a packet or over a stream.
func (g *gossip) hear(from string, b []byte) {
	if !g.begin() {
		return
	}
	defer g.running.Done()
	if !g.port.relay.Forward(b) {
		g.deliver(from, b)
	}
}

// A delegate gets from memberlist the messages that come over streams, and the ledgers of other peers.
type delegate struct{ g *gossip }

func (d delegate) NotifyMsg(sealed []byte) {
	if kind, from, b, err := d.g.port.self.Open(sealed); err == nil && kind == forNode {
		d.g.hear(from, b)
	}
}

func (d delegate) LocalState(bool) []byte { return d.g.port.self.Ledger.Encode() }

func (d delegate) MergeRemoteState(b []byte, _ bool) {
	if err := d.g.port.self.Ledger.Merge(b); err != nil {
		d.g.log.Debug("gossip: rejected another peer's list of used tickets and forgotten guests", zap.Error(err))
	}
}

// NodeMeta returns the routing information that gossip spreads about this peer.
func (d delegate) NodeMeta(int) []byte { return d.g.port.relay.Meta() }

func (delegate) GetBroadcasts(int, int) [][]byte { return nil }

// events maintains gossip.known. Its methods run under memberlist's lock, so they must not call
// memberlist. Memberlist.Members is no substitute: it returns pointers into state that this lock guards.
type events struct{ g *gossip }

func (e events) NotifyJoin(n *memberlist.Node) {
	if n.Name == e.g.port.self.ID {
		return
	}
	e.g.log.Debug("gossip: up", zap.String("peer", n.Name), zap.String("addr", n.Address()))
	e.g.mu.Lock()
	e.g.known[n.Name] = n.Address()
	e.g.mu.Unlock()
	if at, ok := netip.AddrFromSlice(n.Addr); ok {
		e.g.port.relay.Learn(n.Name, netip.AddrPortFrom(at.Unmap(), n.Port), n.Meta)
	}
}

func (e events) NotifyLeave(n *memberlist.Node) {
	e.g.log.Debug("gossip: down", zap.String("peer", n.Name), zap.String("addr", n.Address()))
	e.g.mu.Lock()
	delete(e.g.known, n.Name)
	e.g.mu.Unlock()
	e.g.port.relay.Forget(n.Name)
}

func (e events) NotifyUpdate(n *memberlist.Node) { e.NotifyJoin(n) }

func (e events) NotifyConflict(mine, other *memberlist.Node) {
	e.g.log.Warn("gossip: two peers have the same ID", zap.String("peer", mine.Name),
		zap.String("addr", mine.Address()), zap.String("other", other.Address()))
}

const (
	maxQueues = 64 // addresses with a goroutine
	maxQueued = 16 // messages waiting for one of them
)

// A sendQueue makes stream sends asynchronous: each address has a goroutine while messages for it
// are queued. Messages beyond the limits are dropped.
type sendQueue struct {
	send func(addr string, b []byte) error
	log  *zap.Logger
	wg   sync.WaitGroup

	mu     sync.Mutex
	closed bool
	queues map[string][][]byte // an address is here while it has a goroutine
}

func (o *sendQueue) put(addr string, b []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	q, busy := o.queues[addr]
	if slices.ContainsFunc(q, func(queued []byte) bool { return bytes.Equal(queued, b) }) {
		return // a retransmission
	}
	if o.closed || len(q) >= maxQueued || !busy && len(o.queues) >= maxQueues {
		o.log.Debug("gossip: message dropped", zap.String("to", addr), zap.Int("bytes", len(b)))
		return
	}
	o.queues[addr] = append(q, b)
	if !busy {
		o.wg.Go(func() { o.drain(addr) })
	}
}

func (o *sendQueue) drain(addr string) {
	for b := o.take(addr); b != nil; b = o.take(addr) {
		if err := o.send(addr, b); err != nil {
			o.log.Debug("gossip: message not sent", zap.String("to", addr), zap.Error(err))
		}
	}
}

// take returns the next message, or nil when the goroutine is to end.
func (o *sendQueue) take(addr string) []byte {
	o.mu.Lock()
	defer o.mu.Unlock()
	q := o.queues[addr]
	if o.closed || len(q) == 0 {
		delete(o.queues, addr)
		return nil
	}
	o.queues[addr] = q[1:]
	return q[0]
}

// close waits for the goroutines; unsent messages are dropped.
func (o *sendQueue) close() {
	o.mu.Lock()
	o.closed = true
	o.mu.Unlock()
	o.wg.Wait()
}
