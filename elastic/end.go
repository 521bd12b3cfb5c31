package elastic

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/ending"
	"github.com/ringrun/ringrun/membership"
	"go.uber.org/zap"
)

// This file ends a peer's part in a run: together with all other peers after the last step (finish, end,
// Save), or earlier because the peer is drained, that is, asked by a call or a signal to leave between two
// steps. Package ending has the state machine.
//
// The end of a run has three stages, each for the peers that miss the one before:
//
//  1. After the last step the peers wait, for lingerTime in all, for newcomers and for excluded peers that may be
//     alive. These join, get the state, and end with the others (linger).
//  2. The peers gather their last reports. If one knows of a later view, all change to that first. A peer that has
//     all reports knows that all have committed the last step, so the run is over (end).
//  3. A peer that has ended tells that to any peer that asks, again for lingerTime at most (leave). If the asking
//     peer has the final state, it is complete too. Otherwise Run returns nil there, and Group.Drained is true. A
//     launcher tells the workers that no peer could reach. A peer that hears nothing fails with ErrLeftOut after
//     the JoinTimeout of package membership.
//
// Save runs between the second stage and the third. After the write the peers gather reports again, which say how
// often the result was written. A peer that has had no ring for twice lingerTime, or can get none, writes the
// result itself unless it knows that it is written.
//
// A drain is an ordinary change of the view, so the peer trains until the next ring is open. If all peers drain,
// they leave after the same step; if some die in that step, the others choose one more view to finish it. If most
// of its view is dead, a draining peer leaves with the steps that it has committed. Config.Grace bounds all of this
// (ErrGrace).

var (
	// ErrDrained reports that this peer has left the group between two steps, as
	// it was asked to. Run returns it only if Config.DrainFails is set.
	ErrDrained = errors.New("elastic: drained")
	// ErrGrace reports that this peer was drained, but no step ended within Config.Grace.
	ErrGrace = errors.New("elastic: not drained in time")
	// ErrLeftOut reports that the other peers excluded this one from the run, and were gone when it tried
	// to rejoin.
	ErrLeftOut = errors.New("elastic: left out")
	// ErrOver reports that the run has ended without this peer, which does not have the final state. Run
	// does not return it.
	ErrOver = errors.New("elastic: the run has ended without this peer")
)

// Drain makes this peer leave the group between two steps: it finishes the current step, the other peers
// continue without it, and no work is repeated. Shards ends, and Run returns nil. If all peers drain, they
// leave together and the run ends there. Drain returns at once, and may be called repeatedly and from any
// goroutine.
func (g *Group) Drain() { g.drain() }

// Drained reports whether this peer left the group before the end of the run, or rejoined only after it, and
// so does not have the final state. Call it from the training goroutine, after Shards has ended.
func (g *Group) Drained() bool { return g.ending.Left() }

// Complete reports whether the run has ended with this peer, so that it has the final state. It is false
// during the run, when this peer was drained or its loop ended early, and after an error. Check it before
// using or saving the result: on the training goroutine after Shards has ended, or on any goroutine after Run
// has returned. In a loop without Shards the run ends only in Run.
func (g *Group) Complete() bool { return g.ending.Phase() == ending.Complete }

// Retries returns how many steps this peer had to reduce again because a ring broke.
func (g *Group) Retries() uint64 { return g.retries }

// finish waits until every peer has committed the last step. Until then another peer may need this one's
// state.
func (m *member) finish(ctx context.Context) error {
	if m.ending.Left() {
		return nil
	}
	m.reportIdle()
	if m.ending.Over() {
		return nil
	}
	m.ending.Finish(m.sampler.Done())
	for {
		gen, err := m.sync(ctx)
		if errors.Is(err, errFinal) {
			return nil
		}
		if errors.Is(err, errAlone) || errors.Is(err, errBegun) {
			m.ending.Leave(ending.Alone)
			m.drain()
			m.node().Retire() // the others continue while this peer writes its last checkpoint
			return nil
		}
		if err != nil {
			return err
		}
		if ended, err := m.end(ctx, gen); ended || err != nil {
			return err
		}
	}
}

// withdraw makes this peer leave at once, as a drained one. It is for a peer that is between two steps for long.
func (m *member) withdraw() {
	if m.ending.Left() {
		return
	}
	if m.ending.Phase() == ending.Complete {
		m.ending.Again()
	}
	m.ending.Leave(ending.Drained)
	m.drain()
}

// reportIdle reports that there was nothing to do, if the run resumed from a checkpoint of its last step.
func (m *member) reportIdle() {
	l := &m.sampler
	if m.disk.resumed == 0 || l.Steps != m.disk.resumed || !l.Done() {
		return
	}
	end := l.State.Samples.End()
	m.emit(event.Event{Kind: event.Idle, Steps: l.Steps, For: end})
	if m.cfg.Report == io.Discard { // there is no launcher to print the event
		m.cfg.Logger.Warn("nothing is left to do: the checkpoint is of the end; ask for more, or begin anew", zap.Uint64("steps", l.Steps), zap.String("asked for", end))
	}
}

// end tries to end the run together with all peers of a generation. It returns false without an error if the
// generation ends first, a peer has just joined, or the states of the peers differ.
func (m *member) end(ctx context.Context, gen *generation) (bool, error) {
	if gen.participants.loopEnded(ctx) != nil {
		return false, nil
	}
	m.linger(ctx, gen)
	if alike, err := m.exchangeLastReports(ctx, gen); !alike {
		return false, err
	}
	m.views.setLast(gen)
	m.ending.Complete(membership.End{Group: gen.view.Group, Epoch: gen.view.Epoch, Steps: m.sampler.Steps})
	m.emit(event.Event{Kind: event.Complete, Steps: m.sampler.Steps})
	return true, nil
}

// exchangeLastReports gathers every peer's report after the last step, and returns true if all agree. It
// returns false without an error if another generation or member.share must come first.
func (m *member) exchangeLastReports(ctx context.Context, gen *generation) (bool, error) {
	mine := m.newReport(gen)
	for _, f := range m.features {
		if err := f.fillLastReport(&mine); err != nil {
			return false, err
		}
	}
	mine.Saved = m.ending.Saves.Done()
	b, err := gen.comm.Gather(ctx, mine.encode())
	switch {
	case retryable(ctx, err), mismatched(ctx, gen, err):
		return false, nil
	case err != nil:
		return false, err
	}
	all, err := parseReports(b)
	if err != nil {
		return false, err
	}
	for _, n := range all {
		m.ending.Saves.Heard(n.Saved)
	}
	if all.knowsLater() && !mine.Leaving && !mine.Out {
		gen.retire()
		return false, nil
	}
	mine.StateStep = 0 // the audit records only comparisons between steps
	return !m.compareReports(gen, mine, all), nil
}

// Save lets one peer write the result when all steps are done. All peers call it after their loop: rank 0
// calls write, and the others wait for that. If rank 0 dies first or cannot write, the next peer writes, so
// the result is saved as long as any peer lives. The owner's peers come before those of guests. With named sets, one peer
// of each guest writes as well, so that every site has the result.
//
// If peers lose contact at that moment, two of them may write the same result. So write should create a
// temporary file and rename it, as safetensors.Replace does. On a peer that is not Complete, such as a
// drained one, Save writes nothing; if all peers were drained, one of them logs a warning.
func (g *Group) Save(ctx context.Context, write func() error) error {
	saves := &g.ending.Saves
	if !saves.Writing && !g.ending.Over() {
		if err := g.finish(ctx); err != nil {
			return err
		}
	}
	switch {
	case saves.Writing: // within another Save
		return write()
	case g.ending.Phase() == ending.Disbanded:
		if g.Rank() == 0 {
			g.Warn(fmt.Sprintf("the model was not saved: the run was ended after step %d; a file that is there is older", g.OwnSteps()))
		}
		return nil
	case !g.Complete() || g.sampler.Calls < g.sampler.Call, // or the group is in a later call of Shards
		g.ending.Gone && !g.lastOrCurrent().writesResult() && !g.lastOrCurrent().savesCopy: // too late to ask the others
		return nil
	case g.ending.Gone:
		return write()
	}
	saves.Ask()
	g.ending.Saving(true)
	defer g.ending.Saving(false)
	if gen := g.current(); gen.comm.Err() != nil { // the rendezvous replaces no broken ring after the end
		g.node().Renew(gen.view.Epoch)
	}
	if err := g.save(ctx, write); err != nil || !g.lastOrCurrent().savesCopy {
		return err
	}

	saves.Writing = true
	defer func() { saves.Writing = false }()
	return write()
}

// save returns when the result is written and, if this peer wrote it, the others have been told.
func (m *member) save(ctx context.Context, write func() error) error {
	together, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() { m.cancelWithoutRing(together, 2*m.cfg.linger, cancel) })
	defer m.setPhase(m.setPhase(Waiting)) // so that a long wait is reported as a stall of the writer
	saves, steps := &m.ending.Saves, m.sampler.Steps
	put := write
	write = func() error {
		defer m.setPhase(m.setPhase(Computing))
		return put()
	}
	for !saves.Over() {
		gen, err := m.sync(together)
		if err == nil && m.sampler.Calls < m.sampler.Call { // other peers are in the next call of Shards
			// They know that it is written, or have got the state after the program's decision to save, and did not call Save.
			if !saves.Written() && m.sampler.Steps == steps {
				err = saves.Write(write)
			}
			m.views.setLast(nil)
			m.ending.Again()
			return err
		}
		if err == nil && gen.writesResult() && !saves.Written() {
			if err := saves.Write(write); err != nil {
				m.ending.Saving(false)
				m.drain() // the others go on without this peer
				gen.comm.Close()
				return err
			}
		}
		if err == nil {
			_, err = m.exchangeLastReports(together, gen)
		}
		switch {
		case err == nil:
		case saves.Written():
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, ErrGrace):
			return err
		default: // no ring will follow, so this peer cannot learn whether another has written
			return saves.Write(write)
		}
	}
	return nil
}

// errFinal tells a peer that waits for the end that it has the final state: another peer saw all peers of a
// view commit the last step.
var errFinal = errors.New("elastic: all peers have committed the last step")

const (
	// lingerTime is how long the peers wait after the last step for excluded peers that may be alive, so that
	// these can still get the final state.
	lingerTime  = 5 * time.Second
	lingerCheck = 50 * time.Millisecond
)

// linger waits for excluded peers that may be alive, until each is back or proven dead, lingerTime is over,
// or the generation ends.
func (m *member) linger(ctx context.Context, gen *generation) {
	tick := time.NewTicker(lingerCheck)
	defer tick.Stop()
	for {
		missing := m.node().Missing()
		if len(missing) == 0 || !m.ending.LingersSince.IsZero() && time.Since(m.ending.LingersSince) > m.cfg.linger || m.hasNext(gen) {
			return
		}
		if m.ending.LingersSince.IsZero() {
			m.ending.LingersSince = time.Now()
			names := ids(membership.View{Peers: missing})
			m.emit(event.Event{Kind: event.Lingers, Steps: m.sampler.Steps, Peers: names})
			gen.log("all steps are done; waiting for peers that were left out", zap.Strings("peers", names), zap.Duration("at most", m.cfg.linger))
		}
		select {
		case <-tick.C:
		case <-gen.comm.Done():
			return
		case <-m.drained.Done():
			return
		case <-ctx.Done():
			return
		}
	}
}

// noMoreViews records why no generation follows, and returns the error for the caller.
func (m *member) noMoreViews(err error) error {
	var over *membership.EndedError
	switch {
	case m.ending.Phase() == ending.Complete: // the program has called again after the end
	case errors.Is(err, ErrDrained):
		m.ending.Leave(ending.Drained)
	case !errors.As(err, &over):
	case m.hasFinalState(over.End):
		m.ending.Complete(over.End)
		return errFinal
	default:
		m.ending.Miss(over)
		return fmt.Errorf("%w: %w", ErrOver, over)
	}
	return err
}

// hasFinalState reports whether this peer has the state that the run ended with: it has committed as many
// steps, and made its state equal to the others' in the last view or a later one.
func (m *member) hasFinalState(e membership.End) bool {
	return m.ending.Phase() != ending.Training && m.sampler.Steps == e.Steps && m.sharedIn.Group == e.Group && m.sharedIn.Epoch >= e.Epoch
}

// leave announces that this peer leaves, and closes the session. At the end of the run it waits a little
// longer, for a peer that was cut off just then and must still learn of the end.
func (m *member) leave() {
	patience := leaveTimeout
	m.ending.Gone = true
	if m.ending.Run != nil && m.ending.Saves.Written() {
		m.session.Node.Finish(*m.ending.Run)
		patience = max(patience, m.cfg.linger)
		for _, f := range m.features {
			f.afterFinish()
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if err := m.session.Node.Leave(ctx); err != nil {
		m.cfg.Logger.Debug("leave", zap.Error(err))
	}
	m.session.Close()
}

// writesFinalCheckpoint reports whether this peer writes a checkpoint of the last committed step: when Run
// succeeds, or was cancelled or has failed with an intact state. A drained peer whose ring broke writes one even if it is not its
// host's writer, since the peers that were to continue may be dead.
func writesFinalCheckpoint(m *member, err error) bool {
	cancelled := errors.Is(err, context.Canceled) || errors.Is(err, ErrGrace)
	whole := err == nil || errors.Is(err, ErrDrained) || (cancelled || m.replica.intact) && !m.replica.applying
	gen := m.current()
	return whole && gen != nil && (gen.writesCheckpoints || m.ending.Phase() == ending.Drained && !gen.retired.Load())
}

// survivorAddr returns the address of a peer on another host that continues after this one has left, or "".
func survivorAddr(m *member) string {
	gen, p := m.current(), m.ending.Phase()
	if gen == nil || p != ending.Drained && p != ending.Alone {
		return ""
	}
	for rank, p := range gen.view.Peers {
		if rank != gen.rank && hostOf(p) != hostOf(gen.view.Peers[gen.rank]) {
			return p.Addr
		}
	}
	return ""
}

// reportEnd emits how this peer ends, and returns the result of Run.
func (m *member) reportEnd(err error) error {
	phase := m.ending.Phase()
	drained := m.ending.Left() && (err == nil || errors.Is(err, ErrDrained))
	othersGoOn := drained && (phase == ending.Drained || phase == ending.Alone)
	for _, f := range m.features {
		f.close(othersGoOn)
	}
	if othersGoOn {
		m.disk.warnLastWriter(m.current())
	}
	if err != nil && !errors.Is(err, ErrOver) || phase == ending.Disbanded {
		m.disk.warnLostSteps(m.sampler.Steps, m.current())
	}
	alone := phase == ending.Alone
	switch {
	case m.ending.Late != nil && (err == nil || errors.Is(err, ErrOver)):
		late := m.ending.Late
		m.cfg.Logger.Warn("came back too late", zap.Uint64("steps", m.sampler.Steps), zap.Error(late))
		m.emit(event.Event{Kind: event.Over, Steps: m.sampler.Steps, Epoch: late.Epoch, Error: late.Error()})
		return nil
	case drained:
		why := ""
		if alone {
			why = "its loop has ended, and the others go on"
		}
		m.emit(event.Event{Kind: event.Drained, Steps: m.sampler.Steps, Retries: m.retries, Error: why})
		if m.cfg.DrainFails && !alone {
			return fmt.Errorf("%w after step %d, and the run is not over", ErrDrained, m.sampler.Steps)
		}
		return nil
	case err != nil && (m.excluded.Load() || errors.Is(err, membership.ErrStranded)) && !errors.Is(err, context.Canceled):
		err = fmt.Errorf("%w: %w", ErrLeftOut, err)
		m.emit(event.Event{Kind: event.Failed, Error: err.Error(), Late: true})
	case err != nil:
		m.emit(failure(err))
	default:
		return m.reportDone()
	}
	return err
}

// failure returns the event for an error. It is final if a replacement of this worker would fail as well.
func failure(err error) event.Event {
	final := errors.Is(err, errTooFew) || errors.Is(err, ErrGrace) || errors.Is(err, membership.ErrForgotten) || errors.As(err, new(incompatible))
	return event.Event{Kind: event.Failed, Error: err.Error(), Final: final}
}

// reportDone emits the end of a peer that has finished.
func (m *member) reportDone() error {
	e := event.Event{Kind: event.Done, Steps: m.sampler.Steps, Retries: m.retries}
	if run := m.ending.Run; run != nil {
		e.Group, e.Epoch = run.Group, run.Epoch
	}
	if st := m.sampler.State; st != nil && st.Own > 0 {
		e.Own = m.sampler.Steps + st.Own
	}
	if m.cfg.ReportSteps {
		if err := m.reportChange(); err != nil {
			return err
		}
		e.Sum = sumText(m.replica.sum)
	}
	m.emit(e)
	return nil
}

// watchDrain drains this peer when Config.Drain is closed, and cancels the run if draining exceeds Config.Grace.
func (m *member) watchDrain(ctx context.Context, cancel context.CancelCauseFunc) {
	select {
	case <-m.cfg.Drain:
		m.drain()
	case <-m.drained.Done():
	case <-ctx.Done():
		return
	}
	select {
	case <-time.After(m.cfg.Grace):
		cancel(fmt.Errorf("%w: no step has ended within the grace of %v", ErrGrace, m.cfg.Grace))
	case <-ctx.Done():
	}
}
