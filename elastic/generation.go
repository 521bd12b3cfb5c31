package elastic

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/session"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"go.uber.org/zap"
)

// A generation is the life of one view.
type generation struct {
	view   membership.View
	rank   int
	comm   *allreduce.Comm
	links  ring.Transport // of its ring, and for direct links
	logger *zap.Logger

	writesCheckpoints bool          // this peer writes its host's checkpoints
	urgent            bool          // training waits for its ring
	extraTime         time.Duration // by which the ring had longer to open, because the machine is busy

	// founding is set on the peers that the group began with: before the first
	// step the state of each is as good as the founder's, should that die.
	founding bool

	participants participants   // in a step; only the training goroutine looks, as at what follows
	reports      reportExchange // how they report to each other after steps
	shared       bool           // they have agreed on state

	used         atomic.Bool // this peer's training has come to it: it ends between two steps
	allHaveState atomic.Bool // all of its peers have had the state
	retired      atomic.Bool // it has ended so
}

// retire ends a generation whose collectives have all ended.
func (gen *generation) retire() {
	gen.retired.Store(true)
	gen.comm.Close()
}

// writesLast reports whether this peer writes the checkpoint of the end. If the ring broke when
// it was about to leave, those who were to go on may be dead: then it does in any case.
func (gen *generation) writesLast(drained bool) bool {
	return gen != nil && (gen.writesCheckpoints || drained && !gen.retired.Load())
}

// log logs a change of the group: as information on one peer only.
func (gen *generation) log(what string, fields ...zap.Field) {
	if gen.rank == 0 {
		gen.logger.Info(what, fields...)
		return
	}
	gen.logger.Debug(what, fields...)
}

// giveUp ends a generation in the middle of a step. The next one finishes it.
func (gen *generation) giveUp(why string) error {
	gen.comm.Close()
	return fmt.Errorf("%w: %s", ring.ErrBroken, why)
}

// views are what this peer knows of its group: the generation in use, and what follows it.
// The rendezvous writes that; the goroutine that trains waits for it, and any other may look.
type views struct {
	mu         sync.Mutex       // guards the fields up to the next blank line
	changed    chan struct{}    // closed and replaced when now, err, ready, out or alone change
	session    *session.Session // this peer under its present ID
	now        *generation      // the newest one
	last       *generation      // the one in which the run has ended; nil: it has not, or without this peer
	err        error            // no generation will follow
	newest     membership.View  // the newest one, whether its ring stands or not; number 0: none yet
	nextReady  uint64           // number of the next view, whose ring stands; 0: none
	notInNext  bool             // the next view is without this peer
	leavers    []string         // those who are not in the next view, as they were asked
	nobodyCame bool             // all others that were to begin have ended before they came

	drained  context.Context // ends when this peer is to leave
	drain    context.CancelFunc
	ended    context.Context // ends when a launcher says that the run has, with a membership.EndedError
	setEnded context.CancelCauseFunc
	common   atomic.Pointer[common] // what a newcomer must have as well; nil: this peer has not trained
	mismatch atomic.Pointer[error]  // why the ring before broke, if peers wanted different things
	excluded atomic.Bool            // the others went on without this peer, and it has not found them again
}

func (v *views) init(s *session.Session) {
	v.session, v.changed = s, make(chan struct{})
	v.drained, v.drain = context.WithCancel(context.Background())
	v.ended, v.setEnded = context.WithCancelCause(context.Background())
}

// notify wakes those who wait for a change. It is called with mu held.
func (v *views) notify() {
	close(v.changed)
	v.changed = make(chan struct{})
}

func (v *views) current() *generation {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.now
}

var noGeneration = generation{rank: -1} // before the first view

// enteredGeneration is standing for the program: who asks where it is wants to be somewhere.
func (v *views) enteredGeneration() *generation {
	gen := v.lastOrCurrent()
	if gen == &noGeneration {
		v.node().Enter()
	}
	return gen
}

// lastOrCurrent returns the generation in which the run has ended, or else the current one.
func (v *views) lastOrCurrent() *generation {
	v.mu.Lock()
	defer v.mu.Unlock()
	return cmp.Or(v.last, v.now, &noGeneration)
}

// setLast keeps the place that this peer has when the run ends; nil: it goes on.
func (v *views) setLast(gen *generation) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.last = gen
}

// newestView returns the newest view.
func (v *views) newestView() membership.View {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.newest
}

func (v *views) node() *membership.Node {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.session.Node
}

func (v *views) id() string { return v.node().ID() }

// await returns the newest generation as soon as its ring stands.
func (v *views) await(ctx context.Context) (*generation, error) {
	for {
		v.mu.Lock()
		gen, err, changed := v.now, v.err, v.changed
		v.mu.Unlock()
		if err != nil {
			return nil, err
		}
		if gen != nil && gen.comm.Err() == nil {
			return gen, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// cancelWithoutRing calls cancel when no ring has stood for so long.
func (v *views) cancelWithoutRing(ctx context.Context, patience time.Duration, cancel func()) {
	tick := time.NewTicker(lingerCheck)
	defer tick.Stop()
	for stood := time.Now(); time.Since(stood) < patience; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if gen := v.current(); gen != nil && gen.comm.Err() == nil {
			stood = time.Now()
		}
	}
	cancel()
}

// hasNext reports whether another generation follows this one.
func (v *views) hasNext(gen *generation) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.now != gen || v.nextReady > 0 || v.notInNext || v.err != nil
}

// setNext says what comes after the generation in use.
func (v *views) setNext(ready uint64, out bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.nextReady != ready || v.notInNext != out {
		v.nextReady, v.notInNext = ready, out
		v.notify()
	}
}

// takeLeavers returns the generation that another one is about to follow, and who has left it as
// it was asked to.
func (v *views) takeLeavers() (gen *generation, left []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	left, v.leavers = v.leavers, nil
	return v.now, left
}

// publish begins a generation, or says why none follows.
func (v *views) publish(gen *generation, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if gen != nil {
		v.now = gen
	}
	v.err = err
	v.notify()
}

// noteLeavers remembers who is not lost: the next view is without them, and they had it
// as well.
func (v *views) noteLeavers(gen *generation) {
	v.mu.Lock()
	defer v.mu.Unlock()
	next := event.Note{Peers: ids(v.newest)}
	next.Compare(ids(gen.view), nil)
	v.leavers = append(v.leavers, next.Lost...)
}

// hasNewcomer reports whether somebody is in a view who is not in the one before.
func hasNewcomer(v, before membership.View) bool {
	return v.Epoch > before.Epoch && slices.ContainsFunc(v.Peers, func(p membership.Peer) bool { return before.Rank(p.ID) < 0 })
}

func ids(v membership.View) []string {
	out := make([]string, len(v.Peers))
	for i, p := range v.Peers {
		out[i] = p.ID
	}
	return out
}
