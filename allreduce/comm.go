// Package allreduce combines the vectors of all peers of a ring, and moves
// bytes between them.
//
//	c := allreduce.New(r, allreduce.Config{})
//	defer c.Close()
//	err := c.AllReduce(ctx, allreduce.Of(gradients), allreduce.Mean)
//
// Every peer must call the same collectives in the same order; where they do
// not, all of them get ErrMismatch, which says who wanted what. Several
// collectives may be in progress:
//
//	w1 := c.Start(allreduce.Of(x), allreduce.Sum)
//	w2 := c.Start(allreduce.Of(y), allreduce.Sum)
//	err := errors.Join(w1.Wait(ctx), w2.Wait(ctx))
//
// Where all peers end with the same vector they hold equal bits, whatever the
// transport, the number of lanes and the size of the frames; with a lossy codec
// too.
//
// Lanes lead to the next peer, so everything is passed on from peer to peer;
// where the ring has chords, small vectors take those. For a vector of S bytes,
// or parts or blocks of S bytes together, and n peers:
//
//	                            steps     bytes that a peer sends
//	AllReduce, Ring             2(n-1)    2(n-1)/n S
//	AllReduce, Exchange         n-1       (n-1)S
//	AllReduce, Dissemination    log2 n    (n-1)S
//	AllReduce, TwoLevel                   2(g-1)/g S from each of g hosts
//	AllReduce, Direct           2         2(n-1)/n S
//	ReduceScatter, AllGather    n-1       (n-1)/n S
//	Broadcast, Reduce           n-1       S, but for the last one
//	Scatter, GatherTo           n-1       (n-1)/n S next to the root, less further on
//	AllToAll                    n-1       (n-1)/2 S
//	Gather                      n-1       all blobs but the next peer's
//	Send, Recv                  n         S, if it is between them
//	Barrier                     n-1       empty frames; with chords log2 n
//
// Where peers share the memory of a host AllReduce, ReduceScatter, AllGather,
// Broadcast, Gather and Barrier send nothing, unless there is a codec.
//
// Steps overlap: a frame goes on the moment it is merged, so a long vector takes
// the time of its bytes, and the steps only that of their frames.
//
// # How it works
//
// The usual path is that of a gradient between hosts, in five files:
//
//	comm.go      Start makes an allReduce, which is a Work; Wait returns when it has ended
//	engine.go    begin gives the work its number, and launch starts it on the lanes
//	ringflow.go  the ring algorithm; takeRaw adds a chunk that arrives to this peer's own
//	queue.go     sends a lane's frames to the next peer
//	lane.go      receives frames, and gives each to the work that it belongs to
//
// The addition itself is Reduction.Merge in internal/reduce, over the loops of internal/simd.
//
// All other files are beside that path. collective.go says what a new collective needs; parts.go,
// broadcast.go, gather.go, alltoall.go and message.go have those that are no all-reduce, and scaled.go and
// many.go its variants. The files algorithm_… have other ways to all-reduce, among which algorithm.go chooses.
// Where peers share memory board.go takes the place of the lanes, and where links can be polled poll.go that of
// their goroutines. group.go has groups of peers, and mismatch.go what happens when peers disagree.
package allreduce

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/allreduce/internal/reduce"
	"github.com/ringrun/ringrun/ring"
)

// Config holds the options of a Comm. It must be alike on all peers.
type Config struct {
	// Codec encodes the vectors of collectives that reduce, and if it is lossless those
	// of AllGather; nil is Raw. Everything else is sent as it is.
	Codec Codec
	// Pack compresses raw vectors between hosts or sites (see TwoLevel) where Tune has found
	// the links to be slower than compression. It must be lossless. Default: none.
	Pack Codec
	// InFlightBytes bounds the vectors on which collectives work at the same
	// time; further ones wait. One alone may be larger. It also bounds what is
	// buffered for collectives that a faster peer has started and this one has
	// not. Default 64 MiB.
	InFlightBytes int
	// SmallBytes is the largest vector that more than two peers all-reduce by
	// sending all vectors whole, as long as Tune has not measured when that pays:
	// it saves steps, and sends (n-1)(1-2/n) times the vector more, which pays
	// while the vector takes less time on a link than a step does: 6 KB at 1 Gbit/s
	// and 50 µs. Default 0: every peer sends 2(n-1)/n of the vector. The bits are
	// the same.
	SmallBytes int
	// Trace is told of this peer's collectives; it may differ between peers. Default: none.
	Trace *Trace
}

// Comm runs collectives over one ring, and dies with it.
type Comm struct {
	*engine
	*groups
	config Config
	codec  Codec
}

// New returns a Comm over r, which it owns from now on: Close closes it.
func New(r *ring.Ring, cfg Config) *Comm {
	c := &Comm{engine: new(engine), config: cfg, codec: cfg.Codec}
	c.groups = &groups{comm: c, root: c, grouping: make(chan struct{}, 1)}
	if c.codec == nil {
		c.codec = Raw
	}
	c.open(r, cfg)
	return c
}

// With returns the same Comm, but with another codec for the collectives started on it;
// nil is Raw. It costs next to nothing, and need not be closed. All peers use the same
// codec for the same collective, or get ErrMismatch. Groups have that of Config.
func (c *Comm) With(codec Codec) *Comm {
	if codec == nil {
		codec = Raw
	}
	return &Comm{engine: c.engine, groups: c.groups, config: c.config, codec: codec}
}

// codecFor returns the codec for elements of the type, nil if they are sent raw.
func (c *Comm) codecFor(t Type) Codec {
	if c.codec.ID() == Raw.ID() || !c.codec.Supports(t) {
		return nil
	}
	return c.codec
}

// Close says goodbye to the neighbours and ends everything that is in progress,
// here and in groups, with an error. A collective that has ended here is not disturbed elsewhere.
func (c *Comm) Close() error {
	c.note(fmt.Errorf("%w: closed", ring.ErrBroken))
	if c.making.Load() > 0 { // others wait for links to this peer: a goodbye would not end that
		c.ring.Fail(codeFault, "closed while a group was made")
	}
	err := c.ring.Close()
	<-c.ended
	c.closeGroups()
	return err
}

// AllReduce replaces x by the combination of the x of all peers. When ctx ends
// early the ring is broken, because no peer can withdraw from a collective alone.
//
// Chunk i of the vector, see ring.Chunk, is combined in the order i+1, i+2, …, i
// by whatever algorithm but TwoLevel, for whose order see algorithm_hierarchy.go.
func (c *Comm) AllReduce(ctx context.Context, x Vector, op Op) error {
	if err := checkOp("all-reduce", x, op); err != nil {
		return err
	}
	if c.sharesMemory(c.codecFor(x.typ)) {
		if ok, err := c.boardQueue.allReduce(ctx, x, op); ok {
			return err
		}
	}
	return c.run(ctx, c.allReduce(x, op))
}

// Start begins an all-reduce of x, which belongs to the Work until it is done.
// It does not wait for anything. Works are numbered in the order of the calls,
// which must be the same on all peers.
func (c *Comm) Start(x Vector, op Op) *Work {
	if err := checkOp("all-reduce", x, op); err != nil {
		return c.refuse(err)
	}
	return c.start(c.allReduce(x, op))
}

// Work is a collective in progress.
type Work struct {
	e         *engine
	of        collective
	head      ring.Header // what all peers must agree on; every frame carries it
	x         Vector
	codec     Codec            // nil: raw
	costs     *Costs           // of its links; nil: those of e
	rest      Vector           // gets what the codec leaves out; empty: nobody wants it
	reduction reduce.Reduction // only of collectives that reduce
	algorithm Algorithm        // Shared: in memory that all peers share; Auto until the work has its number, and for what has no choice
	bytes     int              // what it counts for in Config.InFlightBytes
	frame     int              // how many elements fit a frame
	after     func()           // called on success, before the work is done
	traced    traced           // see Trace
	poller    poller           // used by the goroutine that waits for it, see poll.go

	pending int // events until it is done: two for each flow, its last frame sent and its last received; guarded by e.mu
	done    chan struct{}
	err     error     // set before done is closed
	ended   time.Time // likewise
}

// Done returns a channel that is closed when the work has ended, well or not.
func (w *Work) Done() <-chan struct{} { return w.done }

// Wait waits for the end of the work. When ctx ends before, the ring is broken:
// all works in progress and all later calls fail, on all peers.
func (w *Work) Wait(ctx context.Context) error {
	if w.isDone() {
		return w.err
	}
	w.e.mu.Lock()
	polls := w.poller.tryPoll(ctx, w)
	w.e.mu.Unlock()
	if polls {
		w.poller.poll(ctx)
	}
	select {
	case <-w.done:
	case <-ctx.Done():
		w.giveUp(ctx)
		<-w.done // now soon: a broken ring wakes everybody
	}
	return w.err
}

func (w *Work) isDone() bool {
	select {
	case <-w.done:
		return true
	default:
		return false
	}
}

func (w *Work) giveUp(ctx context.Context) {
	w.e.fail(codeCanceled, fmt.Errorf("%s given up: %w", w.of.title(), context.Cause(ctx)))
}

// Ended returns when the work ended. It is only known when Done is closed.
func (w *Work) Ended() time.Time { return w.ended }

func (w *Work) end(err error) {
	w.err = err
	w.ended = time.Now()
	w.e.traceEnd(w, w.ended, err)
	close(w.done)
}

// complete ends a work that went well.
func (w *Work) complete() {
	if w.after != nil {
		w.after()
	}
	w.end(nil)
}

// alone completes a work in a ring of one peer, where only scaling is left to do.
func (w *Work) alone() {
	if w.reduction.Scaled {
		w.reduction.Enter(w.x.Bytes())
		w.reduction.Leave(w.x.Bytes())
	}
	w.complete()
}

// A Trace is told of the collectives of a Comm, but not of those of its groups, nor
// of messages. Its functions are called from several goroutines, and may be called
// while the Comm holds its lock: they must not wait, and must not call the Comm.
type Trace struct {
	// Begins is called when a collective has its number. Done is called if it
	// returns a tag other than 0, with that tag.
	Begins func(kind string) (tag uint64)
	// Done is called when the collective has ended, well or not. Called for many
	// of them it need not be in order.
	Done func(tag uint64, e Event)
}

// An Event is a collective that has ended.
type Event struct {
	Seq          uint32 // alike on all peers
	Kind         string // such as "all-reduce"
	Bytes        int    // of this peer's vector
	Algorithm    Algorithm
	Began, Ended time.Time
	Err          error
}

// traced is what a Work that is traced remembers.
type traced struct {
	tag   uint64
	began time.Time
}

// traceBegin tells the Trace of a work that has its number.
func (e *engine) traceBegin(w *Work) {
	w.traced = traced{}
	if e.trace == nil {
		return
	}
	name, _ := w.of.names()
	if tag := e.trace.Begins(name); tag != 0 {
		w.traced = traced{tag, time.Now()}
	}
}

// traceEnd tells the Trace that the work has ended.
func (e *engine) traceEnd(w *Work, ended time.Time, err error) {
	if w.traced.tag == 0 {
		return
	}
	tag := w.traced.tag
	w.traced.tag = 0
	name, _ := w.of.names()
	e.trace.Done(tag, Event{
		Seq: w.head.Seq, Kind: name, Bytes: w.bytes, Algorithm: w.algorithm,
		Began: w.traced.began, Ended: ended, Err: err,
	})
}

// Stats counts what went over the wire.
type Stats struct {
	Sent, Received             uint64 // bytes, headers included
	SentBodies, ReceivedBodies uint64 // bytes without headers
	Frames                     uint64 // sent
}

type counters struct {
	sent, received             atomic.Uint64 // bytes of bodies
	sentFrames, receivedFrames atomic.Uint64
	shared                     atomic.Uint64 // bytes in memory that others share, both ways
}

// Stats returns the counts since New. Heartbeats are not in them.
func (e *engine) Stats() Stats {
	shared := e.stats.shared.Load()
	sent, received := e.stats.sent.Load()+shared, e.stats.received.Load()+shared
	frames := e.stats.sentFrames.Load()
	return Stats{
		Sent:           sent + frames*ring.HeaderBytes,
		Received:       received + e.stats.receivedFrames.Load()*ring.HeaderBytes,
		SentBodies:     sent,
		ReceivedBodies: received,
		Frames:         frames,
	}
}
