package bridge

import (
	"context"
	"errors"
	"math"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
)

var groupSamples = elastic.Samples{Count: 50, Batch: batch, Shard: shard, Epochs: 4, Seed: 3}

// trainShards is the loop of a user.
func trainShards(ctx context.Context, g *elastic.Group, w *worker, each func(elastic.Shard) error) error {
	return trainEpochs(ctx, g, w, groupSamples.Epochs, each)
}

func trainEpochs(ctx context.Context, g *elastic.Group, w *worker, epochs int, each func(elastic.Shard) error) error {
	samples := groupSamples
	samples.Epochs = epochs
	for s, err := range g.Shards(ctx, samples) {
		if err == nil {
			err = each(s)
		}
		if err == nil {
			err = w.passOf(s.Samples)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// passOf is pass over any samples.
func (w *worker) passOf(samples []int) error {
	x, y := newArray(w.dtype, w.x.Len()), newArray(w.dtype, w.y.Len())
	for row, s := range samples {
		w.fill(s, s+1)
		for i := range inputs {
			x.Set(row*inputs+i, w.x.At(i))
		}
		for i := range outputs {
			y.Set(row*outputs+i, w.y.At(i))
		}
	}
	w.x.CopyFrom(x)
	w.y.CopyFrom(y)
	return w.run(w.solver)
}

// attached makes a worker of a real group.
func attached(t testing.TB, g *elastic.Group, o netOptions, s gorgonia.Solver) (*worker, error) {
	o.rows = max(o.rows, shard)
	w := &worker{net: newNet(t, o)}
	var err error
	if w.bridge, err = Attach(g, w.params, Average("loss", &w.loss)); err != nil {
		return nil, err
	}
	w.machine(t, w.bridge)
	w.solver = w.bridge.Solver(s)
	return w, nil
}

// Peers that begin with different weights and rates get those of one of them,
// and then train alike; so do one, two and four.
func TestGroupTrains(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2)) // with one, the peers of a host send nothing early

	var want []float64
	for _, size := range []int{1, 2, 4} {
		ws := make([]*worker, size)
		errs := peertest.New(t).Start(size, func(i int, ctx context.Context, g *elastic.Group) (err error) {
			o := netOptions{dtype: tensor.Float64, kind: tapeVM, seed: uint64(1 + i)}
			if ws[i], err = attached(t, g, o, gorgonia.NewAdamSolver(gorgonia.WithLearnRate(0.01*float64(1+i)))); err != nil {
				return err
			}
			return trainShards(ctx, g, ws[i], func(elastic.Shard) error { return nil })
		})
		if err := errors.Join(errs...); err != nil {
			t.Fatalf("%d peers: %v", size, err)
		}
		if want == nil {
			want = ws[0].weights(t)
		}
		for i, got := range ws[0].weights(t) {
			if math.Abs(got-want[i]) > 1e-12*(1+math.Abs(want[i])) {
				t.Fatalf("%d peers: weight %d is %v, of one peer %v", size, i, got, want[i])
			}
		}
		for _, w := range ws {
			if w.bridge.ParamsHash() != ws[0].bridge.ParamsHash() || w.bridge.Metric("loss") != ws[0].bridge.Metric("loss") {
				t.Errorf("%d peers do not end equal: %v and %v", size, w.weights(t), ws[0].weights(t))
			}
			if s := w.bridge.Stats(); s.Late+s.Held > 0 || s.Early != 4*s.Steps {
				t.Errorf("%d peers: counted %+v, want all gradients early", size, s)
			}
			if got := w.bridge.Passes() * shard; math.Abs(got-200) > 1e-9 {
				t.Errorf("%d peers: %v samples counted, want 200", size, got)
			}
		}
	}
}

// A loop without Shards: each peer's own batch counts the same.
func TestGroupTrainsWithoutShards(t *testing.T) {
	ws := make([]*worker, 3)
	errs := peertest.New(t).Start(3, func(i int, ctx context.Context, g *elastic.Group) (err error) {
		o := netOptions{dtype: tensor.Float32, kind: []string{tapeVM, tapeNodes, tapeVM}[i], seed: uint64(1 + i)}
		if ws[i], err = attached(t, g, o, solvers["Momentum"]()); err != nil {
			return err
		}
		for g.Steps() < 10 {
			if err := ws[i].pass(100*i+int(g.Steps()), 100*i+int(g.Steps())+shard, ws[i].solver); err != nil {
				return err
			}
		}
		return nil
	})
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	for _, w := range ws {
		if w.bridge.ParamsHash() != ws[0].bridge.ParamsHash() {
			t.Errorf("peers do not end equal: %v and %v", w.weights(t), ws[0].weights(t))
		}
	}
}

// A bit of one peer's parameters flips: who and which parameter is said, once, and
// in the end all are equal.
func TestBitFlipIsHealed(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		train := func(flip bool) (said []string) {
			c := peertest.New(t)
			c.Verify = 2
			c.Heard = func(e peertest.Event) {
				if e.Event == "diverged" {
					said = append(said, e.Error)
				}
			}
			ws := make([]*worker, 3)
			errs := c.Start(3, func(i int, ctx context.Context, g *elastic.Group) (err error) {
				if ws[i], err = attached(t, g, netOptions{dtype: tensor.Float64, kind: tapeVM, seed: 1}, solvers["our Adam"]()); err != nil {
					return err
				}
				once := false
				return trainShards(ctx, g, ws[i], func(s elastic.Shard) error {
					if flip && i == 1 && s.Step == 5 && !once {
						once = true
						w := ws[i].params[1].Value().Data().([]float64)
						w[2] = math.Float64frombits(math.Float64bits(w[2]) ^ 1<<40)
					}
					return nil
				})
			})
			if err := errors.Join(errs...); err != nil {
				t.Fatal(err)
			}
			for _, w := range ws {
				if w.bridge.ParamsHash() != ws[0].bridge.ParamsHash() {
					t.Errorf("peers do not end equal: %v and %v", w.weights(t), ws[0].weights(t))
				}
			}
			return said
		}
		if said := train(false); len(said) > 0 {
			t.Errorf("without a flip: %q", said)
		}
		said := train(true)
		if want := `parameter "b0" of p1 differs from that of the others after step 6`; len(said) != 1 || !strings.Contains(said[0], want) {
			t.Errorf("said %q, want one that has %q", said, want)
		}
	})
}

// The same parameters cannot have two solvers.
func TestAttachTwiceIsRefused(t *testing.T) {
	err := peertest.New(t).Run(0, 1, func(_ int, ctx context.Context, g *elastic.Group) error {
		n := newNet(t, netOptions{dtype: tensor.Float32, kind: tapeBound, rows: shard, seed: 1})
		if _, err := Attach(g, n.params); err != nil {
			return err
		}
		_, err := Attach(g, n.params)
		return err
	})
	if !errors.Is(err, errTwice) {
		t.Errorf("error %v, want %v", err, errTwice)
	}
}

// One peer has another model: nobody trains, and all say the same.
func TestDifferentModelsAreNamed(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		errs := peertest.New(t).Start(3, func(i int, ctx context.Context, g *elastic.Group) error {
			o := netOptions{dtype: tensor.Float32, kind: tapeBound, seed: 1}
			if i == 2 {
				o.hidden = 6
			}
			w, err := attached(t, g, o, solvers["Adam"]())
			if err != nil {
				return err
			}
			return trainShards(ctx, g, w, func(elastic.Shard) error { return errors.New("training began") })
		})
		began := "training began" // the two that are alike go on without the third
		for i, want := range []string{began, began, `bridge: parameter "w0" is (5, 4) float32 on p0 but (5, 6) float32 on p2`} {
			if errs[i] == nil || !strings.Contains(errs[i].Error(), want) {
				t.Errorf("peer %d: error %v, want %s", i, errs[i], want)
			}
		}
	})
}

// One peer fails in the middle of an epoch, and another comes later with other
// weights. Those that are there at the end are equal, solver state included.
func TestGroupLosesAndGainsPeers(t *testing.T) {
	for _, name := range []string{"Adam", "our Adam"} {
		t.Run(name, func(t *testing.T) { loseAndGain(t, solvers[name], "raw", 4) })
	}
}

// hold lets all peers make ever slower steps until another takes part, at most from the step first on. So
// nobody is late, and the few steps of a test are enough however slow the machine is.
func hold(ctx context.Context, step, first uint64, joined <-chan struct{}) error {
	if step < first {
		return nil
	}
	select {
	case <-joined:
	case <-time.After(time.Millisecond << (step - first)):
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

func loseAndGain(t *testing.T, newSolver func() gorgonia.Solver, codec string, hidden int) {
	errLost := errors.New("lost")
	const size = 3
	ws := make([]*worker, size+1)
	c := peertest.New(t)
	c.Codec, c.Verify = codec, 1
	late := make(chan error, 1)
	lost := make(chan struct{})
	joined := make(chan struct{})
	join := sync.OnceFunc(func() { close(joined) })
	loop := func(i int, ctx context.Context, g *elastic.Group) (err error) {
		o := netOptions{dtype: tensor.Float32, kind: tapeVM, seed: uint64(1 + i), hidden: hidden}
		if ws[i], err = attached(t, g, o, newSolver()); err != nil {
			return err
		}
		return trainEpochs(ctx, g, ws[i], 10, func(s elastic.Shard) error {
			switch {
			case i == 1 && s.Step >= 5: // the others may have made one without it
				close(lost)
				return errLost
			case i == size:
				join()
			}
			return hold(ctx, s.Step, 12, joined)
		})
	}
	go func() {
		<-lost
		late <- c.Run(size, size, loop)
	}()
	errs := append(c.Start(size, loop), <-late)
	for i, err := range errs {
		if i == 1 && !errors.Is(err, errLost) || i != 1 && err != nil {
			t.Fatalf("peer %d: %v", i, err)
		}
	}
	for _, i := range []int{2, size} {
		if got, want := ws[i].save(t), ws[0].save(t); string(got) != string(want) {
			t.Errorf("peer %d ends with other state than peer 0:\n%v\n%v", i, ws[i].weights(t), ws[0].weights(t))
		}
	}
	if p := ws[size].bridge.Passes(); p == 0 || p >= ws[0].bridge.Passes() {
		t.Errorf("the newcomer took part in %v passes, the first peer in %v", p, ws[0].bridge.Passes())
	}
}
