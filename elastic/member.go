package elastic

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"slices"
	"sync/atomic"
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

// This file is what the training goroutine does when a peer joins, leaves or dies. Each such change starts a new
// generation: a view (the agreed list of peers) with its open ring. awaitGeneration waits for that generation, and
// syncState makes the training states of its peers equal. Shards and Commit call awaitGeneration before they use
// the ring.

// A member is this peer as the training goroutine sees it. Group embeds it.
type member struct {
	cfg     Config
	monitor *monitor
	views

	// handle is the Group, by which adapters know this peer.
	handle *Group

	// sampler counts the steps, and decides which samples each one has.
	sampler sampler.Sampler
	// stepsWereRead is set once the program has called Group.Steps.
	stepsWereRead atomic.Bool
	// replica is the training state, which is equal on all peers.
	replica replica
	// ending records whether this peer is training, has finished or has left.
	ending ending.State
	// prelude tracks the use of the ring before training, as for a first evaluation.
	prelude prelude
	// disk reads and writes checkpoints.
	disk disk
	// mover sends the state to other peers, and receives it from them.
	mover transfer.Mover

	// features are the hooks of the optional features, in calling order; see features.go.
	features []feature
	sideFeatures

	// routes has the handlers that features add to the control port, below /feature/.
	routes http.ServeMux

	// syncedID is the ID that this peer had at its last syncState, or "" before the first. An excluded peer rejoins
	// under a new ID, so its old state then no longer counts as the group's.
	syncedID string
	// syncedView is the last view whose peers made their states equal.
	syncedView membership.View
	// tooFewSince is when the group fell below Config.MinSize. It is zero while there are enough peers.
	tooFewSince time.Time
	// confirmedAt is the time of the last Node.Confirm, which reports that the ring works.
	confirmedAt time.Time

	// standings and clashes decide which peers leave if their programs differ.
	standings standings
	clashes   clashes

	// retries counts the steps that were reduced again after a ring broke.
	retries uint64
	// spentStep is the last step for which a confidential peer is known to have sent its input; see rollCall.
	spentStep uint64
	// clipper clips gradients and adds noise. It is nil without Samples.Private.
	clipper *Clipper
	// mean holds the buffers of Mean.
	mean meanState

	// admitIn is the call in which newcomers should ask to be admitted. With 0 it is the current call.
	admitIn int
	// writesAfterCommit is set if the program may change its state between Commit and the next step.
	writesAfterCommit bool
	// lateRelease frees what a feature has kept beyond the end of the run, before a further training. It may be nil.
	lateRelease func()

	// askedToJoin is set once this peer has asked to be admitted to the view.
	askedToJoin bool
	// inShards is set while the program is in a loop over Shards, and shard is what that has yielded last.
	inShards bool
	shard    Shard
	// inputs has hashes of the inputs of a few samples.
	inputs inputWatch
	// overtaken is set if the group has begun its next call of Shards since this peer's last call ended.
	overtaken bool
}

// awaitGeneration returns a generation whose ring is open and whose peers all have the same state. Usually that is
// the current generation, and it returns at once. For a new generation it first calls syncState. If the ring
// breaks meanwhile, it waits for the next one.
func (m *member) awaitGeneration(ctx context.Context) (*generation, error) {
	switch {
	case m.ending.Phase() == ending.Late:
		return nil, ErrOver
	case m.ending.Left():
		return nil, ErrDrained
	case m.prelude.missed:
		return nil, errBegun
	}

	// Start-up: these three calls do nothing once the peer is training.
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
		if gen.stateSynced {
			return gen, nil
		}

		if m.tooFew(gen) {
			if err := m.awaitMorePeers(ctx, gen); err != nil {
				return nil, m.noMoreViews(err)
			}
			continue
		}

		isReady, err := m.prepareSync(ctx, gen)
		if err != nil {
			return nil, err
		}
		if !isReady {
			continue
		}

		// Once the generation is marked as used, the rendezvous no longer closes it for a newer view.
		gen.used.Store(true)
		err = m.syncState(ctx, gen)
		switch {
		case err == nil:
			gen.stateSynced = true
			gen.reports = reportExchange{interval: 1, minPause: minPauseFor(m.session.Hosts(gen.view), gen.rank)}
			m.syncedView = gen.view
			m.emit(event.Event{Kind: event.HasState, Epoch: gen.view.Epoch})

			// The newcomers have the state now, so this peer may leave if it was drained or its address has changed. See
			// rendezvous.retire.
			gen.allHaveState.Store(true)
			if m.drained.Err() != nil {
				m.node().Retire()
			}
			m.session.RetireIfMoved(gen.view)

			m.monitor.Trace.Step(false)
			return gen, nil
		case errors.Is(err, errNotYet):
			// Another peer is not ready to share the state. Try again, which waits for it.
		case !retryable(ctx, err):
			return nil, err
		}
	}
}

// errNotYet makes awaitGeneration exchange the statuses again, since some peer cannot share the state yet.
var errNotYet = errors.New("elastic: a peer is not ready to share the state")

// expectsChange reports whether this peer is to leave, or knows of a later view.
func (m *member) expectsChange(gen *generation) bool {
	return m.drained.Err() != nil || m.hasNext(gen)
}

// prepareSync reports whether all features are ready for syncState in this generation.
func (m *member) prepareSync(ctx context.Context, gen *generation) (bool, error) {
	for _, f := range m.features {
		if isReady, err := f.beforeSync(ctx, gen); !isReady || err != nil {
			return false, err
		}
	}
	return true, nil
}

// Sync waits until the initial peers have joined and all have the same State. It is for loops without Shards
// that take a fixed number of steps. Otherwise the first Commit does this, and a peer that receives the State
// there loses its first gradient.
func (g *Group) Sync(ctx context.Context) error {
	g.endPrelude()
	_, err := g.awaitGeneration(ctx)
	return err
}

// mayRestore reports whether this peer is one of the initial peers of the group, and has yet to look for a checkpoint.
func (m *member) mayRestore() bool {
	return !m.disk.restored && m.disk.Dir != "" && (m.cfg.Membership.Found || m.cfg.Size != 1)
}

// restore loads the most advanced checkpoint, if there is one. Only initial peers do so, and only once. Newcomers
// receive the state from the group.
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

// awaitFirstPeers makes the founder (the peer that starts the group) wait until the other initial peers have
// joined. The membership node decides when the group begins. This function returns an error if no other peer will
// come.
func (m *member) awaitFirstPeers(ctx context.Context) error {
	if m.syncedID != "" || m.cfg.Size == 1 {
		return nil
	}

	for {
		m.mu.Lock()
		gen, err, changed, nobodyCame := m.now, m.err, m.changed, m.nobodyCame
		m.mu.Unlock()

		// View 1 has only the founder, so any later view means that the group has begun.
		if err != nil || (gen != nil && gen.view.Epoch > 1) {
			return err // a founder that is alone by now has seen the others come and go
		}

		var recheck <-chan time.Time
		switch {
		case nobodyCame && len(m.node().Missing()) == 0:
			return errNobodyCame
		case nobodyCame:
			recheck = time.After(lingerCheck) // a peer that waits to be admitted may still die
		case gen != nil && m.node().BeginsAlone():
			return nil
		}

		select {
		case <-changed:
		case <-recheck:
		case <-m.drained.Done():
			return ErrDrained
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// errNobodyCame is the error of a founder whose launcher reports that no other worker is left to wait for.
var errNobodyCame = errors.New("elastic: all other workers have ended before they joined the group")

// processBegan is about when this process started.
var processBegan = time.Now()

// quietTime returns how long the first peer of a group waits after the latest arrival before it begins without the
// missing peers. startup is how long that peer took to load: the other peers are started once it listens, and may
// need as long. joinWait allows for a scheduler, under which arrivals are further apart.
func quietTime(startup, joinWait time.Duration) time.Duration {
	return expectTimeout + min(max(startup, 0), longestStartup) + min(joinWait, longestJoinWait)
}

// errTooFew is the error of a run that has had fewer than Config.MinSize peers for Config.MinWait.
var errTooFew = errors.New("elastic: too few peers left")

// tooFew reports whether a generation has fewer peers than Config.MinSize, and resets tooFewSince if it has
// enough. Any number is enough at the end of the run, and in a run with named sets, where MinSize counts sets.
func (m *member) tooFew(gen *generation) bool {
	if len(gen.view.Peers) >= m.cfg.MinSize || m.ending.Phase() != ending.Training || m.sampler.HasSets() {
		m.tooFewSince = time.Time{}
		return false
	}
	return true
}

// awaitMorePeers waits until gen, which has too few peers, is replaced or breaks. It fails once the group has been
// too small for Config.MinWait. gen is not marked as used, so the next generation need not wait for a step to end.
func (m *member) awaitMorePeers(ctx context.Context, gen *generation) error {
	if m.tooFewSince.IsZero() {
		m.tooFewSince = time.Now()
	}
	if m.cfg.MinWait > 0 {
		m.emit(event.Event{Kind: event.Few, Epoch: gen.view.Epoch, Peers: ids(gen.view), Count: m.cfg.MinSize, Error: gen.brokenLink})
	}

	timeout := time.After(m.cfg.MinWait - time.Since(m.tooFewSince))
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
		case <-timeout:
			return m.tooFewError(gen)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// tooFewError returns the error with which awaitMorePeers gives up.
func (m *member) tooFewError(gen *generation) error {
	err := fmt.Errorf("%w: %d, but -min-n requires at least %d", errTooFew, len(gen.view.Peers), m.cfg.MinSize)
	if m.cfg.MinWait > 0 {
		err = fmt.Errorf("%w (waited for %v)", err, m.cfg.MinWait)
	}
	if gen.brokenLink != "" {
		err = fmt.Errorf("%w; %s", err, gen.brokenLink)
	}
	return err
}

// syncState makes the states of a generation's peers equal. The peers all-gather their statuses, each computes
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
func (m *member) syncState(ctx context.Context, gen *generation) error {
	// Measure the cost of catching up, without the time spent waiting for other peers to arrive.
	began := time.Now()
	var waited time.Duration
	participants := gen.participants
	someLeftOut := !participants.complete()
	stepsBefore := m.sampler.Steps
	defer func() { participants.syncDone(m.sampler.Steps-stepsBefore, time.Since(began)-waited) }()

	// Prepare this peer's status. It includes whether another run has locked the checkpoint directory.
	if m.sampler.Rule.Restart {
		m.sampler.Next = sampler.Step{} // the collectives of the step ran on the previous ring
	}
	if !m.prelude.active {
		m.disk.lock(ctx, m, gen)
		m.disk.recordPeers(gen.view)
	}
	mine, err := m.status(gen)
	if err != nil {
		return err
	}

	// Exchange the statuses, so that all peers decide from the same facts.
	exchangeBegan := time.Now()
	defer m.monitor.Inside("agree on the state", exchangeBegan)
	all, err := exchangeStatuses(ctx, gen.comm, ids(gen.view), mine)
	waited = time.Since(exchangeBegan)
	if m.prelude.metAs != "" && mismatched(ctx, gen, err) {
		return gen.abort("a peer is still using the ring before training")
	}
	if err != nil {
		return err
	}
	for _, f := range m.features {
		if err := f.afterStatuses(ctx, gen, all); err != nil {
			return err
		}
	}
	if err := m.checkPrelude(all); err != nil {
		m.mismatch.Store(nil)
		return err
	}

	// Choose the source of the state, and copy its state to the peers whose state differs.
	p, err := m.makePlan(all, gen)
	if err != nil {
		lastBarrier(ctx, gen.comm)
		if errors.Is(err, ring.ErrBroken) {
			gen.comm.Close()
		}
		return err
	}
	if p.anyNeeds() {
		if err := m.transfer(ctx, gen, all, p); err != nil {
			return err
		}
	}

	// Before training there is no step to reassign.
	if m.prelude.active {
		return m.met(ctx, gen, all)
	}

	if p.Needs[gen.rank] {
		// The gradient belongs to the old state. Discard it now, since the ring may break before Reassign.
		m.sampler.Next.Taken = false
	}
	for _, f := range m.features {
		if err := f.afterTransfer(ctx, gen, all, p); err != nil {
			return err
		}
	}

	// This peer now has the group's state. Record that, and publish the options that newcomers must match.
	m.syncedID = mine.ID
	m.disk.begun = all[p.Source].Begun
	m.disk.named = all[p.Source].Named
	m.disk.learn(all, gen)
	if err := m.hashState(); err != nil {
		return err
	}
	m.common.Store(&common{ID: mine.ID, Steps: m.sampler.Steps, Processor: mine.Processor, Call: m.publishedCall(), Alike: m.cfg.alikeEnv(), mustMatch: mine.mustMatch})
	m.excluded.Store(false)
	m.wentAhead.Store(false)

	// Divide the next step among the peers of this view.
	m.sampler.Reassign(p.samplerPeers(all), gen.rank, someLeftOut)
	for _, f := range m.features {
		if err := f.afterSync(ctx, gen, all, p.Needs[gen.rank]); err != nil {
			return err
		}
	}

	gen.log("shared", zap.Uint64("epoch", gen.view.Epoch), zap.Uint64("steps", m.sampler.Steps),
		zap.Bool("moved", p.anyNeeds()), zap.Duration("took", time.Since(began)))
	return m.attend(ctx, gen, all)
}

// attend is the last phase of syncState. It lets each feature run collectives that need all peers, for example to
// exchange keys or to take part in an evaluation that other peers have begun.
func (m *member) attend(ctx context.Context, gen *generation, all []status) error {
	for _, f := range m.features {
		if err := f.attend(ctx, gen, all); err != nil {
			return err
		}
	}
	return nil
}

// status returns the status that this peer sends to the others in syncState.
func (m *member) status(gen *generation) (status, error) {
	id := gen.view.Peers[gen.rank].ID
	s := status{
		ID:          id,
		Steps:       m.sampler.Steps,
		HasState:    m.syncedID == id || m.prelude.metAs == id || gen.view.Group == id || gen.founding,
		HasGradient: m.sampler.Next.Taken,
		Positions:   m.sampler.Next.Mine,
		Stopped:     m.ending.Phase() == ending.Stopped || m.ending.Phase() == ending.Complete,
		Saving:      m.ending.Phase() == ending.Complete,
		Call:        m.sampler.Call,
		WasShared:   m.syncedID == id,
		mustMatch:   matchOf(m),
		resumeInfo: resumeInfo{
			Begun:     m.disk.begun,
			Named:     m.disk.named,
			Taken:     m.disk.taken,
			Refused:   m.disk.refused,
			Kept:      m.disk.describe(gen.view, gen.rank),
			Told:      m.disk.Told,
			Processor: runtime.GOARCH,
			Prelude:   m.prelude.active,
			WentAhead: m.wentAhead.Load(),
		},
	}

	if why := m.mismatch.Load(); why != nil {
		m.clashes.describe(*why, &s)
	}
	if m.sampler.State != nil {
		s.AssignedTo = m.sampler.State.AssignedTo()
	}
	for _, f := range m.features {
		f.fillStatus(gen, &s)
	}

	if s.InStep {
		return s, nil
	}
	if err := m.reportChange(); err != nil {
		return s, err
	}
	if len(gen.view.Peers) == 1 && s.WasShared { // the last survivor has no state to compare its own with
		return s, nil
	}

	// Hash the state. That can take long, so it counts as computing: waiting peers then report this one as the cause.
	defer m.setPhase(m.setPhase(Computing))
	var err error
	s.Sum, s.Bytes, s.ViaRing, err = m.mover.Describe()

	// On one host, several donors would be no faster than one, and each would hold a copy of the state.
	s.ViaRing = s.ViaRing || gen.comm.SharesMemory()
	return s, err
}

// makePlan checks that the peers can train together, and derives the plan for the state transfer from their
// statuses. An error that wraps ring.ErrBroken means that another peer must fail, and this one continues in the
// next generation.
func (m *member) makePlan(all []status, gen *generation) (p plan, err error) {
	m.standings = standingsOf(all, gen.rank)

	// All peers must have the same model, samples and options, and must have called the same collectives.
	if err = checkFit(all, gen.rank, m.replica.compare); err != nil {
		if errors.Is(err, ring.ErrBroken) {
			m.cfg.Logger.Warn("a newcomer does not match the run's model, data or options", zap.Error(err))
		}
		return p, err
	}
	for _, f := range m.features {
		if err = f.beforePlan(gen, all); err != nil {
			return p, err
		}
	}
	if err = m.settleMismatch(all, gen.rank); err != nil {
		return p, err
	}

	for _, s := range all {
		m.sampler.Call = max(m.sampler.Call, s.Call) // all peers are in the latest call of Shards
	}
	if err = checkResume(all); err != nil {
		return p, err
	}

	// Choose the source of the state. A feature may still reject the plan, for example if peers have diverged.
	p, err = decide(ofLatestTraining(all))
	m.standings.needsState = p.Needs
	for _, f := range m.features {
		if err == nil && !m.prelude.active {
			err = f.readStatuses(gen, all, p)
		}
	}
	return p, err
}

// transfer sends the group's state to the peers that lack it.
func (m *member) transfer(ctx context.Context, gen *generation, all []status, p plan) error {
	defer m.monitor.Inside("state transfer", time.Now())

	rest := p
	rest.Needs = slices.Clone(p.Needs)
	for _, f := range m.features {
		if err := f.beforeTransfer(ctx, gen, all, &rest.Plan); err != nil {
			return err
		}
	}

	if rest.anyNeeds() {
		group := transfer.Group{Comm: gen.comm, Links: gen.links, Peers: ids(gen.view), View: gen.view.Epoch}
		if err := m.mover.Move(ctx, group, rest.Plan); err != nil {
			return err
		}
	}

	if p.Needs[gen.rank] {
		m.monitor.SetSteps(m.sampler.Steps)
	}
	return nil
}

// lastBarrier waits briefly for the other peers before this one fails. They can then find and report the same
// error, instead of only a ring that this peer's exit has broken.
func lastBarrier(ctx context.Context, c *allreduce.Comm) {
	ctx, cancel := context.WithTimeout(ctx, lastBarrierTimeout)
	defer cancel()
	_ = c.Barrier(ctx) // an error means that a peer has exited already, so waiting is pointless
}
