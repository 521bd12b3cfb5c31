package elastic

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/ending"
	"github.com/ringrun/ringrun/membership"
	"go.uber.org/zap"
)

var (
	// ErrDrained reports that this peer has left the group between two steps, as
	// it was asked to. Run returns it only if Config.DrainFails is set.
	ErrDrained = errors.New("elastic: drained")
	// ErrGrace reports that a peer was to leave between two steps, and that none
	// ended within Config.Grace.
	ErrGrace = errors.New("elastic: not drained in time")
	// ErrLeftOut reports that the others went on without this peer, which had
	// trained with them, and that they were gone when it came back.
	ErrLeftOut = errors.New("elastic: left out")
	// ErrOver reports that the run has ended without this peer, whose state is not the
	// one that the run ended with. Run does not return it.
	ErrOver = errors.New("elastic: the run has ended without this peer")
)

// Drain lets this peer leave the group between two steps: it finishes the step
// that it is in, the others go on from the next one without it, and nobody does
// anything twice. Shards ends, and Run returns nil. When all peers drain, they
// leave together and the run ends there. It returns at once, may be called from
// any goroutine, and again.
func (g *Group) Drain() { g.drain() }

// Drained reports whether this peer has left the group before the run has ended, or
// come back to it only then: its state is not the one that the run ended with. It is
// for the goroutine that trains, when Shards has ended.
func (g *Group) Drained() bool { return g.ending.Left() }

// Complete reports whether the run has ended with this peer: it holds what all others
// do at the end. It is false while the run goes on, when this peer was drained or its
// loop ended early, and after an error. Ask it before the result is used or saved. It
// is for the goroutine that trains, when Shards has ended, and for any other when Run
// has; without Shards the run ends only there.
func (g *Group) Complete() bool { return g.ending.Phase() == ending.Complete }

// Retries returns how many steps this peer had to reduce again, because a ring
// broke. It is for the goroutine that trains.
func (g *Group) Retries() uint64 { return g.retries }

// finish waits until every peer has committed the last step: only then may the
// first one leave, because another might still need its state.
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
		if errors.Is(err, errAlone) {
			m.ending.Leave(ending.Alone)
			m.drain()
			m.node().Retire() // while this peer writes its last checkpoint the others go on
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

// reportIdle says that there was nothing to do, if the checkpoint was of the end already.
func (m *member) reportIdle() {
	l := &m.sampler
	if m.disk.resumed == 0 || l.Steps != m.disk.resumed || !l.Done() {
		return
	}
	end := l.State.Samples.End()
	m.emit(event.Event{Kind: event.Idle, Steps: l.Steps, For: end})
	if m.cfg.Report == io.Discard { // nobody else says it
		m.cfg.Logger.Warn("nothing is left to do: the checkpoint is of the end; ask for more, or begin anew", zap.Uint64("steps", l.Steps), zap.String("asked for", end))
	}
}

// end tries to end the run together with all peers of a generation. It returns
// false, without an error, when that one has ended before, somebody has just
// joined, or the peers hold different bits.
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

// exchangeLastReports tells all peers of a generation what this one has after the last step. It returns
// true when all have told the same, and otherwise without an error when another generation
// follows or they make their states equal first.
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
	case retry(ctx, err), mismatched(ctx, gen, err):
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
	mine.StateStep = 0 // an audit has the states that are compared between steps
	return !m.compareReports(gen, mine, all), nil
}

// Save lets one peer write the result when all steps are done. All peers call it after
// their loop: that of rank 0 calls write, and the others wait until it has. If it dies
// before, or cannot write, the next one does. So there is a result as long as anybody lives.
//
// All peers hold the same, and now and then two of them write it, if they lose each other
// just then: a file is best written under another name and renamed, as safetensors.Replace
// does. On a peer whose run is not Complete, as it was drained, Save writes nothing; if all
// peers were, one of them says so.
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
	case !g.Complete() || g.sampler.Calls < g.sampler.Call, // or the group has that behind it
		g.ending.Gone && g.Rank() > 0: // too late to ask the others
		return nil
	case g.ending.Gone:
		return write()
	}
	saves.Ask()
	g.ending.Saving(true)
	defer g.ending.Saving(false)
	if gen := g.current(); gen.comm.Err() != nil { // nobody has missed the ring
		g.node().Renew(gen.view.Epoch)
	}
	return g.save(ctx, write)
}

// save returns when the result is written, and the others know of it if this peer has done that.
func (m *member) save(ctx context.Context, write func() error) error {
	together, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() { m.cancelWithoutRing(together, 2*m.cfg.linger, cancel) })
	defer m.setPhase(m.setPhase(Waiting)) // who waits for long names the one that writes
	saves := &m.ending.Saves
	put := write
	write = func() error {
		defer m.setPhase(m.setPhase(Computing))
		return put()
	}
	for !saves.Over() {
		gen, err := m.sync(together)
		if err == nil && m.sampler.Calls < m.sampler.Call { // the others have heard that it is written, and are in the next loop
			m.views.setLast(nil)
			m.ending.Again()
			return nil
		}
		if err == nil && saves.Mine(gen.rank) {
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
		default: // no ring will follow in which it would hear whether others have written
			return saves.Write(write)
		}
	}
	return nil
}

// errFinal tells those who wait for the end that it has come: another peer has seen
// all peers of a view commit the last step, this one among them.
var errFinal = errors.New("elastic: all peers have committed the last step")

const (
	// lingerTime is how long the peers wait, when all steps are done, for those
	// that were left out and may live: until then somebody has the state for them.
	lingerTime  = 5 * time.Second
	lingerCheck = 50 * time.Millisecond
)

// linger waits for peers that were left out, until each has come back, is proven to
// be dead, or all have had their time; or the generation ends.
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

// noMoreViews takes up why no generation follows.
func (m *member) noMoreViews(err error) error {
	var over *membership.EndedError
	switch {
	case m.ending.Phase() == ending.Complete: // the program asks after the end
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

// hasFinalState reports whether this peer's state is the one that the run ended with: it was
// equal to that of all others in the last view, or one after it.
func (m *member) hasFinalState(e membership.End) bool {
	return m.ending.Phase() != ending.Training && m.sampler.Steps == e.Steps && m.sharedIn.Group == e.Group && m.sharedIn.Epoch >= e.Epoch
}

// leave tells the others. It does not wait long for them: somewhat longer at the end
// of the run, when one that was cut off just then may still have to hear of it.
func (m *member) leave() {
	patience := leaveTimeout
	m.ending.Gone = true
	if m.ending.Run != nil && m.ending.Saves.Written() {
		m.session.Node.Finish(*m.ending.Run)
		patience = max(patience, m.cfg.linger)
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if err := m.session.Node.Leave(ctx); err != nil {
		m.cfg.Logger.Debug("leave", zap.Error(err))
	}
	m.session.Close()
}

// writesFinalCheckpoint reports whether this peer writes the checkpoint of the last step that was committed:
// when it ends well, and when it was told to end at once and could not finish another step.
func writesFinalCheckpoint(m *member, err error) bool {
	told := errors.Is(err, context.Canceled) || errors.Is(err, ErrGrace)
	return (err == nil || errors.Is(err, ErrDrained) || told && !m.replica.applying) &&
		m.current().writesLast(m.ending.Phase() == ending.Drained)
}

// goesOnAt returns the address of a peer that goes on when this one has left; "": none does.
func goesOnAt(m *member) string {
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

// reportEnd tells how this peer ends, and returns what Run does.
func (m *member) reportEnd(err error) error {
	for _, f := range m.features {
		f.close()
	}
	if err != nil && !errors.Is(err, ErrOver) || m.ending.Phase() == ending.Disbanded {
		m.disk.warnLostSteps(m.sampler.Steps, m.current())
	}
	alone := m.ending.Phase() == ending.Alone
	switch {
	case m.ending.Late != nil && (err == nil || errors.Is(err, ErrOver)):
		late := m.ending.Late
		m.cfg.Logger.Warn("came back too late", zap.Uint64("steps", m.sampler.Steps), zap.Error(late))
		m.emit(event.Event{Kind: event.Over, Steps: m.sampler.Steps, Epoch: late.Epoch, Error: late.Error()})
		return nil
	case m.ending.Left() && (err == nil || errors.Is(err, ErrDrained)):
		if m.ending.Phase() != ending.Disbanded {
			gen := m.current()
			m.disk.warnLastWriter(gen)
			for _, f := range m.features {
				f.afterLeave(gen)
			}
		}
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

// failure tells of an error, and whether another peer in the place of this one would fail
// likewise.
func failure(err error) event.Event {
	final := errors.Is(err, errTooFew) || errors.Is(err, ErrGrace) || errors.As(err, new(incompatible))
	return event.Event{Kind: event.Failed, Error: err.Error(), Final: final}
}

// reportDone tells with what this peer ends.
func (m *member) reportDone() error {
	e := event.Event{Kind: event.Done, Steps: m.sampler.Steps, Retries: m.retries}
	if run := m.ending.Run; run != nil {
		e.Group, e.Epoch = run.Group, run.Epoch
	}
	if st := m.sampler.State; st != nil && st.Own > 0 {
		e.Own = m.sampler.Steps + st.Own
	}
	if m.cfg.ReportSteps {
		if err := m.hashState(); err != nil {
			return err
		}
		e.Sum = sumText(m.replica.sum)
	}
	m.emit(e)
	return nil
}

// OnSignal returns a channel for Config.Drain that is closed when one of the
// signals comes. stop ends that; a second signal then does what it always did.
func OnSignal(signals ...os.Signal) (drain <-chan struct{}, stop func()) {
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	context.AfterFunc(ctx, stop)
	return ctx.Done(), stop
}

// echoTime is for how long SIGTERM may come again without meaning more.
const echoTime = 3 * time.Second

// A signalDrain lets this process end in good order when it is told to, by SIGTERM or from a
// terminal by SIGINT: its peer is drained. Who ends a whole host or job tells each process,
// so a peer hears it from the system and again from its launcher: only after a while does
// one more SIGTERM end this process. Who presses Ctrl-C again means it. Where no peer has
// begun there is nothing to keep, and the first one ends this process as ever.
type signalDrain struct {
	drain chan struct{}          // closed when it comes
	peer  atomic.Pointer[member] // of this process, while Run holds it; nil: there is none
	began atomic.Bool            // there was one
}

func drainOnSignal(echo time.Duration) *signalDrain {
	n, heard := &signalDrain{drain: make(chan struct{})}, make(chan os.Signal, 1)
	signal.Notify(heard, os.Interrupt, syscall.SIGTERM)
	go n.watch(heard, echo)
	return n
}

func (n *signalDrain) watch(heard chan os.Signal, echo time.Duration) {
	s, from := <-heard, time.Now()
	if n.peer.Load() != nil || n.began.Load() && s != os.Interrupt {
		signal.Ignore(syscall.SIGPIPE) // who reads what this peer prints may have ended at once
		close(n.drain)
		for again := false; !again; {
			s = <-heard
			since := time.Since(from)
			again = since > echo || s == os.Interrupt && since > echo/10
		}
		if m := n.peer.Load(); m != nil {
			m.disk.warnLostSteps(m.monitor.Committed(), m.current())
		}
	}
	signal.Stop(heard)
	if self, err := os.FindProcess(os.Getpid()); err != nil || self.Signal(s) != nil {
		os.Exit(1)
	}
}

// hold says which peer there is to keep something of, until release is called.
func (n *signalDrain) hold(m *member) (release func()) {
	if n == nil {
		return func() {}
	}
	n.began.Store(true)
	n.peer.Store(m)
	return func() { n.peer.Store(nil) }
}

// watchDrain passes on Config.Drain, and ends a drain that takes too long.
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
