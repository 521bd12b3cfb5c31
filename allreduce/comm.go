// Package allreduce implements collectives (all-reduce, broadcast, gather, …) and
// point-to-point messages among the peers of a ring.
//
// This package serves ringrun itself, and programs that call collectives directly.
//
// A typical use:
//
//	c := allreduce.New(r, allreduce.Config{})
//	defer c.Close()
//	err := c.AllReduce(ctx, allreduce.Of(gradients), allreduce.Mean)
//
// Every peer must call the same collectives in the same order. Otherwise all peers
// get ErrMismatch, which names the calls that differ. Several collectives may be
// in progress at once:
//
//	w1 := c.Start(allreduce.Of(x), allreduce.Sum)
//	w2 := c.Start(allreduce.Of(y), allreduce.Sum)
//	err := errors.Join(w1.Wait(ctx), w2.Wait(ctx))
//
// When a collective gives all peers the same vector, their results are bitwise equal,
// whatever the transport, the number of lanes and the frame size, even with a lossy codec.
//
// Data travels in frames over lanes: a lane is a link to the next peer and a link from
// the previous one. If the ring has chords, lanes to the peers 2, 4, 8, … ranks ahead,
// small vectors use those. For n peers and S bytes (of the vector, or of all its parts):
//
//	                            steps     bytes that a peer sends
//	AllReduce, Ring             2(n-1)    2(n-1)/n S
//	AllReduce, Exchange         n-1       (n-1)S
//	AllReduce, Dissemination    log2 n    (n-1)S
//	AllReduce, TwoLevel                   2(g-1)/g S from each of g hosts
//	AllReduce, Direct           2         2(n-1)/n S
//	ReduceScatter, AllGather    n-1       (n-1)/n S
//	Broadcast, Reduce           n-1       S, except for the last peer
//	Scatter, GatherTo           n-1       (n-1)/n S next to the root, less further on
//	AllToAll                    n+1       (n-1)/n S; without shortcuts (n-1)/2 S
//	Gather                      n-1       all blobs but the next peer's
//	Send, Recv                  2         S; without a shortcut also each peer in between
//	Barrier                     n-1       empty frames; with chords log2 n
//
// A shortcut is a direct lane that two peers open in the background when they first exchange a
// message or a block of an all-to-all. Where the network allows none, the data takes the ring.
//
// If all peers share the memory of one host, AllReduce, ReduceScatter, AllGather,
// Broadcast, Gather and Barrier send nothing, unless there is a codec.
//
// Steps are pipelined: a frame is forwarded as soon as it is merged, so each step adds
// the latency of one frame, not of a whole chunk.
//
// # How it works
//
// The usual path is that of a gradient between hosts, in five files:
//
//	comm.go      Start creates an allReduce, which is a Work; Wait returns when it has ended
//	engine.go    begin gives the work its sequence number, and launch starts it on the lanes
//	ringflow.go  the ring algorithm; takeRaw adds a chunk that arrives to this peer's own
//	queue.go     sends a lane's frames to the next peer
//	lane.go      receives frames, and dispatches each to its work
//
// The addition itself is Reduction.Merge in internal/reduce, over the loops of internal/simd.
//
// collective.go defines the interface of a collective. parts.go, broadcast.go, gather.go, alltoall.go and
// message.go implement the other operations; scaled.go and many.go implement variants of all-reduce.
// algorithm.go chooses between the ring algorithm and those in the files algorithm_…, and order.go says
// in which order they add.
// board.go replaces the lanes when peers share memory, and poll.go replaces the lanes' goroutines when links
// can be polled. swap.go is a fast path for short vectors between two peers. shortcut.go opens shortcuts.
// group.go creates subgroups of peers, and mismatch.go reports ErrMismatch.
package allreduce

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/allreduce/internal/reduce"
	"github.com/ringrun/ringrun/ring"
)

// Config holds the options of a Comm. It must be the same on all peers.
type Config struct {
	// Codec encodes the vectors of reducing collectives and, if it is lossless, those
	// of AllGather; nil means Raw. All other data is sent unencoded.
	Codec Codec
	// Pack compresses raw vectors between hosts or sites (see TwoLevel) where Tune has found
	// the links to be slower than compression. It must be lossless. Default: none.
	Pack Codec
	// InFlightBytes limits the total size of the collectives that run at the same
	// time; further ones wait. A single collective may exceed it. It also limits the
	// frames buffered for collectives that a faster peer has started and this peer
	// has not. Default 64 MiB.
	InFlightBytes int
	// SmallBytes is the largest vector that more than two peers all-reduce by sending
	// whole vectors (Exchange, Dissemination), until Tune has measured the threshold.
	// That saves steps but sends (n-1)(1-2/n) more vectors, so it pays while a vector's
	// transfer time is below the latency of a step: 6 KB at 1 Gbit/s and 50 µs.
	// Default 0: every peer sends 2(n-1)/n of the vector. The result is the same.
	SmallBytes int
	// Trace receives this peer's collectives; it may differ between peers. Default: none.
	Trace *Trace
}

// Comm is a communicator: it runs collectives over one ring, and fails for good when that ring breaks.
type Comm struct {
	*engine
	*groups
	config Config
	codec  Codec
}

// New returns a Comm over r. The Comm owns r, and Close closes it.
func New(r *ring.Ring, cfg Config) *Comm {
	c := &Comm{engine: new(engine), config: cfg, codec: cfg.Codec}
	c.groups = &groups{comm: c, root: c, grouping: make(chan struct{}, 1)}
	if c.codec == nil {
		c.codec = Raw
	}
	c.open(r, cfg)
	return c
}

// With returns a handle to the same Comm whose collectives use another codec; nil means Raw.
// It is cheap, and need not be closed. All peers must use the same codec for the same
// collective, or they get ErrMismatch. Groups use Config.Codec.
func (c *Comm) With(codec Codec) *Comm {
	if codec == nil {
		codec = Raw
	}
	return &Comm{engine: c.engine, groups: c.groups, config: c.config, codec: codec}
}

// Codec returns the codec of this handle's collectives.
func (c *Comm) Codec() Codec { return c.codec }

// codecFor returns the codec for elements of the type, nil if they are sent raw.
func (c *Comm) codecFor(t Type) Codec {
	if c.codec.ID() == Raw.ID() || !c.codec.Supports(t) {
		return nil
	}
	return c.codec
}

// Close shuts the ring down in an orderly way and fails all works in progress, in this Comm
// and its groups. Other peers can still finish a collective that has already ended on this peer.
func (c *Comm) Close() error {
	c.setErr(fmt.Errorf("%w: closed", ring.ErrBroken))
	if c.making.Load() > 0 { // others wait for a link to this peer; an orderly close would not wake them
		c.ring.Fail(codeFault, "the communicator was closed while a group was being created")
	}
	err := c.ring.Close()
	<-c.ended
	c.closeGroups()
	return err
}

// Abort breaks the ring, so that all works of all peers fail with the text of cause. After Close, in contrast,
// only the works that need this peer fail. The Comm must still be closed.
func (c *Comm) Abort(cause error) { c.fail(codeCanceled, cause) }

// AllReduce replaces x by the reduction, with op, of the x of all peers. If ctx ends
// first the ring breaks, because a single peer cannot withdraw from a collective.
//
// Chunk i of the vector (see ring.Chunk) is reduced in the rank order i+1, i+2, …, i
// by every algorithm except TwoLevel; see Order.
func (c *Comm) AllReduce(ctx context.Context, x Vector, op Op) error {
	if err := checkOp("all-reduce", x, op); err != nil {
		return err
	}
	switch codec := c.codecFor(x.typ); {
	case c.sharesMemory(codec):
		if ok, err := c.boardQueue.allReduce(ctx, x, op); ok {
			return err
		}
	case codec == nil:
		if ok, err := c.trySwap(ctx, x, op); ok {
			return err
		}
	}
	return c.run(ctx, c.allReduce(x, op))
}

// Start begins an all-reduce of x and returns without blocking. The caller must not
// touch x until the Work is done. Works are numbered in the order of the calls,
// which must be the same on all peers.
func (c *Comm) Start(x Vector, op Op) *Work {
	if err := checkOp("all-reduce", x, op); err != nil {
		return c.refuse(err)
	}
	return c.start(c.allReduce(x, op))
}

// Work is a collective in progress.
type Work struct {
	e          *engine
	collective collective  // the collective that embeds this Work
	head       ring.Header // what all peers must agree on; every frame carries it
	x          Vector
	from       Vector           // the input of an all-reduce whose result goes to x; empty: x is both. See newInto
	codec      Codec            // nil: raw
	costs      *Costs           // of its links; nil: those of e
	rest       Vector           // receives the residual of a lossy codec; empty: not wanted
	reduction  reduce.Reduction // only of collectives that reduce
	algorithm  Algorithm        // Auto until the work is numbered, and for collectives without a choice
	bytes      int              // counted against Config.InFlightBytes
	frame      int              // how many elements fit a frame
	after      func()           // called on success, before the work is done
	traced     traced           // see Trace
	poller     poller           // used by the goroutine that waits for it, see poll.go

	pending int // events left until it is done: per flow, last frame sent and last received; guarded by e.mu
	done    chan struct{}
	err     error     // set before done is closed
	ended   time.Time // likewise
}

// Done returns a channel that is closed when the work has succeeded or failed.
func (w *Work) Done() <-chan struct{} { return w.done }

// Wait blocks until the work has ended. If ctx ends first the ring breaks:
// all works in progress and all later calls fail, on all peers.
//
// A dead or silent peer breaks the ring, which ends the wait. A peer that sends heartbeats and never starts the
// collective does not, so ctx needs a deadline if that can happen.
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
		<-w.done // does not take long: a broken ring ends all works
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
	w.e.fail(codeCanceled, fmt.Errorf("%s given up: %w", w.collective.title(), context.Cause(ctx)))
}

// Ended returns the time at which the work ended. It is valid only after Done is closed.
func (w *Work) Ended() time.Time { return w.ended }

func (w *Work) end(err error) {
	w.err = err
	w.ended = time.Now()
	w.e.traceEnd(w, w.ended, err)
	close(w.done)
}

// complete ends a work successfully.
func (w *Work) complete() {
	if w.after != nil {
		w.after()
	}
	w.end(nil)
}

// completeAlone completes a work in a ring of one peer, where only scaling is left to do.
func (w *Work) completeAlone() {
	if w.reduction.Scaled {
		w.reduction.Enter(w.x.Bytes())
		w.reduction.Leave(w.x.Bytes())
	}
	w.complete()
}

// A Trace holds callbacks for the collectives of a Comm; groups and messages are not
// traced. The callbacks are called from several goroutines, possibly while the Comm
// holds its lock: they must not block, and must not call the Comm.
type Trace struct {
	// Begins is called when a collective gets its sequence number. If it returns
	// a nonzero tag, Done is later called with that tag.
	Begins func(kind string) (tag uint64)
	// Done is called when the collective has succeeded or failed, not necessarily
	// in the order of the calls to Begins.
	Done func(tag uint64, e Event)
}

// An Event is a collective that has ended.
type Event struct {
	Seq          uint32 // sequence number, the same on all peers
	Kind         string // such as "all-reduce"
	Bytes        int    // of this peer's vector
	Algorithm    Algorithm
	Began, Ended time.Time
	Err          error
}

// traced is the tracing state of a Work.
type traced struct {
	tag   uint64
	began time.Time
}

// traceBegin calls Trace.Begins for a work that has been numbered.
func (e *engine) traceBegin(w *Work) {
	w.traced = traced{}
	if e.trace == nil {
		return
	}
	name, _ := w.collective.names()
	if tag := e.trace.Begins(name); tag != 0 {
		w.traced = traced{tag, time.Now()}
	}
}

// traceEnd calls Trace.Done if the work is traced.
func (e *engine) traceEnd(w *Work, ended time.Time, err error) {
	if w.traced.tag == 0 {
		return
	}
	tag := w.traced.tag
	w.traced.tag = 0
	name, _ := w.collective.names()
	e.trace.Done(tag, Event{
		Seq: w.head.Seq, Kind: name, Bytes: w.bytes, Algorithm: w.algorithm,
		Began: w.traced.began, Ended: ended, Err: err,
	})
}

// Stats counts the traffic of a Comm.
type Stats struct {
	Sent, Received             uint64 // bytes, headers included
	SentBodies, ReceivedBodies uint64 // bytes without headers
	Frames                     uint64 // sent

	// SentWithin is the part of Sent that TwoLevel has sent within this peer's host or site.
	SentWithin uint64
}

// Stats returns the counts since New, excluding heartbeats. They include the groups through which TwoLevel sends, but
// not those that the caller has made.
func (e *engine) Stats() Stats {
	e.mu.Lock()
	l := e.hierarchy
	e.mu.Unlock()

	all := e.counted()
	if l == nil {
		return all
	}
	for _, group := range []*Comm{l.down, l.up, l.across} {
		if group == nil {
			continue
		}
		s := group.counted()
		all.Sent += s.Sent
		all.Received += s.Received
		all.SentBodies += s.SentBodies
		all.ReceivedBodies += s.ReceivedBodies
		all.Frames += s.Frames
		if group != l.across {
			all.SentWithin += s.Sent
		}
	}
	return all
}

type counters struct {
	sent, received             atomic.Uint64 // bytes of bodies
	sentFrames, receivedFrames atomic.Uint64
	shared                     atomic.Uint64 // bytes moved through shared memory; count as both sent and received
}

// counted returns the counts of this engine alone.
func (e *engine) counted() Stats {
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
