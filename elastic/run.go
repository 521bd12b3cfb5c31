// Package elastic trains on a group of peers that may change at any moment.
//
// Run joins the group and calls the training function once. Inside, two calls
// matter: Shards yields the samples of each step, and Mean ends it:
//
//	elastic.Run(ctx, cfg, func(ctx context.Context, g *elastic.Group) error {
//		g.SetState(model)
//		for shard, err := range g.Shards(ctx, samples) {
//			if err != nil {
//				return err
//			}
//			… add to a gradient what shard.Samples say …
//			if err := elastic.Mean(ctx, g, gradient, update); err != nil {
//				return err
//			}
//		}
//		return nil
//	})
//
// Mean calls Group.Commit, which lets a program reduce in its own way, as
// gorgonia_bridge does. Package loop needs no callbacks.
//
// A generation is the life of one view: view, ring, shared state, steps. When a
// link breaks or the view changes, the generation ends and the next one begins;
// why it ended never matters. All of that happens inside Shards and Commit, so
// the loop does not notice. A step that was interrupted is finished by those who
// are left, with the gradients they still hold.
//
// To read the code, begin with the core:
//
//	commit.go      a step: Shards yields the samples, Commit reduces the gradients and applies them
//	reports.go     after a step: the peers exchange reports, and may change to the next view
//	member.go      a new generation: the peers exchange statuses (status.go), and those that lack
//	               the state (state.go) get it
//	rendezvous.go  a view becomes a ring (tuner.go), and then a generation (generation.go)
//	end.go         the peers end the run together
//
// Package internal/sampler decides which samples a step has. features.go lists the optional features, each in
// a file of its own. observe.go, inspect.go and stall.go report to the outside.
package elastic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/ending"
	"github.com/ringrun/ringrun/elastic/internal/session"
	"github.com/ringrun/ringrun/elastic/internal/transfer"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/shm"
)

// State is what all peers must hold in common and a newcomer lacks: parameters,
// solver state, and so on. Equal states must save to equal bytes. Load takes over
// all that it reads, or fails and changes nothing.
type State interface {
	Save(w io.Writer) error
	Load(r io.Reader) error
}

// hasRun is set once this process has joined as the peer that its launcher describes.
var hasRun atomic.Bool

var errTwice = errors.New("elastic: Run is called a second time in this process, but its launcher has started one run, and the peers find each other only once. " +
	"For several trainings, as for folds or rates, start a run for each: for r in 0.1 0.01; do ringrun -n 4 ./prog -lr $r; done")

// Run joins the group, calls train, and leaves. It returns the error of train,
// or why the group could not be joined. When train returns nil, Run first waits
// until all peers have committed the last step, and some seconds for one that was
// left out and may come back for it.
//
// Run returns nil, too, when this peer was drained, or came when the run had ended
// already: then its state is not that of the end, and Group.Drained is true. See
// Config.DrainFails.
//
// A peer that the others have given up, because it did not answer in time,
// joins them again under a new ID; train does not notice more than a pause.
func Run(ctx context.Context, cfg Config, train func(ctx context.Context, g *Group) error) error {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return err
	}
	cfg.Membership.ID = cmp.Or(cfg.Membership.ID, fmt.Sprintf("peer-%08x", rand.Uint32()))
	w := newMonitor(&cfg)
	defer w.box.Close()
	defer w.box.Panicked()
	choice, err := compress.NewChoice(cfg.Codec, w.codecChanged)
	if err != nil {
		return err
	}
	in := newInspector(w)
	cfg.Membership.Control, cfg.Membership.Held = in.mux, true
	arena := session.NewArena(cfg.Transport, cfg.Logger)
	if arena != nil {
		defer arena.Close()
	}
	if cfg.launched && hasRun.Swap(true) {
		w.Emit(failure(errTwice))
		return errTwice
	}
	w.Emit(event.Event{Kind: event.Joining, ID: cfg.Membership.ID})
	s, err := session.Join(ctx, cfg.session(), arena)
	if err != nil {
		if cfg.launched { // it may try again
			hasRun.Store(false)
		}
		w.Emit(failure(err))
		return err
	}
	w.Emit(event.Event{Kind: event.Listening, ID: s.Node.ID(), Addr: s.Node.Addr()})
	g := newGroup(cfg, w, s, arena, choice)
	defer cfg.signals.hold(&g.member)()
	in.group.Store(g)
	ctx, cancel := context.WithCancelCause(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		m := rendezvous{cfg: cfg, comm: allreduce.Config{Codec: choice.Codec(), Pack: new(codec.Zstd), SmallBytes: smallBytes}, arena: arena, monitor: w, views: &g.views, over: g.ending.Over}
		m.manage(ctx)
	})
	running.Go(func() { g.watchDrain(ctx, cancel) })
	running.Go(func() { g.watchStalls(ctx) })
	stop := record(ctx, &g.member)
	running.Go(func() { in.servePages(ctx, g) })
	g.setPhase(Computing) // the program may read its data, or build its model
	err = train(ctx, g)
	if err == nil {
		err = g.endPasses(ctx)
	}
	if err == nil {
		err = g.finish(ctx)
	}
	if cause := context.Cause(ctx); cause != nil && (errors.Is(cause, ErrGrace) || errors.Is(err, ring.ErrBroken)) && err != nil {
		err = cause // the ring has only been closed for that
	}
	cancel(nil)
	running.Wait()
	g.disk.close(&g.member, writesFinalCheckpoint(&g.member, err))
	err = g.reportEnd(err)
	stop()
	g.setPhase(Waiting)
	w.Trace.End()
	g.leave()
	return err
}

// freshID returns a new ID for a peer that starts anew.
func freshID(old string) string {
	if i := strings.LastIndexByte(old, '-'); i >= 0 {
		old = old[:i]
	}
	return fmt.Sprintf("%s-%04x", old, rand.N(1<<16))
}

const (
	openTimeout     = 5 * time.Second  // for a ring of peers that are all alive; see openTime
	openEach        = openTimeout / 50 // more for each of them
	measureTimeout  = 30 * time.Second // for the measurements on a new ring
	expectTimeout   = 20 * time.Second // from one of the first peers to the next; see quietTime
	openAttempts    = 4                // times openTime, for a peer that never had one
	longestStartup  = 10 * time.Minute // see quietTime
	longestCrowding = time.Minute
	leaveTimeout    = 2 * time.Second
	partTimeout     = time.Second
	confirmTime     = 100 * time.Millisecond

	smallBytes = 4 << 10 // see allreduce.Config
)

// openTime is how long the ring of so many peers may take to open on a machine that is not busy.
func openTime(peers int) time.Duration { return openTimeout + time.Duration(peers)*openEach }

// A Group is this peer's place among the others while it trains. Its methods
// are for the goroutine that trains, except where they say otherwise.
type Group struct {
	member
	arena *shm.Arena // nil where there is no shared memory

	mean    any // the buffer of Mean
	spoiled int // steps whose gradients were not finite
}

func newGroup(cfg Config, w *monitor, s *session.Session, arena *shm.Arena, choice *compress.Choice) *Group {
	g := &Group{arena: arena, member: member{cfg: cfg, monitor: w, ending: ending.State{Logger: cfg.Logger}, disk: newDisk(cfg, w.Emit)}}
	_ = g.sampler.Parts.SetSpec(cfg.Shares) // checked before
	g.views.init(s)
	g.replica = replica{sampler: &g.sampler, logger: cfg.Logger, choice: choice}
	g.switchOn()
	g.mover = transfer.Mover{Save: g.replica.save, Load: g.replica.load, Logger: cfg.Logger}
	return g
}

// SetState says what the peers hold in common. It is called once, before the
// first Shards or Commit.
func (g *Group) SetState(st State) { g.replica.state = st }

// State returns what SetState was given, or nil.
func (g *Group) State() State { return g.replica.state }

// SetDigest gives bytes that describe this peer's model, and a function that
// compares those of all peers, in rank order. It runs whenever the group has
// changed, before any state is loaded; its error ends training on all peers.
func (g *Group) SetDigest(mine []byte, check func(ids []string, all [][]byte) error) {
	g.replica.model = fingerprint{mine, check}
}

// SetDataDigest is Group.SetDigest for the samples. A newcomer with other samples is not admitted, and a
// checkpoint of other samples is refused; check then gets "the checkpoint" and "this peer" as IDs. Package
// data calls it for its sets, and has a Digest for data that a program reads itself.
func SetDataDigest(g *Group, mine []byte, check func(ids []string, all [][]byte) error) {
	g.replica.data = fingerprint{mine, check}
}

// Method returns the compression method that Config.Codec names, or nil if gradients are reduced like any
// vector, with the codec of the communicator. The reduce function calls Sum after the last pass; Commit keeps
// the residuals.
func (g *Group) Method() compress.Method { return g.replica.choice.Method() }

// Choice returns how the gradients of this step travel. A reduce function that uses no Method calls Look on
// the sums when that is due, so that no codec loses too much for long.
func (g *Group) Choice() *compress.Choice { return g.replica.choice }

// Rank returns this peer's place in the current view, and -1 before the first. When
// the run has ended, it stays what it was then, though others leave. It may be
// called from any goroutine, as may Size and View.
func (g *Group) Rank() int { return g.enteredGeneration().rank }

// Size returns the number of peers in the current view.
func (g *Group) Size() int { return len(g.enteredGeneration().view.Peers) }

// View returns the number of the current view. Each view has a greater one than those
// before it.
func (g *Group) View() uint64 { return g.enteredGeneration().view.Epoch }

// Epoch returns the number of the current view.
//
// Deprecated: use View. An epoch is a walk through the data, as in [Shard].
func (g *Group) Epoch() uint64 { return g.View() }

// Steps returns the number of steps committed since the run began.
func (g *Group) Steps() uint64 { return g.sampler.Steps }

// OwnSteps returns how many steps each peer has taken since the run began, in those that the
// group has committed; without local steps it is Steps.
func (g *Group) OwnSteps() uint64 {
	if l := g.sampler.State; l != nil {
		return g.sampler.Steps + l.Own
	}
	return g.sampler.Steps * uint64(max(g.cfg.Local, 1))
}

// Alloc returns zeros, aligned to 64 bytes at least, for vectors that are
// reduced often: gradients, say. Where all peers share one host's memory, a
// vector in it is reduced where it lies, two to four times as fast as elsewhere.
// It is ordinary memory where there is no shared memory, or no more. It outlives
// generations, and the Group. Alloc and Free may be called from any goroutine.
func (g *Group) Alloc(bytes int) []byte {
	if g.arena != nil {
		if b, err := g.arena.Alloc(bytes); err == nil {
			return b
		}
	}
	const align = 64
	b := make([]byte, bytes+align-1)
	at := -uintptr(unsafe.Pointer(&b[0])) & (align - 1)
	return b[at : int(at)+bytes : int(at)+bytes]
}

// Free takes back what Alloc has returned; memory that is not freed is kept to
// the end of the process. No collective may work on it. Nothing may use it
// afterwards: unlike other memory it may be given to somebody else at once.
func (g *Group) Free(b []byte) {
	if g.arena != nil {
		g.arena.Free(b)
	}
}
