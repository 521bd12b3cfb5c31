package elastic

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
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
//  3. A peer that has ended reports that to any peer that asks, again for lingerTime at most (leave). If the asking
//     peer has the final state, it is complete too. Otherwise Run returns nil there, and Group.Drained is true. A
//     launcher notifies the workers that no peer could reach. A peer that gets no answer fails with ErrLeftOut after
//     the JoinTimeout of package membership.
//
// Save runs between the second stage and the third. After the write the peers gather reports again, which show how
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

	// Try to end the run with the other peers, again in each new generation.
	m.ending.Finish(m.sampler.Done())
	for {
		gen, err := m.awaitGeneration(ctx)
		if errors.Is(err, errFinal) {
			return nil
		}

		// The other peers are still training, so this one leaves alone.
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

// withdraw marks this peer as drained at once, without waiting for a step to end. It is for a peer that will not
// take a step soon, for example during an evaluation.
func (m *member) withdraw() {
	if m.ending.Left() {
		return
	}

	// A peer cannot go from Complete to Drained directly, so it returns to Training first.
	if m.ending.Phase() == ending.Complete {
		m.ending.Again()
	}
	m.ending.Leave(ending.Drained)
	m.drain()
}

// reportIdle reports that there was nothing to do, if the run resumed from a checkpoint of its last step.
func (m *member) reportIdle() {
	s := &m.sampler
	if m.disk.resumed == 0 || s.Steps != m.disk.resumed || !s.Done() {
		return
	}

	end := s.State.Samples.End()
	m.emit(event.Event{Kind: event.Idle, Steps: s.Steps, For: end})
	if m.cfg.Report == io.Discard { // there is no launcher to print the event
		m.cfg.Logger.Warn("nothing is left to do: the checkpoint is from the end of training; ask for more epochs or steps, or start over with -checkpoint-anew", zap.Uint64("steps", s.Steps), zap.String("asked for", end))
	}
}

// end tries to end the run together with all peers of a generation. It returns false without an error if the
// generation ends first, a peer has just joined, or the states of the peers differ.
func (m *member) end(ctx context.Context, gen *generation) (bool, error) {
	if gen.participants.loopEnded(ctx) != nil {
		return false, nil
	}

	// Give absent peers time to return for the final state. Then check that all peers have the same state.
	m.linger(ctx, gen)
	if agree, err := m.exchangeLastReports(ctx, gen); !agree {
		return false, err
	}

	// The run is over. Rank and Size keep their values from now on, even when other peers exit.
	m.views.setLast(gen)
	m.ending.Complete(membership.End{Group: gen.view.Group, Epoch: gen.view.Epoch, Steps: m.sampler.Steps})
	m.emit(event.Event{Kind: event.Complete, Steps: m.sampler.Steps})
	return true, nil
}

// exchangeLastReports gathers every peer's report after the last step, and returns true if all agree. It
// returns false without an error if another generation or member.syncState must come first.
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

	// Learn whether another peer has written the result; see Group.Save.
	for _, theirs := range all {
		m.ending.Saves.Heard(theirs.Saved)
	}

	// A later view may have newcomers that need the final state, so switch to that view first.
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
// of each guest writes as well, so that every site has the result. Otherwise, under ringrun, the files that write
// has written are copied to a second host before Save returns.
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

	// Handle the cases that need no agreement with the other peers.
	switch {
	case saves.Writing: // within another Save
		return write()
	case g.ending.Phase() == ending.Disbanded:
		if g.Rank() == 0 {
			g.Warn(fmt.Sprintf("the model was not saved: the run was ended after step %d; any existing model file is from an earlier save", g.OwnSteps()))
		}
		return nil
	case !g.Complete():
		return nil
	case g.sampler.Calls < g.sampler.Call: // the group is in a later call of Shards
		return nil
	case g.ending.Gone:
		// Run has returned, so there is no ring. The last view decides which peers write.
		if gen := g.lastOrCurrent(); !gen.writesResult() && !gen.savesCopy {
			return nil
		}
		return g.withHooks(write)()
	}

	write = g.withHooks(write)

	// Keep a ring open until one peer has written the result.
	saves.Ask()
	g.ending.Saving(true)
	defer g.ending.Saving(false)
	if gen := g.current(); gen.comm.Err() != nil { // the rendezvous replaces no broken ring after the end
		g.node().Renew(gen.view.Epoch)
	}
	if err := g.save(ctx, write); err != nil || !g.lastOrCurrent().savesCopy {
		return err
	}

	// This peer also writes a copy for its own site.
	saves.Writing = true
	defer func() { saves.Writing = false }()
	return write()
}

// withHooks lets the features surround the function of a save.
func (m *member) withHooks(write func() error) func() error {
	for _, f := range m.features {
		write = f.wrapSave(write)
	}
	return write
}

// save lets one peer of the view call write, and the next peer if that one fails. It returns when the result is
// written and, if this peer wrote it, the other peers know that.
func (m *member) save(ctx context.Context, write func() error) error {
	// The other peers may have exited already, so stop waiting for them if no ring opens.
	ringCtx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() { m.cancelWithoutRing(ringCtx, 2*lingerTime, cancel) })

	// Only the writer counts as computing, so that a long wait is reported as a stall of that peer.
	defer m.setPhase(m.setPhase(Waiting))
	programWrite := write
	write = func() error {
		defer m.setPhase(m.setPhase(Computing))
		return programWrite()
	}

	saves := &m.ending.Saves
	steps := m.sampler.Steps
	for !saves.Over() {
		gen, err := m.awaitGeneration(ringCtx)

		// Other peers have begun the next call of Shards. Either they know that the result is written, or they received
		// the state after the program decided to save, and never called Save. To be safe, write it here unless it is
		// known to be written or the state has advanced.
		if err == nil && m.sampler.Calls < m.sampler.Call {
			if !saves.Written() && m.sampler.Steps == steps {
				err = saves.Write(write)
			}
			m.views.setLast(nil)
			m.ending.Again()
			return err
		}

		// The chosen peer writes. If that fails it leaves, and the next view chooses another.
		if err == nil && gen.writesResult() && !saves.Written() {
			if err := saves.Write(write); err != nil {
				m.ending.Saving(false)
				m.drain() // the other peers continue without this one
				gen.comm.Close()
				return err
			}
		}

		// The reports carry the news that the result is written.
		if err == nil {
			_, err = m.exchangeLastReports(ringCtx, gen)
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

// errFinal reports to a peer that waits for the end of the run that it has the final state: another peer saw all
// peers of a view commit the last step.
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
		timedOut := !m.ending.LingersSince.IsZero() && time.Since(m.ending.LingersSince) > lingerTime
		if len(missing) == 0 || timedOut || m.hasNext(gen) {
			return
		}

		// The wait is timed and reported once, however many generations it spans.
		if m.ending.LingersSince.IsZero() {
			m.ending.LingersSince = time.Now()
			names := ids(membership.View{Peers: missing})
			m.emit(event.Event{Kind: event.Lingers, Steps: m.sampler.Steps, Peers: names})
			gen.log("all steps are done; waiting for peers that were left out", zap.Strings("peers", names), zap.Duration("at most", lingerTime))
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

// noMoreViews handles err, the reason why no further generation will come, and updates m.ending. If the run has
// ended, it returns errFinal on a peer that has the final state, and ErrOver on any other. Other errors are
// returned unchanged.
func (m *member) noMoreViews(err error) error {
	var over *membership.EndedError
	switch {
	case m.ending.Phase() == ending.Complete: // the program has called again after the end
	case errors.Is(err, ErrDrained):
		m.ending.Leave(ending.Drained)
	case !errors.As(err, &over): // a failure, not the end of the run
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
	return m.ending.Phase() != ending.Training && m.sampler.Steps == e.Steps && m.syncedView.Group == e.Group && m.syncedView.Epoch >= e.Epoch
}

// leave announces that this peer leaves, and closes the session. At the end of the run it waits a little
// longer, for a peer that was cut off just then and must still learn of the end.
func (m *member) leave() {
	timeout := leaveTimeout
	m.ending.Gone = true

	// If the run is complete and its result is saved, the node reports that to peers that may not know.
	if m.ending.Run != nil && m.ending.Saves.Written() {
		m.session.Node.Finish(*m.ending.Run)
		timeout = max(timeout, lingerTime)
		for _, f := range m.features {
			f.afterFinish()
		}
	}

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := m.session.Node.Leave(ctx); err != nil {
		m.cfg.Logger.Debug("leave", zap.Error(err))
	}
	m.session.Close()
}

// mayGoOnElsewhere reports whether peers on other hosts may continue the run after this one has left or failed.
func mayGoOnElsewhere(m *member) bool {
	gen := m.lastOrCurrent()
	phase := m.ending.Phase()
	if gen == nil || gen.rank < 0 || (phase != ending.Training && phase != ending.Drained && phase != ending.Alone) {
		return false
	}

	own := hostOf(gen.view.Peers[gen.rank])
	return slices.ContainsFunc(gen.view.Peers, func(p membership.Peer) bool { return hostOf(p) != own })
}

// reportEnd closes the features, and emits this peer's last event: too late, drained, failed or done. It turns
// err, the result of training, into the result of Run.
func (m *member) reportEnd(err error) error {
	phase := m.ending.Phase()
	drained := m.ending.Left() && (err == nil || errors.Is(err, ErrDrained))
	othersContinue := drained && (phase == ending.Drained || phase == ending.Alone)
	for _, f := range m.features {
		f.close(othersContinue)
	}

	// Warn if this peer's exit leaves steps without a checkpoint.
	if othersContinue {
		m.disk.warnLastWriter(m.current())
	}
	if (err != nil && !errors.Is(err, ErrOver)) || phase == ending.Disbanded {
		m.disk.warnLostSteps(m.sampler.Steps, m.current())
	}

	if unsaved := m.disk.checkSaved(m, othersContinue); unsaved != nil && (err == nil || drained) {
		m.emit(failure(unsaved))
		return unsaved
	}

	alone := phase == ending.Alone
	switch {
	case m.ending.Late != nil && (err == nil || errors.Is(err, ErrOver)):
		late := m.ending.Late
		m.cfg.Logger.Warn("this peer came back too late: the run has already ended", zap.Uint64("steps", m.sampler.Steps), zap.Error(late))
		m.emit(event.Event{Kind: event.Over, Steps: m.sampler.Steps, Epoch: late.Epoch, Error: late.Error()})
		return nil

	case drained:
		why := ""
		if alone {
			why = "its loop has ended, and the other peers continue"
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

// reportDone emits the Done event of a peer that has completed the run, with its step counts.
func (m *member) reportDone() error {
	e := event.Event{Kind: event.Done, Steps: m.sampler.Steps, Retries: m.retries}
	if run := m.ending.Run; run != nil {
		e.Group, e.Epoch = run.Group, run.Epoch
	}
	if st := m.sampler.State; st != nil && st.Own > 0 {
		e.Own = m.sampler.Steps + st.Own
	}

	// With ReportSteps the event includes the hash of the final state.
	if m.cfg.ReportSteps {
		if err := m.reportChange(); err != nil {
			return err
		}
		e.Sum = sumText(m.replica.sum)
	}

	m.emit(e)
	return nil
}
