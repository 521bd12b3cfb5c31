package membership

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/internal/relay"
)

// A loop is the event loop of a Node: one goroutine, started by Start. It owns the
// consensus.Agreement, a state machine without I/O that chooses views (numbered lists of peers).
// The loop feeds it ticks, messages and the results of liveness probes, sends its messages, and
// publishes its views to Node.Next.
type loop struct {
	*Node
	relay        *relay.Network
	agreement    *consensus.Agreement
	notices      *notices
	probes       probes
	stopWatching context.CancelFunc // ends watch
	joinCheck    joinCheck
	newcomer     newcomer
	pause        pause

	ticked time.Time // time up to which the agreement's clock has been advanced
	calm   bool      // the agreement is idle, so the ticker runs at consensus.CalmTime
	waited time.Time // when this peer last waited for a relay to come back
	cutOff bool      // a pause without a quorum has been logged

	finished   bool     // Node.Finish was called
	latecomers []string // the peers that have asked to join since
}

// run handles events until Close.
func (l *loop) run() {
	a := l.agreement
	tick := time.NewTicker(tickTime)
	defer tick.Stop()
	for {
		select {
		case m := <-l.messages:
			l.catchUp()
			if m.Kind == consensus.KindJoin {
				l.noteLatecomer(m.From)
				l.admit(m)
			} else {
				a.Step(m)
			}
		case <-tick.C:
			l.catchUp()
			l.ticked = time.Now()
			a.SetContacts(l.contacts())
			a.Tick()
			l.probe()
			l.awaitAdmission()
			l.checkStranded()
			l.pause.update(l)
		case answer := <-l.probes.answers:
			answer()
		case f := <-l.calls:
			l.catchUp()
			f(l)
			l.probe()
		case <-l.quit:
			l.flush()
			return
		}
		l.flush()
		if calm := a.Settled(); calm != l.calm {
			l.calm = calm
			if calm {
				tick.Reset(consensus.CalmTime)
			} else {
				tick.Reset(tickTime)
			}
		}
	}
}

const (
	tickTime   = consensus.TickTime
	maxTickGap = 250 * time.Millisecond // after so long without a tick the others may have left this peer out
	someKnown  = 12                     // number of peers from gossip that contacts adds
)

// catchUp advances the agreement's clock by the ticks that were skipped while idle, or missed
// while this process did not run.
func (l *loop) catchUp() {
	d, usual := elapsed(l.ticked), time.Duration(0)
	if l.calm {
		usual = consensus.CalmTime
	}
	ticks := int(d / tickTime)
	switch {
	case d > maxTickGap+usual:
		l.agreement.Expire(ticks)
		l.relay.Slept(d - usual)
	case l.calm:
		l.agreement.Pass(ticks)
	default:
		return
	}
	l.ticked = l.ticked.Add(time.Duration(ticks) * tickTime)
}

// elapsed returns the time since t, including system sleep, which the monotonic clock may miss.
func elapsed(t time.Time) time.Duration {
	return max(time.Since(t), time.Now().Round(0).Sub(t.Round(0)))
}

// flush sends the agreement's messages, and publishes its new view or the error that ends the node.
func (l *loop) flush() {
	a := l.agreement
	l.notices.update(a) // report the causes of a view before Ready clears them
	out, v, decided := a.Ready()
	l.notices.update(a)
	for _, m := range out {
		l.gossip.send(m.Dest, a.Pack(m).Encode())
	}
	if theirs := a.Foreign(); theirs != "" {
		l.log.Error("another group uses the same run name and secret; the two do not merge",
			zap.String("ours", v.Group), zap.String("theirs", theirs))
	}
	if decided {
		l.gossip.port.grouped.Store(true)
		clear(l.joinCheck.passed)
		l.relay.Follow(v)
		l.publish(v, l.checkPolicy(v))
		l.watch()
		l.pause.update(l)
		l.evict()
	}
	if l.cfg.Witness && v.Epoch > 0 && a.AllLeave() {
		l.publish(consensus.View{}, errEnded)
	}
	s := a.Status()
	if s.Paused && !l.cutOff {
		l.log.Warn(strings.TrimSuffix("most members of the view are dead, and this peer was cut off for a while: the others may have continued without it, so it waits for a message from them. "+l.relay.Advice(), ". "),
			zap.Uint64("epoch", v.Epoch))
	}
	l.cutOff = s.Paused
	if s.End != nil {
		l.publish(consensus.View{}, &EndedError{*s.End})
	}
	if s.Alone {
		l.publish(consensus.View{}, fmt.Errorf("membership: no other peer has joined within %v, or too few to begin training, which takes %d peers: "+
			"start the others, unless they have already finished the run, or allow fewer with -min-n", l.cfg.StartTimeout, max(l.cfg.Least, 2)))
	}
	if s.Abandoned {
		l.publish(consensus.View{}, fmt.Errorf("%w: %s was about to leave, and most members of view %d are dead", ErrExcluded, l.cfg.ID, v.Epoch))
	}
	if s.Told && l.leftOut() {
		l.mu.Lock()
		l.newest = v
		l.mu.Unlock()
		l.publish(consensus.View{}, fmt.Errorf("%w: view %d has %d peers without %s", ErrExcluded, v.Epoch, len(v.Peers), l.cfg.ID))
	}
}

// leftOut reports whether this peer is excluded, and has read the messages queued during a stop.
func (l *loop) leftOut() bool { return l.agreement.Status().LeftOut && elapsed(l.ticked) <= maxTickGap }

// contacts returns the addresses to ask for a view, while this peer has none or has lost its quorum.
func (l *loop) contacts() []string {
	if s := l.agreement.Status(); s.View.Epoch > 0 && !s.LostQuorum {
		return nil
	}
	addrs := l.newcomer.joinAddrs(l.cfg)
	for _, at := range l.gossip.sample(someKnown) {
		if !slices.Contains(addrs, at) {
			addrs = append(addrs, at)
		}
	}
	return addrs
}

// checkStranded ends a peer that has lost its quorum, and has asked in vain for JoinTimeout whether
// there is a later view. The time does not count in which it waits for the host of its relay to say.
func (l *loop) checkStranded() {
	if !l.agreement.Status().Paused {
		return
	}
	if l.relay.AwaitsRelay() {
		l.waited = time.Now()
	}
	if l.agreement.Stranded(int(l.cfg.JoinTimeout/tickTime)) && time.Since(l.waited) > l.cfg.JoinTimeout {
		l.publish(consensus.View{}, fmt.Errorf("%w: most members of view %d are dead, and may have continued without %s before they died: nobody has answered for %v",
			ErrStranded, l.agreement.Status().View.Epoch, l.cfg.ID, l.cfg.JoinTimeout))
	}
}

// probe starts a liveness probe of each peer that the agreement is waiting for.
func (l *loop) probe() {
	for _, p := range l.agreement.Suspects() {
		l.probeOne(p)
	}
}

func (l *loop) probeOne(p consensus.Peer) {
	l.probes.ask("probe "+p.ID, func(ctx context.Context) func() { return l.applyVerdict(p, l.relay.Probe(ctx, p.ID, p.Addr)) })
}

// Missed implements [relay.Agreement].
func (l *loop) Missed(id string) {
	l.call(func(l *loop) {
		for _, p := range l.agreement.Status().View.Members() {
			if p.ID == id {
				l.probeOne(p)
			}
		}
	})
}

// Died implements [relay.Agreement].
func (l *loop) Died(d relay.Deaths) {
	l.call(func(l *loop) { l.agreement.MarkDeadInView(d.View, d.Dead) })
}

// Awake implements [relay.Agreement]: the loop catches up before any call.
func (l *loop) Awake() bool { return l.call(func(*loop) {}) }

// applyVerdict returns a function that passes a probe's verdict to the agreement, or nil.
func (l *loop) applyVerdict(p consensus.Peer, v relay.Verdict) func() {
	if v == relay.Refused {
		return func() { l.applyRefusal(p) }
	}

	do := map[relay.Verdict]func(string){
		relay.Alive: l.agreement.MarkAlive, relay.Dead: l.agreement.MarkDead, relay.DeadInTime: l.agreement.MarkDeadInTime, relay.GivenUp: l.agreement.GiveUp,
	}[v]
	if do == nil {
		return nil
	}
	return func() { do(p.ID) }
}

// applyRefusal takes a refused connection as a proof of death. A firewall may refuse in the name of a live peer, which a
// majority then only leaves out. But two halves could both go on, so a proof that decides that is checked first.
func (l *loop) applyRefusal(p consensus.Peer) {
	if !l.agreement.IsDecisive() {
		l.agreement.MarkDead(p.ID)
		return
	}
	l.probes.ask("confirm "+p.ID, func(ctx context.Context) func() { return l.applyVerdict(p, l.relay.Confirm(ctx, p.Addr)) })
}

// watch monitors the next member of the view, so that each member is monitored by one other.
func (l *loop) watch() {
	if l.stopWatching != nil {
		l.stopWatching()
		l.stopWatching = nil
	}
	next, ok := l.agreement.Next()
	if !ok {
		return
	}
	ctx, cancel := context.WithCancel(l.probes.ctx)
	l.stopWatching = cancel
	l.probes.ask(fmt.Sprintf("watch in view %d", l.agreement.Status().View.Epoch), func(context.Context) func() {
		return l.applyVerdict(next, l.relay.Watch(ctx, next.ID, next.Addr))
	})
}

// probes runs blocking network requests, each in its own goroutine, and hands the results to the loop.
type probes struct {
	ctx     context.Context // cancels all requests
	running *sync.WaitGroup
	busy    map[string]bool // keys of the requests in progress
	answers chan func()     // for the loop to run
}

// ask runs question in a goroutine, unless one with the key about is in progress. The loop then
// calls the function that question returns, if not nil. Only the loop may call ask.
func (q *probes) ask(about string, question func(context.Context) (then func())) {
	if q.busy[about] {
		return
	}
	q.busy[about] = true
	q.running.Go(func() {
		then := question(q.ctx)
		select {
		case q.answers <- func() {
			delete(q.busy, about)
			if then != nil {
				then()
			}
		}:
		case <-q.ctx.Done():
		}
	})
}
