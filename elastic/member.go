package elastic

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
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

// A member keeps this peer together with the others, for the goroutine that trains: it
// makes their states equal when a generation begins (share), hears after a step whether
// another follows (report), and ends the run with them (end).
type member struct {
	cfg     Config
	monitor *monitor
	views

	sampler sampler.Sampler // which samples the steps have
	replica replica         // what they make
	ending  ending.State    // how far that is from its end
	disk    disk
	mover   transfer.Mover

	features []feature
	sideFeatures

	sharedAs    string          // the ID under which this peer last had the group's state
	sharedIn    membership.View // the last one whose peers have become equal
	tooFewSince time.Time       // since when there are fewer peers than Config.MinSize; zero: there are not
	confirmedAt time.Time       // when the node was told last that the generation works
	retries     uint64          // steps that were reduced again
	meanHash    func() uint64   // of what Mean has reduced; nil: the program does not call it
	spoiled     int             // steps with gradients that were not finite
	askedToJoin bool            // see apply
	neverSkips  bool            // steps wait for who is late: a ring without one did not open in time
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
			if err := m.awaitMore(ctx, gen); err != nil {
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
			if gen.allHaveState.Store(true); m.drained.Err() != nil {
				m.node().Retire() // which may have waited for that
			}
			m.monitor.Trace.Step(false)
			return gen, nil
		case !retry(ctx, err):
			return nil, err
		}
	}
}

// Sync waits until the peers to start with have come and all have the same State.
// It is for loops without Shards that take a fixed number of steps: without it
// the first Commit does this, and those who get the State there find that the
// gradient they came with no longer counts.
func (g *Group) Sync(ctx context.Context) error {
	_, err := g.sync(ctx)
	return err
}

// restore loads a checkpoint, if this peer is one of those that the group begins with.
func (m *member) restore() error {
	if m.disk.restored || m.disk.Dir == "" || !m.cfg.Membership.Found && m.cfg.Size == 1 {
		return nil
	}
	defer m.setPhase(m.setPhase(Computing)) // others may wait for this peer
	path, err := m.disk.restore(&m.replica, m.id())
	if err != nil || path == "" {
		return err
	}
	m.sampler.Next = sampler.Step{} // a gradient that was computed before counts no more
	m.monitor.SetSteps(m.sampler.Steps)
	m.emit(event.Event{Kind: event.Restored, File: path, Steps: m.sampler.Steps, For: m.disk.changed})
	return nil
}

// awaitFirstPeers waits as long as this peer is a founder whose group has not begun. When that is the node
// decides, for all: here it is only found out that nobody will come any more.
func (m *member) awaitFirstPeers(ctx context.Context) error {
	if m.sharedAs != "" || m.cfg.Size == 1 {
		return nil
	}
	for {
		m.mu.Lock()
		gen, err, changed, lonely := m.now, m.err, m.changed, m.nobodyCame
		m.mu.Unlock()
		if err != nil || gen != nil && gen.view.Epoch > 1 {
			return err // if it is alone now, the others came and went
		}
		var look <-chan time.Time
		switch {
		case lonely && len(m.node().Missing()) == 0:
			return errNobodyCame
		case lonely:
			look = time.After(lingerCheck) // whoever waits to be let in may die before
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

// errNobodyCame is what a founder ends with that a launcher has told to wait for nobody.
var errNobodyCame = errors.New("elastic: all others that were to start have ended before they joined")

// processBegan is about when this process did.
var processBegan = time.Now()

// quietTime is how long nobody new has come when a founder begins without those who are missing.
// They are started when it listens: each may have as much to read first as the founder had. On
// a crowded machine, and under a scheduler, there is more time from one to the next.
func quietTime(startup, joinWait time.Duration) time.Duration {
	return expectTimeout + min(max(startup, 0), longestStartup) + min(joinWait, longestCrowding)
}

// errTooFew ends a run that has lost too many peers, and not got them back.
var errTooFew = errors.New("elastic: too few peers left")

// tooFew reports whether the peers of a generation may not train because others
// are missing. At the end of the run nobody is.
func (m *member) tooFew(gen *generation) bool {
	if len(gen.view.Peers) >= m.cfg.MinSize || m.ending.Phase() != ending.Training {
		m.tooFewSince = time.Time{}
		return false
	}
	return true
}

// awaitMore returns when there is another generation, and fails when there were
// too few peers for Config.MinWait. This peer holds the one it has lightly: it is
// not in use, so the next one need not wait for a step to end.
func (m *member) awaitMore(ctx context.Context, gen *generation) error {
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
			return nil // await says more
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

// share makes the peers of a new generation equal: each tells what it has, all
// draw the same conclusion (decide, deal), and whoever is behind gets the state
// of one that is not.
func (m *member) share(ctx context.Context, gen *generation) error {
	began, waited := time.Now(), time.Duration(0)
	who, again, steps := gen.participants, !gen.participants.complete(), m.sampler.Steps
	defer func() { who.shareDone(m.sampler.Steps-steps, time.Since(began)-waited) }()
	if m.sampler.Rule.Restart {
		m.sampler.Next = sampler.Step{} // its collectives were another ring's
	}
	founder, _, _ := strings.Cut(gen.view.Group, "+")
	m.disk.lock(ctx, &m.replica, m.cfg.Membership.Run+" ("+founder+")", m.cfg.lockTimeout)
	mine, err := m.status(gen)
	if err != nil {
		return err
	}
	from := time.Now()
	defer m.monitor.Inside("agree on the state", from)
	all, err := exchangeStatuses(ctx, gen.comm, ids(gen.view), mine)
	waited = time.Since(from)
	if err != nil {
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
	m.sharedAs, m.disk.begun, m.disk.named = mine.ID, all[p.Source].Begun, all[p.Source].Named
	m.disk.learn(all, gen)
	if err := m.hashState(); err != nil {
		return err
	}
	m.common.Store(&common{ID: mine.ID, Steps: m.sampler.Steps, Alike: m.cfg.alikeEnv(), mustMatch: mine.mustMatch})
	m.excluded.Store(false)
	m.sampler.Reassign(p.samplerPeers(all), gen.rank, again)
	for _, f := range m.features {
		if err := f.afterShare(ctx, gen, all, p.Needs[gen.rank]); err != nil {
			return err
		}
	}
	gen.log("shared", zap.Uint64("epoch", gen.view.Epoch), zap.Uint64("steps", m.sampler.Steps),
		zap.Bool("moved", p.anyNeeds()), zap.Duration("took", time.Since(began)))
	return nil
}

func (m *member) status(gen *generation) (status, error) {
	id, l, d := gen.view.Peers[gen.rank].ID, &m.sampler, &m.disk
	s := status{
		ID:          id,
		Steps:       l.Steps,
		HasState:    m.sharedAs == id || gen.view.Group == id || gen.founding,
		HasGradient: l.Next.Taken,
		Positions:   l.Next.Mine,
		Stopped:     m.ending.Phase() == ending.Stopped || m.ending.Phase() == ending.Complete,
		Call:        l.Call,
		WasShared:   m.sharedAs == id,
		NeverSkips:  m.neverSkips,
		mustMatch:   matchOf(m),
		resumeInfo:  resumeInfo{Begun: d.begun, Named: d.named, Taken: d.taken, Refused: d.refused, Told: startedWith(os.Args[1:]), Processor: runtime.GOARCH, Kept: d.describe(gen.view, gen.rank)},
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
	defer m.setPhase(m.setPhase(Computing)) // others may wait for this peer
	var err error
	s.Sum, s.Bytes, s.ViaRing, err = m.mover.Describe()
	return s, err
}

// makePlan says what follows from the statuses of all peers. An error that wraps
// ring.ErrBroken is that of others: this peer goes on in the next generation.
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
		m.sampler.Call = max(m.sampler.Call, s.Call) // all are in that one
		m.neverSkips = m.neverSkips || s.NeverSkips
	}
	if err = checkResume(all); err != nil {
		return p, err
	}
	p, err = decide(ofLatestTraining(all))
	for _, f := range m.features {
		if err == nil {
			err = f.readStatuses(gen, all, p)
		}
	}
	return p, err
}

// transfer gives the group's state to those who lack it.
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

// lastBarrier lets the others come as far as we did before our end breaks the ring, so
// that they find the same error.
func lastBarrier(ctx context.Context, c *allreduce.Comm) {
	ctx, cancel := context.WithTimeout(ctx, partTimeout)
	defer cancel()
	_ = c.Barrier(ctx) // who has gone already does not matter
}
