package elastic

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/secure"
	"github.com/ringrun/ringrun/elastic/internal/session"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
)

// This file is the hand-over between two goroutines. The rendezvous (rendezvous.go) opens a ring for each
// view, the agreed list of peers, and publishes it as a generation. The training goroutine (member.go) waits
// for generations and uses them. The type views holds what the two share.

// A generation is the life of one view: its peers, their open ring, and the steps made on it.
type generation struct {
	view   membership.View
	rank   int
	comm   *allreduce.Comm
	links  ring.Transport // carries the ring, and direct links for the state
	logger *zap.Logger

	opening *session.Opening // knows which links of the ring do not open
	// brokenLink describes a link that keeps another host out of this view, or is "" if this peer knows of none.
	brokenLink string

	writesCheckpoints bool          // this peer has the lowest rank on its host
	urgent            bool          // training is stopped until this ring opens; see rendezvous.urgent
	extraTime         time.Duration // added to the time to open the ring, because the host was busy

	// founding is set on the initial peers of the group. If the founder dies before the first step,
	// the state of any of them can replace the founder's.
	founding bool

	// These belong to the training goroutine.
	participants participants
	reports      reportExchange
	stateSynced  bool          // the peers have made their states equal
	savesCopy    bool          // this peer writes the result too, for a guest with a set of its own
	stepped      bool          // they have committed a step
	demand       demand        // what the sites ask of its sums
	masks        *secure.Masks // nil: sums are open
	leastSets    int           // that a sum must have

	used         atomic.Bool // training has begun on it, so it ends only between two steps
	allHaveState atomic.Bool // newcomers have received the state
	retired      atomic.Bool // it has ended between two steps, and not by a broken ring

	// duplicates are the results of Lockstep.Duplicate. The list is replaced, since other goroutines read it.
	duplicates atomic.Pointer[[]*allreduce.Comm]
}

func (gen *generation) noteDuplicate(comm *allreduce.Comm) {
	all := []*allreduce.Comm{comm}
	if earlier := gen.duplicates.Load(); earlier != nil {
		all = append(all, *earlier...)
	}
	gen.duplicates.Store(&all)
}

// traffic returns the counts of the communicator and of its duplicates.
func (gen *generation) traffic() allreduce.Stats { return gen.addDuplicates(gen.comm.Stats()) }

func (gen *generation) addDuplicates(all allreduce.Stats) allreduce.Stats {
	duplicates := gen.duplicates.Load()
	if duplicates == nil {
		return all
	}

	for _, comm := range *duplicates {
		s := comm.Stats()
		all.Sent += s.Sent
		all.Received += s.Received
		all.SentBodies += s.SentBodies
		all.ReceivedBodies += s.ReceivedBodies
		all.Frames += s.Frames
	}
	return all
}

// founder returns the ID of the peer that founded the group.
func (gen *generation) founder() string {
	id, _, _ := strings.Cut(gen.view.Group, "+") // a last stand (a view without a quorum) appends a suffix
	return id
}

// writesResult reports whether this peer is the first to try Group.Save: the owner's first, if the owner has one.
func (gen *generation) writesResult() bool { return gen.rank == session.FirstOwner(gen.view) }

// retire ends a generation whose collectives have all ended.
func (gen *generation) retire() {
	gen.retired.Store(true)
	gen.comm.Close()
}

// log logs a change of the group: at level info on rank 0, at level debug elsewhere.
func (gen *generation) log(what string, fields ...zap.Field) {
	if gen.rank == 0 {
		gen.logger.Info(what, fields...)
		return
	}
	gen.logger.Debug(what, fields...)
}

// abort closes the ring in the middle of a step. The next generation finishes the step.
func (gen *generation) abort(why string) error {
	gen.comm.Close()
	return fmt.Errorf("%w: %s", ring.ErrBroken, why)
}

// views holds the generation in use and what is known about the next one. The rendezvous writes it, the
// training goroutine waits for changes, and any goroutine may read it.
type views struct {
	mu         sync.Mutex       // guards the fields up to the next blank line
	changed    chan struct{}    // closed and replaced by notify
	session    *session.Session // this peer under its present ID
	now        *generation      // the newest generation
	last       *generation      // the generation in which the run ended with this peer; nil: none
	err        error            // why no generation will follow
	newest     membership.View  // the newest view, whether its ring is open or not
	nextReady  uint64           // number of the next view if its ring is open, else 0
	notInNext  bool             // the next view is without this peer
	leavers    []string         // peers that are not in the next view because they asked to leave
	nobodyCame bool             // all other initial workers exited before they joined

	drained  context.Context // cancelled when this peer is asked to leave
	drain    context.CancelFunc
	ended    context.Context // cancelled with a membership.EndedError when a launcher reports the end of the run
	setEnded context.CancelCauseFunc
	common   atomic.Pointer[common] // what a newcomer must match; nil until this peer has trained
	mismatch atomic.Pointer[error]  // why the last ring broke, if peers called different collectives
	excluded atomic.Bool            // the others went on without this peer, and it has not found them again

	// wentAhead is set if this peer has completed a Save or a Sum without a ring, since it last shared the state.
	wentAhead atomic.Bool
}

func (v *views) init(s *session.Session) {
	v.session, v.changed = s, make(chan struct{})
	v.drained, v.drain = context.WithCancel(context.Background())
	v.ended, v.setEnded = context.WithCancelCause(context.Background())
}

// notify wakes the goroutines that wait on changed. It is called with mu held.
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

// enteredGeneration is lastOrCurrent for Group.Rank, Size and View. A program that calls these before the
// first view may be polling for one, so this peer asks to be admitted.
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

// setLast freezes Group.Rank, Size and View at the end of the run; nil unfreezes them.
func (v *views) setLast(gen *generation) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.last = gen
}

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

// await returns the newest generation as soon as its ring is open.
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

// cancelWithoutRing calls cancel once no ring has been open for the time patience.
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
	v.wentAhead.Store(true)
	cancel()
}

// hasNext reports whether another generation follows this one.
func (v *views) hasNext(gen *generation) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.now != gen || v.nextReady > 0 || v.notInNext || v.err != nil
}

// setNext records what comes after the generation in use.
func (v *views) setNext(ready uint64, out bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.nextReady != ready || v.notInNext != out {
		v.nextReady, v.notInNext = ready, out
		v.notify()
	}
}

// takeLeavers returns the generation that is about to be replaced, and the peers that left it on request.
func (v *views) takeLeavers() (gen *generation, left []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	left, v.leavers = v.leavers, nil
	return v.now, left
}

// publish hands a generation to the training goroutine, or the reason why none follows.
func (v *views) publish(gen *generation, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if gen != nil {
		v.now = gen
	}
	v.err = err
	v.notify()
}

// noteLeavers records the peers of gen that the next view lacks. gen ends between two steps, so they are
// reported as having left, not as lost.
func (v *views) noteLeavers(gen *generation) {
	v.mu.Lock()
	defer v.mu.Unlock()
	next := event.Note{Peers: ids(v.newest)}
	next.Compare(ids(gen.view), nil)
	v.leavers = append(v.leavers, next.Lost...)
}

// hasNewcomer reports whether a later view has a peer that the earlier one lacks.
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
