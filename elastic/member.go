package elastic

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/ending"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/elastic/internal/transfer"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"go.uber.org/zap"
)

// This file is what the training goroutine does when a peer joins, leaves or dies. Each such change starts a
// new generation: a view (the agreed list of peers) with its open ring. sync waits for that generation, and
// share makes the training states of its peers equal. Shards and Commit call sync before they use the ring.

// A member is this peer as the training goroutine sees it. Group embeds it.
type member struct {
	cfg     Config
	monitor *monitor
	views

	sampler sampler.Sampler // which samples the steps have
	replica replica         // the training state, equal on all peers
	ending  ending.State    // how far the run is from its end
	prelude prelude         // the use of the ring before training
	disk    disk            // checkpoints
	mover   transfer.Mover  // sends and receives the state

	features []feature
	sideFeatures

	sharedAs    string          // the ID under which this peer last had the group's state
	sharedIn    membership.View // the last view whose peers made their states equal
	tooFewSince time.Time       // since when there are fewer peers than Config.MinSize, else zero
	confirmedAt time.Time       // time of the last Node.Confirm, which reports that the ring works
	retries     uint64          // steps that were reduced again
	spentStep   uint64          // the last step for which a confidential peer is known to have sent its input
	clipper     *Clipper        // nil without Samples.Private
	meanHash    func() uint64   // hashes what Mean has reduced; nil if the program does not call Mean
	meanBound   *Bound          // of Mean, likewise
	meanRows    flatRows
	askedToJoin bool // see askToJoin
	inShards    bool // the program is in a loop over Shards
	overtaken   bool // since this peer's last call of Shards has ended, the group has begun the next
}

// sync returns a generation whose peers all have the same state. It shares the
// state first when the generation is new, and waits for the next generation when
// the ring breaks meanwhile.
func (m *member) sync(ctx context.Context) (*generation, error) {
	switch {
	case m.ending.Phase() == ending.Late:
		return nil, ErrOver
	case m.ending.Left():
		return nil, ErrDrained
	case m.prelude.missed:
		return nil, errBegun
	}
	if err := m.restore(); err != nil {
		return nil, err
	}
	if err := askToJoin(ctx, m); err != nil {
		return nil, err
	}
	if err := m.awaitFirstPeers(ctx); err != nil {
		return nil, m.noMoreViews(err)
	}
	for {
		gen, err := m.await(ctx)
		if err != nil {
			return nil, m.noMoreViews(err)
		}
		if gen.shared {
			return gen, nil
		}
		if m.tooFew(gen) {
			if err := m.awaitMorePeers(ctx, gen); err != nil {
				return nil, m.noMoreViews(err)
			}
			continue
		}
		gen.used.Store(true)
		err = m.share(ctx, gen)
		switch {
		case err == nil:
			gen.shared, gen.reports = true, reportExchange{interval: 1, minPause: minPauseFor(m.session.Hosts(gen.view), gen.rank)}
			m.sharedIn = gen.view
			m.emit(event.Event{Kind: event.HasState, Epoch: gen.view.Epoch})
			if gen.allHaveState.Store(true); m.drained.Err() != nil {
				m.node().Retire() // rendezvous.retire may have waited for newcomers to get the state
			}
			m.session.RetireIfMoved(gen.view)
			m.monitor.Trace.Step(false)
			return gen, nil
		case errors.Is(err, errNotBegun):
		case !retryable(ctx, err):
			return nil, err
		}
	}
}

// Sync waits until the initial peers have joined and all have the same State. It is for loops without Shards
// that take a fixed number of steps. Otherwise the first Commit does this, and a peer that receives the State
// there loses its first gradient.
func (g *Group) Sync(ctx context.Context) error {
	g.endPrelude()
	_, err := g.sync(ctx)
	return err
}

// mayRestore reports whether this peer is one of the initial peers of the group, and has yet to look for a checkpoint.
func (m *member) mayRestore() bool {
	return !m.disk.restored && m.disk.Dir != "" && (m.cfg.Membership.Found || m.cfg.Size != 1)
}

// restore loads a checkpoint, once.
func (m *member) restore() error {
	if !m.mayRestore() || m.prelude.active {
		return nil
	}
	defer m.setPhase(m.setPhase(Computing)) // so that waiting peers report this one as the cause
	header, path, err := m.disk.restore(&m.replica, m.id())
	if err != nil || path == "" {
		return err
	}
	for _, f := range m.features {
		f.readCheckpoint(header)
	}
	m.sampler.Next = sampler.Step{} // discard a gradient that was computed before
	m.monitor.SetSteps(m.sampler.Steps)
	m.emit(event.Event{Kind: event.Restored, File: path, Steps: m.sampler.Steps, For: m.disk.changed})
	return nil
}

// awaitFirstPeers waits while this peer is the founder (the first peer) of a group that has not begun. The
// membership node decides when the group begins; this function only detects that no other peer will come.
func (m *member) awaitFirstPeers(ctx context.Context) error {
	if m.sharedAs != "" || m.cfg.Size == 1 {
		return nil
	}
	for {
		m.mu.Lock()
		gen, err, changed, nobodyCame := m.now, m.err, m.changed, m.nobodyCame
		m.mu.Unlock()
		if err != nil || gen != nil && gen.view.Epoch > 1 {
			return err // a founder that is alone by now has seen the others come and go
		}
		var look <-chan time.Time
		switch {
		case nobodyCame && len(m.node().Missing()) == 0:
			return errNobodyCame
		case nobodyCame:
			look = time.After(lingerCheck) // a peer that waits to be admitted may still die
		case gen != nil && m.node().BeginsAlone():
			return nil
		}
		select {
		case <-changed:
		case <-look:
		case <-m.drained.Done():
			return ErrDrained
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// errNobodyCame is the error of a founder whose launcher reports that no other worker is left to wait for.
var errNobodyCame = errors.New("elastic: all others that were to start have ended before they joined")

// processBegan is about when this process started.
var processBegan = time.Now()

// quietTime is how long a founder waits after the last arrival before it begins without the missing peers.
// They are started when the founder listens, and each may need as long to load as the founder did. On a busy
// host, or under a scheduler, arrivals are further apart.
func quietTime(startup, joinWait time.Duration) time.Duration {
	return expectTimeout + min(max(startup, 0), longestStartup) + min(joinWait, longestJoinWait)
}

// errTooFew is the error of a run that has had fewer than Config.MinSize peers for Config.MinWait.
var errTooFew = errors.New("elastic: too few peers left")

// tooFew reports whether a generation has too few peers to train. At the end of the run any number will do. With named
// sets, Config.MinSize counts those instead.
func (m *member) tooFew(gen *generation) bool {
	if len(gen.view.Peers) >= m.cfg.MinSize || m.ending.Phase() != ending.Training || m.sampler.HasSets() {
		m.tooFewSince = time.Time{}
		return false
	}
	return true
}

// awaitMorePeers returns when there is another generation, and fails when there were too few peers for
// Config.MinWait. gen is not marked as used, so the next one need not wait for a step to end.
func (m *member) awaitMorePeers(ctx context.Context, gen *generation) error {
	if m.tooFewSince.IsZero() {
		m.tooFewSince = time.Now()
	}
	if m.cfg.MinWait > 0 {
		m.emit(event.Event{Kind: event.Few, Epoch: gen.view.Epoch, Peers: ids(gen.view), Count: m.cfg.MinSize})
	}
	late := time.After(m.cfg.MinWait - time.Since(m.tooFewSince))
	for {
		m.mu.Lock()
		now, err, changed := m.now, m.err, m.changed
		m.mu.Unlock()
		if err != nil || now != gen || gen.comm.Err() != nil {
			return nil // views.await returns the error
		}
		select {
		case <-changed:
		case <-gen.comm.Done():
		case <-m.drained.Done():
			return ErrDrained // there is no step to finish
		case <-late:
			if m.cfg.MinWait == 0 {
				return fmt.Errorf("%w: %d, at least %d wanted", errTooFew, len(gen.view.Peers), m.cfg.MinSize)
			}
			return fmt.Errorf("%w: %d, at least %d wanted, for %v", errTooFew, len(gen.view.Peers), m.cfg.MinSize, m.cfg.MinWait)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// share makes the states of a generation's peers equal. The peers all-gather their statuses, each computes
// the same plan from them, and peers that are behind receive the state. Then the samples of the next step
// are reassigned; surviving peers keep the gradients that they hold.
//
// The State changes only after the whole all-reduce has returned, so a peer has applied a step or it has not, and
// its status says which. The plan is:
//
//  1. The source is the peer that is furthest; see decide. A peer whose state differs gets that of the source,
//     and discards its gradient.
//  2. If any peer holds a gradient, the interrupted step is finished. The peers without one compute the rest of the
//     batch, except in a round of local steps, and the sum is divided by the number of samples in it.
//  3. Samples that no peer has computed, because their peer died, come first in the next step.
func (m *member) share(ctx context.Context, gen *generation) error {
	began, waited := time.Now(), time.Duration(0)
	in, again, steps := gen.participants, !gen.participants.complete(), m.sampler.Steps
	defer func() { in.shareDone(m.sampler.Steps-steps, time.Since(began)-waited) }()
	if m.sampler.Rule.Restart {
		m.sampler.Next = sampler.Step{} // the collectives of the step ran on the previous ring
	}
	if !m.prelude.active {
		m.disk.lock(ctx, &m.replica, m.cfg.Membership.Run+" ("+gen.founder()+")", m.cfg.lockTimeout)
	}
	if err := m.reportChange(); err != nil {
		return err
	}
	mine, err := m.status(gen)
	if err != nil {
		return err
	}
	from := time.Now()
	defer m.monitor.Inside("agree on the state", from)
	all, err := exchangeStatuses(ctx, gen.comm, ids(gen.view), mine)
	waited = time.Since(from)
	if m.prelude.metAs != "" && mismatched(ctx, gen, err) {
		return gen.abort("a peer is still using the ring before training")
	}
	if err != nil {
		return err
	}
	if err := m.checkPrelude(all); err != nil {
		m.mismatch.Store(nil)
		return err
	}
	p, err := m.makePlan(all, gen)
	if err != nil {
		lastBarrier(ctx, gen.comm)
		if errors.Is(err, ring.ErrBroken) {
			gen.comm.Close()
		}
		return err
	}
	if p.anyNeeds() {
		if err := m.transfer(ctx, gen, p); err != nil {
			return err
		}
	}
	if m.prelude.active {
		return m.met(ctx, gen, all)
	}
	if p.Needs[gen.rank] {
		m.sampler.Next.Taken = false // its gradient is of another state, even if the ring breaks before Reassign
	}
	for _, f := range m.features {
		if err := f.afterTransfer(ctx, gen, all, p); err != nil {
			return err
		}
	}
	m.sharedAs, m.disk.begun, m.disk.named = mine.ID, all[p.Source].Begun, all[p.Source].Named
	m.disk.learn(all, gen)
	if err := m.hashState(); err != nil {
		return err
	}
	m.common.Store(&common{ID: mine.ID, Steps: m.sampler.Steps, Call: m.sampler.Call, Alike: m.cfg.alikeEnv(), mustMatch: mine.mustMatch})
	m.excluded.Store(false)
	m.sampler.Reassign(p.samplerPeers(all), gen.rank, again)
	for _, f := range m.features {
		if err := f.afterShare(ctx, gen, all, p.Needs[gen.rank]); err != nil {
			return err
		}
	}
	gen.log("shared", zap.Uint64("epoch", gen.view.Epoch), zap.Uint64("steps", m.sampler.Steps),
		zap.Bool("moved", p.anyNeeds()), zap.Duration("took", time.Since(began)))
	return m.attend(ctx, gen, all)
}

// attend lets the features join what other peers are doing.
func (m *member) attend(ctx context.Context, gen *generation, all []status) error {
	for _, f := range m.features {
		if err := f.attend(ctx, gen, all); err != nil {
			return err
		}
	}
	return nil
}

// status returns the status that this peer sends to the others in share.
func (m *member) status(gen *generation) (status, error) {
	id, l, d := gen.view.Peers[gen.rank].ID, &m.sampler, &m.disk
	s := status{
		ID:          id,
		Steps:       l.Steps,
		HasState:    m.sharedAs == id || m.prelude.metAs == id || gen.view.Group == id || gen.founding,
		HasGradient: l.Next.Taken,
		Positions:   l.Next.Mine,
		Stopped:     m.ending.Phase() == ending.Stopped || m.ending.Phase() == ending.Complete,
		Saving:      m.ending.Phase() == ending.Complete,
		Call:        l.Call,
		WasShared:   m.sharedAs == id,
		mustMatch:   matchOf(m),
		resumeInfo: resumeInfo{
			Begun: d.begun, Named: d.named, Taken: d.taken, Refused: d.refused, Kept: d.describe(gen.view, gen.rank),
			Told: d.Told, Processor: runtime.GOARCH, Prelude: m.prelude.active,
		},
	}
	if why := m.mismatch.Load(); why != nil {
		s.Clash = (*why).Error()
	}
	if l.State != nil {
		s.AssignedTo = l.State.AssignedTo()
	}
	for _, f := range m.features {
		f.fillStatus(gen, &s)
	}
	defer m.setPhase(m.setPhase(Computing)) // so that waiting peers report this one as the cause
	var err error
	s.Anchors = true
	s.Sum, s.Bytes, s.ViaRing, err = m.mover.Describe()
	return s, err
}

// makePlan derives the plan from the statuses of all peers. An error that wraps ring.ErrBroken means that
// another peer must fail: this one goes on in the next generation.
func (m *member) makePlan(all []status, gen *generation) (p plan, err error) {
	if err = checkFit(all, gen.rank, m.replica.compare); err != nil {
		if errors.Is(err, ring.ErrBroken) {
			m.cfg.Logger.Warn("a newcomer does not fit", zap.Error(err))
		}
		return p, err
	}
	if err = settleMismatch(all, gen.rank, &m.mismatch); err != nil {
		return p, err
	}
	for _, s := range all {
		m.sampler.Call = max(m.sampler.Call, s.Call) // all peers are in the latest call of Shards
	}
	if err = checkResume(all); err != nil {
		return p, err
	}
	p, err = decide(ofLatestTraining(all))
	for _, f := range m.features {
		if err == nil && !m.prelude.active {
			err = f.readStatuses(gen, all, p)
		}
	}
	return p, err
}

// transfer sends the group's state to the peers that lack it.
func (m *member) transfer(ctx context.Context, gen *generation, p plan) error {
	defer m.monitor.Inside("state transfer", time.Now())
	all := transfer.Group{Comm: gen.comm, Links: gen.links, Peers: ids(gen.view), View: gen.view.Epoch}
	if err := m.mover.Move(ctx, all, p.Plan); err != nil {
		return err
	}
	if p.Needs[gen.rank] {
		m.monitor.SetSteps(m.sampler.Steps)
	}
	return nil
}

// lastBarrier lets the other peers reach the same error before this peer's exit breaks the ring.
func lastBarrier(ctx context.Context, c *allreduce.Comm) {
	ctx, cancel := context.WithTimeout(ctx, lastBarrierTimeout)
	defer cancel()
	_ = c.Barrier(ctx) // an error means that a peer has exited already, so waiting is pointless
}
