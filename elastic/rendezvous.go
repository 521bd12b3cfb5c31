package elastic

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/trace"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/shm"
	"go.uber.org/zap"
)

// A rendezvous is the goroutine, started by Run, that turns views into generations. A view is a list of peers
// that package membership has agreed on; a generation is a view with its open ring. The rendezvous opens a
// ring for each view and publishes it to the training goroutine. The next ring opens while the current one is
// in use, and the peers switch between two steps (member.switchView), or at once if the current ring breaks.
//
//	view e+1 ──▶ its ring opens ──▶ is open ──────┐
//	                                              ▼
//	ring e works ─┬─▶ all are ready: a step ends ─┴─▶ ring e closed, e+1 published
//	              └─▶ it breaks ──────────────────▲
type rendezvous struct {
	cfg     Config
	comm    allreduce.Config
	arena   *shm.Arena // nil where there is no shared memory
	monitor *monitor
	views   *views
	over    func() bool // whether the run has ended, so that a broken ring need not be replaced

	following   <-chan nextView // delivers the next view; nil while none is awaited
	now         *generation     // the generation published last, while its ring works; else nil
	next        *pending        // the generation after it; nil: none yet
	excluded    bool            // the group goes on without this peer
	admitted    bool            // this peer has been in a view under its present ID
	failedOpens int             // rings in a row that did not open
	noRingSince time.Time       // zero once a ring has opened
	changeBegan time.Time       // zero while the view does not change

	extraTime time.Duration // the sum of generation.extraTime since noRingSince

	founding bool   // this peer is one of the initial peers of the group
	tuning   tuning // of the last ring that was measured
	measured string // identifies the set of hosts whose links were measured
}

// A pending generation is one whose ring is opening, or is open and not yet published.
type pending struct {
	gen    *generation
	opened chan error // receives the result of opening, once
	cancel context.CancelFunc
	isOpen bool
}

// A nextView is the result of Node.Next.
type nextView struct {
	view membership.View
	err  error
}

// manage is the body of the goroutine. It runs until ctx ends or no view can follow, and publishes the reason.
func (m *rendezvous) manage(ctx context.Context) {
	m.follow(ctx, 0)
	err := m.run(ctx)
	m.dropNext()
	if m.now != nil {
		m.now.comm.Close()
	}
	m.views.publish(nil, err)
}

// run is the event loop. It handles one event at a time, and calls advance after each.
func (m *rendezvous) run(ctx context.Context) error {
	drained, told := m.views.drained.Done(), m.views.ended.Done()
	for {
		var err error
		select {
		case t := <-m.following:
			err = m.takeView(ctx, t)
		case err = <-m.next.opening():
			err = m.opened(ctx, err)
		case <-m.next.done():
			m.views.session.Node.Renew(m.next.gen.view.Epoch)
			m.dropNext()
		case <-m.now.done():
			m.broke(ctx)
		case <-drained:
			drained = nil
			if m.retire(); !m.admitted {
				err = ErrDrained
			}
		case addr := <-m.views.session.Moved():
			m.monitor.Emit(event.Event{Kind: event.Listening, ID: m.views.session.Node.ID(), Addr: addr})
			m.views.session.Node.Renew(m.views.newestView().Epoch)
		case <-told:
			told = nil
			if over, ok := errors.AsType[*membership.EndedError](context.Cause(m.views.ended)); ok {
				m.views.session.Node.Tell(over.End)
			}
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
		if err == nil {
			err = m.advance(ctx)
		}
		if err != nil {
			return err
		}
	}
}

// follow asks the node for the first view after the one with this number.
func (m *rendezvous) follow(ctx context.Context, after uint64) {
	ch := make(chan nextView, 1) // buffered, so that the goroutine ends even if nobody receives
	m.following = ch
	node := m.views.session.Node
	go func() {
		v, err := node.Next(ctx, after)
		ch <- nextView{v, err}
	}()
}

// takeView begins to open the ring of a new view, or notes that this peer is excluded.
func (m *rendezvous) takeView(ctx context.Context, t nextView) error {
	m.following = nil
	m.dropNext()
	switch {
	case errors.Is(t.err, membership.ErrExcluded):
		m.excluded = true
		return nil
	case t.err != nil:
		return t.err
	}
	m.follow(ctx, t.view.Epoch)
	m.beginChange()
	if m.now != nil && slices.ContainsFunc(ids(m.now.view), m.views.session.Node.Forgotten) {
		m.now.comm.Close() // that peer would never be ready for the next view
	}
	if err := m.views.session.Learn(t.view); err != nil {
		return incompatible{err}
	}
	m.views.mu.Lock()
	before := m.views.newest
	m.views.newest = t.view
	m.views.mu.Unlock()
	e := event.Event{
		Kind: event.View, Epoch: t.view.Epoch, Rank: t.view.Rank(m.views.session.Node.ID()), Peers: ids(t.view),
		Left: m.views.session.Left(before, t.view), TellsState: true,
	}
	for _, p := range t.view.Peers {
		e.Addrs = append(e.Addrs, p.Addr)
	}
	m.monitor.Emit(e)
	if before.Epoch == 0 {
		m.noRingSince = time.Now()
		m.founding = m.cfg.Size > 1 && t.view.Epoch <= 2 && membership.GuestOf(m.views.session.Node.ID()) == "" // a guest brings no state
	}
	m.admitted = true
	m.next = m.startOpening(ctx, t.view)
	if m.views.drained.Err() != nil {
		m.retire() // it may not have been in a view when it was drained
	}
	if gen := m.views.current(); gen != nil && gen.allHaveState.Load() && !hasNewcomer(t.view, gen.view) {
		m.views.session.RetireIfMoved(t.view) // with its old address this ring may never open
	}
	return nil
}

// retire asks the group for a view without this peer. It does nothing while newcomers lack the state, since
// this peer may be the only one that has it; member.sync asks again after the transfer.
func (m *rendezvous) retire() {
	switch now := m.now; {
	case now == nil:
	case m.next != nil && hasNewcomer(m.next.gen.view, now.view), now.used.Load() && !now.allHaveState.Load():
		return
	}
	m.views.session.Node.Retire()
}

// startOpening creates the generation of a view, and opens its ring in the background.
func (m *rendezvous) startOpening(ctx context.Context, v membership.View) *pending {
	gen := &generation{view: v, rank: v.Rank(m.views.session.Node.ID()), links: m.views.session.Links, founding: m.founding, logger: m.cfg.Logger}
	gen.writesCheckpoints = firstOfHost(v, gen.rank)
	gen.log("view", zap.Uint64("epoch", v.Epoch), zap.Strings("peers", ids(v)))
	ctx, cancel := context.WithCancel(ctx)
	p := &pending{gen: gen, opened: make(chan error, 1), cancel: cancel}
	go func() { p.opened <- m.open(ctx, gen) }()
	return p
}

// opening and the two done methods return nil, which blocks in a select, when there is nothing to wait for.
func (p *pending) opening() <-chan error {
	if p == nil || p.isOpen {
		return nil
	}
	return p.opened
}

func (p *pending) done() <-chan struct{} {
	if p == nil || !p.isOpen {
		return nil
	}
	return p.gen.comm.Done()
}

func (gen *generation) done() <-chan struct{} {
	if gen == nil {
		return nil
	}
	return gen.comm.Done()
}

// dropNext gives up the next generation.
func (m *rendezvous) dropNext() {
	p := m.next
	if p == nil {
		return
	}
	m.next = nil
	m.views.setNext(0, m.excluded)
	p.cancel()
	if p.isOpen || <-p.opened == nil {
		p.gen.comm.Close()
	}
}

// opened handles the result of opening the next ring. After a failure it asks for another view. A peer that
// never had a ring gives up in the end, since each attempt costs the others time.
func (m *rendezvous) opened(ctx context.Context, err error) error {
	e := m.next.gen.view.Epoch
	m.extraTime += m.next.gen.extraTime
	patience := openAttempts*openTime(len(m.next.gen.view.Peers)) + m.extraTime
	m.next.cancel()
	if err == nil {
		m.views.session.Node.Confirm(e)
		m.monitor.Emit(event.Event{Kind: event.RingOpen, Epoch: e})
		m.next.isOpen = true
		m.views.session.RingOpened(m.next.gen.view, m.next.gen.urgent && m.next.gen.rank == 0)
		m.failedOpens = 0
		m.noRingSince, m.extraTime = time.Time{}, 0
		return nil
	}
	m.monitor.Emit(event.Event{Kind: event.RingFailed, Epoch: e, Error: err.Error()})
	m.next.gen.log("ring did not open", zap.Uint64("epoch", e), zap.Error(err))
	if m.next = nil; m.views.drained.Err() != nil {
		m.retire()
	}
	if ctx.Err() == nil && !m.noRingSince.IsZero() && time.Since(m.noRingSince) > patience {
		return fmt.Errorf("elastic: no ring has opened for %v: %w", patience.Round(time.Second), err)
	}
	node := m.views.session.Node
	time.AfterFunc(pauseAfter(m.failedOpens), func() { node.Renew(e) })
	m.failedOpens++
	return nil
}

// pauseAfter returns the backoff before the next view, given how many rings in a row have failed to open.
func pauseAfter(rings int) time.Duration {
	if rings == 0 {
		return 0
	}
	return min(firstPause<<min(rings, 10), longestPause)
}

const (
	firstPause   = 10 * time.Millisecond
	longestPause = time.Second
)

// broke handles the end of the ring in use, and asks for the next view.
func (m *rendezvous) broke(ctx context.Context) {
	gen := m.now
	m.now = nil
	m.beginChange()
	if why := gen.comm.Err(); errors.Is(why, allreduce.ErrMismatch) {
		m.views.mismatch.Store(&why)
	}
	if !m.over() && !gen.retired.Load() && ctx.Err() == nil {
		m.monitor.Emit(event.Event{Kind: event.Broken, Epoch: gen.view.Epoch, Error: gen.comm.Err().Error()})
		gen.log("ring broke", zap.Uint64("epoch", gen.view.Epoch), zap.Error(gen.comm.Err()))
		m.reportSilent(gen)
	}
	if !m.over() && ctx.Err() == nil {
		m.views.session.Node.Renew(gen.view.Epoch) // nothing happens if there is a later view
	}
	gen.comm.Close()
}

// reportSilent names, on every peer, the peer whose silence has broken the ring. If the next view still has
// all peers of this one, its ring will not open either, and reportSilent does not wait for that.
func (m *rendezvous) reportSilent(gen *generation) {
	abort, ok := errors.AsType[*ring.AbortError](gen.comm.Err())
	if !ok || abort.About == "" {
		return
	}
	const lastHeard = "; last heard "
	why := abort.Text
	if word := gen.comm.Heard()[abort.About]; word != 0 && !strings.Contains(why, lastHeard) { // a neighbour that gets no heartbeats was first
		why += lastHeard + LastHeard(word)
	}
	m.monitor.Warn("a peer is silent", zap.String("silent", abort.About), zap.Uint64("epoch", gen.view.Epoch), zap.String("why", why))
	m.monitor.Emit(event.Event{Kind: event.Silent, Peers: []string{abort.About}, Error: why})
	if p := m.next; p != nil && !p.isOpen && !slices.ContainsFunc(gen.view.Peers, func(q membership.Peer) bool { return p.gen.view.Rank(q.ID) < 0 }) {
		m.views.session.Node.Renew(p.gen.view.Epoch)
	}
}

// advance publishes the next generation, or rejoins the group, once the present one has ended. A generation
// on which training has not begun is ended at once.
func (m *rendezvous) advance(ctx context.Context) error {
	if m.now != nil && (m.next != nil || m.excluded) && !m.now.used.Load() {
		m.now.comm.Close()
		m.now = nil
	}
	switch {
	case m.now != nil && m.excluded:
		m.views.setNext(0, true)
	case m.now != nil && m.next != nil && m.next.isOpen:
		m.views.setNext(m.next.gen.view.Epoch, false)
	case m.now != nil:
	case m.excluded && m.views.drained.Err() != nil:
		return ErrDrained
	case m.excluded:
		if err := m.rejoin(ctx); err != nil {
			return err
		}
		m.excluded, m.admitted = false, false
		m.views.setNext(0, false)
		m.follow(ctx, 0)
	case m.next != nil && m.next.isOpen:
		m.now, m.next = m.next.gen, nil
		m.endChange()
		m.views.setNext(0, false)
		m.publish()
	}
	return nil
}

// publish hands m.now to the training goroutine.
func (m *rendezvous) publish() {
	gen := m.now
	before, left := m.views.takeLeavers()
	e := event.Event{Kind: event.Entered, Epoch: gen.view.Epoch, Rank: gen.rank, Peers: ids(gen.view), Left: left}
	if before != nil {
		s := before.comm.Stats()
		e.Sent, e.Received = s.Sent, s.Received
	}
	m.monitor.Emit(e)
	m.views.publish(gen, nil)
}

// beginChange and endChange enclose a change of the view, for the trace.
func (m *rendezvous) beginChange() {
	if m.changeBegan.IsZero() {
		m.changeBegan = time.Now()
	}
}

func (m *rendezvous) endChange() {
	v := m.now.view
	m.monitor.Trace.Tell(trace.Span{
		Track: trace.Views, Name: fmt.Sprintf("view %d of %d", v.Epoch, len(v.Peers)), Step: m.monitor.Committed(), Epoch: v.Epoch,
	}, m.changeBegan, time.Now())
	m.changeBegan = time.Time{}
}

// rejoin joins the group again under a fresh ID, after this peer was excluded.
func (m *rendezvous) rejoin(ctx context.Context) error {
	cfg := m.cfg
	old := m.views.session
	m.views.excluded.Store(true)
	cfg.Membership.ID = membership.CredentialOf(cfg.Membership.Secret).ID(freshID(old.Node.ID()))
	m.cfg.Logger.Warn("the group went on without this peer; joining again",
		zap.String("was", old.Node.ID()), zap.String("is", cfg.Membership.ID))
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.views.ended, cancel)()
	defer context.AfterFunc(m.views.drained, cancel)()
	s, err := old.Rejoin(ctx, cfg.session(), m.arena)
	if over := context.Cause(m.views.ended); over != nil {
		if err == nil {
			s.Close()
		}
		return over
	}
	if err != nil && m.views.drained.Err() != nil {
		return ErrDrained
	}
	if err != nil {
		return fmt.Errorf("elastic: the group went on without %s, and it joins again as %s: %w", old.Node.ID(), cfg.Membership.ID, err)
	}
	m.monitor.Emit(event.Event{Kind: event.Listening, ID: s.Node.ID(), Addr: s.Node.Addr()})
	m.founding = false
	m.views.mu.Lock()
	defer m.views.mu.Unlock()
	m.views.session = s
	return nil
}
