package bridge

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"

	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/local"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	ours "github.com/ringrun/ringrun/gorgonia_bridge/solver"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// trainRounds takes so many local steps in a round, each of whole shards.
func trainRounds(ctx context.Context, g *elastic.Group, w *worker, local int) error {
	for s, err := range g.Shards(ctx, elastic.Samples{Count: 50, Batch: 3 * shard, Shard: shard, Epochs: 4, Seed: 3, Local: local}) {
		if err == nil {
			err = w.passOf(s.Samples)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// One peer whose rounds end with the mean of its own weights trains as if there were no
// rounds, whatever passes a step has.
func TestRoundsOfOnePeer(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for name, newSolver := range solvers {
		for _, dtype := range both {
			if dtype == tensor.Float64 && !slices.Contains(someSolvers, name) {
				continue
			}
			var want []float64
			for _, every := range []int{1, 3} {
				var w *worker
				err := peertest.New(t).Run(0, 1, func(_ int, ctx context.Context, g *elastic.Group) (err error) {
					if w, err = attached(t, g, netOptions{dtype: dtype, kind: tapeVM, seed: 1}, nil); err != nil {
						return err
					}
					w.solver = w.bridge.Local(newSolver(), every, local.Average())
					return trainRounds(ctx, g, w, 0)
				})
				if err != nil {
					t.Fatalf("%s: %v", name, err)
				}
				got := w.weights(t)
				if want == nil {
					want = got
				}
				for i := range got {
					if !(math.Abs(got[i]-want[i]) <= 1e-5*(1+math.Abs(want[i]))) {
						t.Errorf("%s, %v: weight %d is %v, without rounds %v", name, dtype, i, got[i], want[i])
						break
					}
				}
			}
		}
	}
}

// Peers that take steps of their own end with the same bits, and with a loss that is the mean
// over all samples of the last round, however coarse gradients are; so do those that take none.
func TestRoundsTrain(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, tt := range []struct {
		solver, codec string
		local         int
	}{{"Adam", "", 4}, {"our Adam", "", 4}, {"our Adam", "natural", 4}, {"our Adam", "natural", 0}} {
		name := fmt.Sprint(tt)
		ws := make([]*worker, 3)
		seen := make([]float64, 3) // by each peer in the last round
		c := peertest.New(t)
		c.Codec = tt.codec
		errs := c.Start(3, func(i int, ctx context.Context, g *elastic.Group) (err error) {
			if ws[i], err = attached(t, g, netOptions{dtype: tensor.Float32, kind: []string{tapeVM, tapeBound, lisp}[i], seed: uint64(1 + i)}, solvers[tt.solver]()); err != nil {
				return err
			}
			round := uint64(0)
			samples := groupSamples
			samples.Local = tt.local
			for s, err := range g.Shards(ctx, samples) {
				if err != nil {
					return err
				}
				if s.Step != round {
					round, seen[i] = s.Step, 0
				}
				if err := ws[i].passOf(s.Samples); err != nil {
					return err
				}
				seen[i] += lossOf(ws[i].net) * shard
			}
			return nil
		})
		if err := errors.Join(errs...); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		loss := (seen[0] + seen[1] + seen[2]) / 10 // 50 samples are 5 steps: rounds of 4 and 1
		for i, w := range ws {
			if w.bridge.ParamsHash() != ws[0].bridge.ParamsHash() || !bytes.Equal(w.save(t), ws[0].save(t)) {
				t.Errorf("%s: peer %d does not end like peer 0", name, i)
			}
			if got := w.bridge.Metric("loss"); math.Abs(got-loss) > 1e-5 {
				t.Errorf("%s: peer %d says the loss is %v, want %v", name, i, got, loss)
			}
			if got := w.bridge.Passes() * shard; math.Abs(got-200) > 1e-9 {
				t.Errorf("%s: %v samples counted, want 200", name, got)
			}
		}
	}
}

// The solver counts the steps of the peer, so that schedules do.
func TestSchedulesCountLocalSteps(t *testing.T) {
	s := ours.NewSGD()
	err := peertest.New(t).Run(0, 1, func(_ int, ctx context.Context, g *elastic.Group) error {
		w, err := attached(t, g, netOptions{dtype: tensor.Float32, kind: tapeVM, seed: 1}, s)
		if err != nil {
			return err
		}
		return trainRounds(ctx, g, w, 3)
	})
	if err != nil || s.Steps() != 24 {
		t.Errorf("%d steps, want 24; error %v", s.Steps(), err)
	}
}

// A state of a run with local steps is one for a run without, and the other way round.
func TestRoundsStateFitsBoth(t *testing.T) {
	var saved [2][]byte
	for i, local := range []int{0, 3} {
		err := peertest.New(t).Run(0, 1, func(_ int, ctx context.Context, g *elastic.Group) error {
			w, err := attached(t, g, netOptions{dtype: tensor.Float32, kind: tapeVM, seed: uint64(1 + i)}, solvers["our Adam"]())
			if err != nil {
				return err
			}
			if err := trainRounds(ctx, g, w, local); err != nil {
				return err
			}
			saved[i] = w.save(t)
			if i == 0 {
				return nil
			}
			hash := w.bridge.ParamsHash()
			if err := w.bridge.Load(bytes.NewReader(saved[0])); err != nil {
				return err
			}
			if w.bridge.ParamsHash() == hash {
				t.Errorf("the parameters are those from before Load")
			}
			if err := w.bridge.Load(bytes.NewReader(saved[1])); err != nil {
				return err
			}
			if w.bridge.ParamsHash() != hash || !bytes.Equal(w.save(t), saved[1]) {
				t.Errorf("the state is not what was saved")
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	w := newWorker(t, netOptions{dtype: tensor.Float32, kind: tapeVM, rows: shard, seed: 5}, solvers["our Adam"]())
	if err := w.bridge.Load(bytes.NewReader(saved[1])); err != nil {
		t.Errorf("without local steps: %v", err)
	}
}

// Without Shards each pass is a local step.
func TestRoundsWithoutShards(t *testing.T) {
	ws := make([]*worker, 2)
	passes := make([]int, 2)
	errs := peertest.New(t).Start(2, func(i int, ctx context.Context, g *elastic.Group) (err error) {
		if ws[i], err = attached(t, g, netOptions{dtype: tensor.Float32, kind: tapeVM, seed: uint64(1 + i)}, nil); err != nil {
			return err
		}
		ws[i].solver = ws[i].bridge.Local(solvers["our Adam"](), 3)
		for ; g.Steps() < 4; passes[i]++ {
			if err := ws[i].pass(100*i+passes[i], 100*i+passes[i]+shard, ws[i].solver); err != nil {
				return err
			}
		}
		return nil
	})
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	if ws[0].bridge.ParamsHash() != ws[1].bridge.ParamsHash() || min(passes[0], passes[1]) != 12 { // the first round of one begins with other weights, and is lost
		t.Errorf("after %v passes, of which 12 must count, peers end with %v and %v", passes, ws[0].weights(t), ws[1].weights(t))
	}
}

// Batch norm over all peers in every pass, and steps of each peer's own, do not go together.
func TestRoundsRefuseSyncBatchNorm(t *testing.T) {
	err := peertest.New(t).Run(0, 1, func(_ int, ctx context.Context, g *elastic.Group) error {
		w, err := attached(t, g, netOptions{dtype: tensor.Float32, kind: tapeVM, seed: 1}, solvers["Adam"]())
		if err != nil {
			return err
		}
		w.bridge.norms.ops = append(w.bridge.norms.ops, &SyncNormOp{})
		return trainRounds(ctx, g, w, 3)
	})
	if !errors.Is(err, errSyncedRounds) {
		t.Errorf("error %v, want %v", err, errSyncedRounds)
	}
}
