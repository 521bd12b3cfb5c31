package membership

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership/internal/consensus"
)

// A Node is this process's handle on its group. It delivers views, the numbered lists of peers that
// the members agree on (Next), requests view changes (Renew, Leave), and carries small messages
// (Signal) and streams (Dial) to other members. One goroutine (loop.go) owns the consensus state;
// most methods run a function on it.
type Node struct {
	cfg     Config
	gossip  *gossip
	log     *zap.Logger
	control func() (*http.Client, error) // makes the client on first use

	policy   policy
	messages chan consensus.Message
	calls    chan func(*loop)
	signals  chan consensus.Message
	quit     chan struct{} // closed by Close
	once     sync.Once
	running  sync.WaitGroup
	stop     context.CancelFunc // ends probes

	mu      sync.Mutex // guards the fields below
	view    consensus.View
	newest  consensus.View // like view, but may exclude this peer
	err     error          // terminal error: no view will follow
	changed chan struct{}
}

const (
	maxMessages  = 4096 // queued for the loop; more are dropped, like lost packets
	maxSignals   = 256
	leaveTimeout = 50 * time.Millisecond   // for gossiping that this peer leaves
	relayLinger  = 1500 * time.Millisecond // see Leave
)

// Start joins the gossip group, or founds one, and returns when gossip is up.
// The peer may still have to wait for a view (Next).
func Start(ctx context.Context, cfg Config) (*Node, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	policy, _ := parsePolicy(cfg.OnPartition) // validate has checked it
	n := &Node{
		cfg: cfg, policy: policy, log: cfg.Logger.With(zap.String("peer", cfg.ID)),
		messages: make(chan consensus.Message, maxMessages),
		calls:    make(chan func(*loop)),
		signals:  make(chan consensus.Message, maxSignals),
		quit:     make(chan struct{}),
		changed:  make(chan struct{}),
	}
	n.control = sync.OnceValues(n.newControlClient)
	if cfg.Control != nil {
		cfg.Control = n.addOwnRequests(cfg.Control)
	}
	var err error
	if n.gossip, err = startGossip(ctx, cfg, n.deliver); err != nil {
		return nil, err
	}
	if cfg.meets() {
		cfg.meeting.conclude(&cfg)
	}
	probing, stop := context.WithCancel(context.Background())
	n.stop = stop
	l := &loop{
		Node: n, relay: n.gossip.port.relay, notices: newNotices(cfg.Notice), ticked: time.Now(), newcomer: newcomer{began: time.Now()},
		joinCheck: joinCheck{passed: make(map[string]time.Time)},
		probes:    probes{ctx: probing, running: &n.running, busy: make(map[string]bool), answers: make(chan func())},
		agreement: consensus.New(consensus.Config{
			Self:  consensus.Peer{ID: cfg.ID, Addr: n.gossip.addr(), Meta: cfg.Meta, Witness: cfg.Witness},
			Found: n.gossip.founded, Prefer: policy.prefer, Limit: cfg.Limit,
			Start: consensus.Start{
				Expect: cfg.Expect, Least: cfg.Least, Quiet: int(cfg.ExpectTimeout / tickTime), Alone: int(cfg.StartTimeout / tickTime),
			},
			Party: cfg.Party, Held: cfg.Held, Rings: cfg.Rings, Near: cfg.Near, Unreached: cfg.Unreached,
			Outwards: func(p consensus.Peer) bool { return Peer(p).Outwards() },
			MayEnd:   func(id string) bool { return GuestOf(id) == "" || GuestOf(id) == GuestOf(cfg.ID) },
		}),
	}
	l.relay.Report(l)
	n.running.Go(l.run)
	n.running.Go(n.followLedger)
	p := n.gossip.port
	p.self.Compare.Store(new(n.compareUses))
	p.wg.Go(func() {
		p.own.watch(func(to netip.AddrPort) { n.call(func(l *loop) { l.notices.moved(cfg.ID, to.String()) }) })
	})
	return n, nil
}

// ID returns this peer's ID.
func (n *Node) ID() string { return n.cfg.ID }

// Run returns the name of the run.
func (n *Node) Run() string { return n.cfg.Run }

// Addr returns the address at which others reach this peer's gossip; it is what
// they put into Config.Join.
func (n *Node) Addr() string { return n.gossip.addr() }

// deliver decodes and queues a message from the network. gossip calls it, so it must not block.
func (n *Node) deliver(from string, b []byte) {
	m, err := consensus.Decode(b)
	if err != nil || m.From != from {
		n.log.Debug("dropped", zap.String("from", from), zap.String("as", m.From), zap.Error(err))
		return
	}
	box := n.messages
	if m.Kind == consensus.KindSignal {
		box = n.signals
	}
	select {
	case box <- m:
	default:
		n.log.Debug("mailbox full, message dropped", zap.String("kind", string(m.Kind)), zap.String("from", m.From))
	}
}

// publish wakes Next with a new view, or with the error that ends all views.
func (n *Node) publish(v consensus.View, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.err != nil {
		return
	}
	if err == nil {
		n.view, n.newest = v, v
	}
	n.err = err
	close(n.changed)
	n.changed = make(chan struct{})
}

// Others returns the addresses through which an excluded peer can rejoin: the members of the newest
// view known, even if it excludes this peer; the peers that gossip thinks alive; the join addresses;
// and, once it is excluded, those at which it has reached its relays.
func (n *Node) Others() []string {
	n.mu.Lock()
	v, excluded := n.newest, errors.Is(n.err, ErrExcluded)
	n.mu.Unlock()
	var addrs []string
	if excluded {
		for _, at := range n.gossip.port.relay.Contacts() {
			addrs = append(addrs, at.String())
		}
	}
	for _, p := range v.Members() {
		addrs = append(addrs, p.Addr)
	}
	addrs = slices.Concat(addrs, n.gossip.members(), n.cfg.joinAddrs())
	addrs = append(addrs, n.gossip.port.own.movedAlong(addrs)...)
	slices.Sort(addrs)
	addrs = slices.Compact(addrs)
	return slices.DeleteFunc(addrs, func(a string) bool { return a == n.Addr() })
}

// Next waits for a view that contains this peer and has an epoch above after, and returns the
// newest. It fails with ErrExcluded if the group has excluded this peer, with ErrClosed after Close,
// and with another error if the peer was not admitted within Config.JoinTimeout.
func (n *Node) Next(ctx context.Context, after uint64) (View, error) {
	for {
		n.mu.Lock()
		v, err, changed := n.view, n.err, n.changed
		n.mu.Unlock()
		if err != nil {
			return View{}, err
		}
		if v.Epoch > after {
			return publicView(v), nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return View{}, context.Cause(ctx)
		}
	}
}

// Renew asks the members to replace the given view, for example because its ring has failed.
// It is idempotent, and does nothing if there is a later view already.
func (n *Node) Renew(epoch uint64) { n.call(func(l *loop) { l.agreement.Renew(epoch) }) }

// Expect changes how many peers a founder waits for; see Config.
func (n *Node) Expect(peers int) { n.call(func(l *loop) { l.agreement.Expect(peers) }) }

// Enter lifts Config.Held, so that this peer may join a running group.
func (n *Node) Enter() { n.call(func(l *loop) { l.agreement.Enter() }) }

// Outside waits until a member has acknowledged this peer, and reports whether Config.Held is
// keeping it out of a running group.
func (n *Node) Outside(ctx context.Context) bool {
	for {
		var s consensus.Status
		if !n.call(func(l *loop) { s = l.agreement.Status() }) || s.View.Epoch > 0 || s.Heard || s.Excluded {
			return s.Outside
		}
		n.mu.Lock()
		err := n.err
		n.mu.Unlock()
		if err != nil || !sleep(ctx, tickTime) {
			return false
		}
	}
}

// BeginsAlone reports whether this peer has founded the group and waits for no other peer.
func (n *Node) BeginsAlone() (alone bool) {
	n.call(func(l *loop) { alone = l.agreement.BeginsAlone() })
	return alone
}

// Prefer sets the rank order of future views, by ID; unlisted peers follow, and Config.Near
// still applies. All members should give the same order, because any of them may propose
// the next view.
func (n *Node) Prefer(order []string) {
	order = slices.Clone(order)
	n.call(func(l *loop) { l.agreement.Prefer(order) })
}

// Confirm records that a view works: its ring has just completed a collective of all its peers,
// so they have not excluded this one.
func (n *Node) Confirm(epoch uint64) { n.call(func(l *loop) { l.agreement.Confirm(epoch) }) }

// Finish records that all members of a view have finished the run. From then on this node
// notifies every peer that may not know it.
func (n *Node) Finish(e End) {
	n.call(func(l *loop) {
		l.finished = true
		l.agreement.Finish(e)
	})
}

// Latecomers returns the IDs of the peers that have asked to join after Finish. The node reports the end to them.
func (n *Node) Latecomers() (ids []string) {
	n.call(func(l *loop) { ids = slices.Clone(l.latecomers) })
	return ids
}

func (l *loop) noteLatecomer(id string) {
	if l.finished && len(l.latecomers) < MaxPeers && !slices.Contains(l.latecomers, id) {
		l.latecomers = append(l.latecomers, id)
	}
}

// Tell records that the run has ended, as reported by a launcher. Unless this node
// has finished itself, Next returns an EndedError.
func (n *Node) Tell(e End) { n.call(func(l *loop) { l.agreement.HearEnd("", e) }) }

// Missing returns the peers that may still join: waiting newcomers, and peers that were left out of
// a view but are not proven dead. Each call makes the node probe the latter for a while.
func (n *Node) Missing() (all []Peer) {
	n.call(func(l *loop) { all = peersOf(l.agreement.Missing()) })
	return all
}

// call runs f in the goroutine that owns the agreement, and waits for it. After Close it does not,
// and reports false.
func (n *Node) call(f func(*loop)) bool {
	done := make(chan struct{})
	select {
	case n.calls <- func(l *loop) { f(l); close(done) }:
		<-done
		return true
	case <-n.quit:
		return false
	}
}

// Retire requests a view without this peer, like Leave, but neither waits nor closes the node: the
// peer takes part until Next returns ErrExcluded. If all members retire, there is no such view.
// Retire does nothing if the peer is in no view yet.
func (n *Node) Retire() { n.call(func(l *loop) { l.agreement.Leave() }) }

// Leave requests a view without this peer, waits until that is decided, all peers are leaving, or
// ctx ends, and closes the node. If no other relay stays, it first goes on relaying for a moment: the
// others may be ending too, and need it for their last step.
func (n *Node) Leave(ctx context.Context) error {
	defer n.Close()
	n.Retire()
	for {
		gone, last := true, false // if the node is closed
		n.call(func(l *loop) {
			a := l.agreement
			gone = l.leftOut() || a.Status().View.Epoch == 0 || a.AllLeave()
			last = a.AllLeave() || !slices.ContainsFunc(a.Status().View.Members(), func(p consensus.Peer) bool { return !OnlyDialsOut(p.Addr) })
		})
		if gone {
			for end := time.Now().Add(relayLinger); last && n.gossip.port.relay.Relaying() && time.Now().Before(end); {
				if !sleep(ctx, tickTime) {
					break
				}
			}
			n.gossip.leave(leaveTimeout)
			return nil
		}
		if !sleep(ctx, tickTime) {
			return fmt.Errorf("membership: leave: %w", context.Cause(ctx))
		}
	}
}

// Close ends the node at once, without telling the others: they find its port closed.
func (n *Node) Close() error {
	n.once.Do(func() {
		n.publish(consensus.View{}, ErrClosed)
		close(n.quit)
		n.stop()
	})
	n.running.Wait()
	return n.gossip.close()
}

// Signal sends a small message to a peer of the current view over a TCP stream, or returns an error.
// The receiver drops it if 256 signals are already waiting for Receive.
func (n *Node) Signal(ctx context.Context, to string, data []byte) error {
	n.mu.Lock()
	v := n.view
	n.mu.Unlock()
	r := v.Rank(to)
	if r < 0 {
		return fmt.Errorf("membership: signal to %s, which is not in view %d", to, v.Epoch)
	}
	m := consensus.Message{Kind: consensus.KindSignal, Group: v.Group, From: n.cfg.ID, Addr: n.gossip.addr(), To: to, Data: data}
	if err := n.gossip.sendReliable(ctx, v.Peers[r].Addr, m.Encode()); err != nil {
		return fmt.Errorf("membership: signal to %s: %w", to, err)
	}
	return nil
}

// Receive waits for the next signal from any peer.
func (n *Node) Receive(ctx context.Context) (from string, data []byte, err error) {
	for {
		select {
		case m := <-n.signals:
			if m.To == n.cfg.ID {
				return m.From, m.Data, nil
			}
		case <-n.quit:
			return "", nil, ErrClosed
		case <-ctx.Done():
			return "", nil, context.Cause(ctx)
		}
	}
}
