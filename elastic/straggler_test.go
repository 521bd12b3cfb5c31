package elastic

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
	"go.uber.org/zap"
)

const (
	latePause = 250 * time.Millisecond // of the peer that is late
	lateStep  = 2 * time.Millisecond   // of the others
)

// One of four peers is late in every third step. The others soon go on without it, whoever of
// them is killed, leaves or comes meanwhile: no sample is lost or used twice, and all end alike.
//
// Promise: balanced shares.
func TestLatePeer(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	const late = 2
	for _, tt := range []struct {
		name string
		do   func(c *cluster, p *peer) error // by one that is not late, when steps have gone on without
		who  int
	}{
		{"it is late at the end", func(*cluster, *peer) error { return nil }, 0},
		{"the leader leaves", func(_ *cluster, p *peer) error { p.g.Drain(); return nil }, 0},
		{"another leaves", func(_ *cluster, p *peer) error { p.g.Drain(); return nil }, 3},
		{"the late one leaves", func(c *cluster, _ *peer) error { c.peers[late].g.Drain(); return nil }, 1},
		{"the leader dies", func(_ *cluster, p *peer) error { p.kill(); return errKilled }, 0},
		{"the late one dies", func(c *cluster, _ *peer) error { c.peers[late].kill(); return nil }, 1},
		{"one comes", func(c *cluster, _ *peer) error { c.start(0); return nil }, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			simulate(t, func(t *testing.T) {
				c := newCluster(t, Samples{Count: 500, Batch: 16, Shard: 1, Epochs: 12, Seed: 1})
				c.config = func(_ int, cfg *Config) { cfg.Codec = "zstd" } // as good as raw, which the storm has
				var l auditLog
				c.audit, c.heard = "late", func(_ *peer, e event.Event) { l.hear(e) }
				var missed atomic.Uint64
				var once sync.Once
				c.at = func(p *peer, s Shard) (err error) {
					if !s.Last {
						return nil
					}
					if p.index() == late {
						missed.Store(p.g.inspect().Missed)
					}
					if p.index() == tt.who && missed.Load() > 20 {
						once.Do(func() { err = tt.do(c, p) })
					}
					if p.index() == late && s.Step%3 == 0 && (s.Step < 250 || s.Step > 370) {
						time.Sleep(latePause)
					} else {
						time.Sleep(lateStep)
					}
					return err
				}
				for range 4 {
					c.start(4)
				}
				c.wait()
				var gone []*peer
				for _, p := range c.peers {
					if p.drained || p.err != nil {
						gone = append(gone, p)
					}
				}
				if len(gone) > 1 {
					t.Errorf("%d peers are gone", len(gone))
				}
				c.check(gone...)
				if missed.Load() <= 20 {
					t.Errorf("only %d steps went on without the late peer", missed.Load())
				}
				if a := l.check(t); a.Walks != c.samples.Epochs {
					t.Errorf("the audit says %+v, want %d walks", a, c.samples.Epochs)
				}
			})
		})
	}
}

// What a program's peers say to each other while they reduce does not mix with what is said about the
// late one.
func TestLatePeerOfAProgramThatTalks(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	simulate(t, func(t *testing.T) {
		const late = 3
		c := newCluster(t, Samples{Count: 2000, Batch: 64, Shard: 4, Epochs: 6, Seed: 1})
		c.loop = func(ctx context.Context, g *Group, p *peer) error {
			sum, gradient := make([]float64, 8), make([]float64, 8)
			reduce := func(comm *allreduce.Comm, _ Weights) error {
				n, word := comm.Size(), make([]float64, 3)
				heard := comm.StartRecv(allreduce.Of(word), (comm.Rank()+n-1)%n)
				if err := comm.Send(ctx, allreduce.Of([]float64{1, 2, 3}), (comm.Rank()+1)%n); err != nil {
					return err
				}
				if err := heard.Wait(ctx); err != nil {
					return err
				}
				return comm.StartInto(allreduce.Of(sum), allreduce.Of(gradient), allreduce.Sum, 1).Wait(ctx)
			}
			for s, err := range g.Shards(ctx, c.samples) {
				if err != nil {
					return err
				}
				if !s.Last {
					continue
				}
				if p.index() == late && s.Step%3 == 0 && g.inspect().Missed < 20 {
					time.Sleep(latePause)
				} else {
					time.Sleep(lateStep)
				}
				if _, err := g.Commit(ctx, reduce, func() error { return nil }); err != nil {
					return err
				}
			}
			return nil
		}
		for range 4 {
			c.start(4)
		}
		c.wait()
		for _, p := range c.peers {
			if p.err != nil {
				t.Errorf("%s: %v", p.id, p.err)
			}
		}
		if c.peers[late].g.inspect().Missed == 0 {
			t.Error("no step went on without the late peer")
		}
	})
}

// In a long run a peer may be late for a while again and again: a ring has only so many groups.
func TestOftenLate(t *testing.T) {
	v := membership.View{Epoch: 1, Peers: []membership.Peer{{ID: "a"}, {ID: "b"}, {ID: "c"}}}
	net := ringtest.NewNet(ringtest.Options{})
	var wait sync.WaitGroup
	errs := make([]error, len(v.Peers))
	for rank := range v.Peers {
		wait.Go(func() { errs[rank] = lateAgain(t, net, v, rank, ring.MaxGroup+1) })
	}
	wait.Wait()
	for rank, err := range errs {
		if err != nil {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}

// lateAgain lets one of two peers be late in turns.
func lateAgain(t *testing.T, net *ringtest.Net, v membership.View, rank, times int) (err error) {
	ctx := t.Context()
	r, err := ring.Open(ctx, ring.Config{Self: v.Peers[rank].ID, Peers: ids(v), Epoch: v.Epoch, Transport: net.Transport(v.Peers[rank].ID)})
	if err != nil {
		return err
	}
	gen := &generation{view: v, rank: rank, comm: allreduce.New(r, allreduce.Config{}), logger: zap.NewNop()}
	// A peer that is done keeps its ring until all are; one that fails closes it, so that nobody waits for it.
	t.Cleanup(func() { gen.comm.Close() })
	defer func() {
		if err != nil {
			gen.comm.Close()
		}
	}()
	m := new(member)
	m.replica.sampler = &m.sampler
	m.switchOn()
	for i := range times {
		if err := m.straggler.startSkipping(ctx, gen, 1+i%2); err != nil {
			return err
		}
		if gen.participants.complete() {
			return fmt.Errorf("time %d: they wait for the late one", i)
		}
		gen.participants = everybody{gen.comm}
	}
	return gen.comm.Barrier(ctx)
}

// First one of two peers is late, which the other one waits for, and then that one. The peers are real, so that steps
// without a late peer are also tested in shared memory.
//
// Promise: balanced shares.
func TestLateInTurns(t *testing.T) {
	t.Parallel()
	c := newCluster(t, Samples{Count: 60, Batch: 6, Epochs: 2})
	c.shares = "auto"
	c.applied = func(p *peer, step uint64) {
		gen := p.g.current()
		if r, late := gen.participants.(*skipper); !late || r.verdict == included { // then all are here
			gen.participants = everybody{gen.comm}
			if err := p.g.straggler.startSkipping(c.ctx, gen, int(step%2)); err != nil {
				t.Error(err)
			}
		}
	}
	for range 3 {
		c.start(3)
	}
	c.check()
}
