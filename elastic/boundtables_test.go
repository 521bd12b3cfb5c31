package elastic

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// A weight is a State of one number.
type weight struct{ value float32 }

func (w *weight) Save(to io.Writer) error   { return binary.Write(to, binary.LittleEndian, w.value) }
func (w *weight) Load(from io.Reader) error { return binary.Read(from, binary.LittleEndian, &w.value) }

// spikyGradient is the gradient of a sample in a training that the bound must not disturb, apart from the steps 100
// to 119, in which the third peer is broken. The gradients are large at first and then fall. One sample in 300 is
// rare, and keeps its large gradient.
func spikyGradient(rank int, step uint64, sample int) float32 {
	size := max(1/float32(1+step), 0.002)
	if sample%300 == 0 {
		size = 4
	}
	if rank == 2 && step >= 100 && step < 120 {
		size = 500
	}
	return size * (0.5 + rand.New(rand.NewPCG(uint64(sample), 1)).Float32())
}

// trainSpiky trains with -robust bound up to a step, from the checkpoints in dirs. It returns the weight, and whether
// any contribution was scaled after the broken peer had recovered.
func trainSpiky(t *testing.T, dirs []string, until uint64) (learned float32, scaledLate bool) {
	t.Helper()
	c := newCluster(t, Samples{Count: 16 * 400, Batch: 16, Shard: 4, Steps: until, Seed: 1})
	c.config = func(i int, cfg *Config) {
		cfg.Robust = "bound"
		cfg.Shares = "even"
		cfg.Checkpoint = Checkpoint{Dir: dirs[i], Every: 1000}
	}
	c.loop = func(ctx context.Context, g *Group, p *peer) error {
		w, gradient := new(weight), []float32{0}
		g.SetState(w)

		for shard, err := range g.Shards(ctx, p.samples) {
			if err != nil {
				return err
			}
			for _, sample := range shard.Samples {
				gradient[0] += spikyGradient(g.Rank(), shard.Step, sample)
			}
			err := Mean(ctx, g, gradient, func(mean []float32) error {
				w.value -= mean[0]
				if _, anyones := g.mean.bound.Bounded(); anyones && shard.Step > 130 && g.Rank() == 0 {
					scaledLate = true
				}
				return nil
			})
			if err != nil {
				return err
			}
		}

		if g.Rank() == 0 {
			learned = w.value
		}
		return nil
	}

	for range dirs {
		c.start(len(dirs))
	}
	c.wait()
	var errs []error
	for _, p := range c.peers {
		errs = append(errs, p.err)
	}
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	return learned, scaledLate
}

// TestBoundResumes checks that a run with -robust bound learns the same bits whether it is interrupted or not: while
// a peer collects strikes, while it is held, while it calms down, and when only the early peaks excuse rare samples.
// Only the first peer has a checkpoint folder, so the others get the tables from it.
//
// Promise: resumption.
func TestBoundResumes(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	t.Parallel()
	simulate(t, func(t *testing.T) {
		const steps = 400
		want, scaledLate := trainSpiky(t, make([]string, 4), steps)
		if scaledLate {
			t.Fatal("the uninterrupted run scales rare samples")
		}

		dirs := []string{t.TempDir(), "", "", ""}
		var got float32
		for _, until := range []uint64{102, 110, 122, 200, steps} {
			got, _ = trainSpiky(t, dirs, until)
		}
		if got != want {
			t.Errorf("the interrupted run learns %v, and the uninterrupted one %v", got, want)
		}
	})
}

// TestBoundResumesWithOtherPeers checks that the peaks of a checkpoint excuse rare samples among any number of peers.
func TestBoundResumesWithOtherPeers(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		trainSpiky(t, []string{dir, dir, dir, dir}, 200)
		if _, scaledLate := trainSpiky(t, []string{dir, dir, dir}, 400); scaledLate {
			t.Error("three peers scale rare samples that four had learned to expect")
		}
	})
}
