package bridge

import (
	"context"
	"errors"
	"math"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// wide is how many hidden units a test's model has where methods take its weights.
const wide = 500

// A method that leaves nothing out trains as an all-reduce does: with peers, and alone; where
// gradients lie in the arenas, and where they do not.
func TestMethodThatSendsAll(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, of := range []struct {
		dtype tensor.Dtype
		kind  string
	}{{tensor.Float32, tapeVM}, {tensor.Float32, tapeNodes}, {tensor.Float32, lisp}, {tensor.Float64, tapeVM}} {
		var want []float64
		for _, tt := range []struct {
			codec string
			size  int
		}{{"raw", 1}, {"topk:1", 1}, {"topk:1", 3}} {
			ws := make([]*worker, tt.size)
			c := peertest.New(t)
			c.Codec, c.Verify = tt.codec, 1
			errs := c.Start(tt.size, func(i int, ctx context.Context, g *elastic.Group) (err error) {
				o := netOptions{dtype: of.dtype, kind: of.kind, seed: 1, hidden: wide}
				if ws[i], err = attached(t, g, o, gorgonia.NewMomentum(gorgonia.WithLearnRate(1e-4))); err != nil {
					return err
				}
				return trainShards(ctx, g, ws[i], func(elastic.Shard) error { return nil })
			})
			if err := errors.Join(errs...); err != nil {
				t.Fatalf("%+v: %v", tt, err)
			}
			got := ws[0].weights(t)
			if want == nil {
				want = got
			}
			for i := range got {
				if !(math.Abs(got[i]-want[i]) <= 1e-4*(1+math.Abs(want[i]))) { // nor is it no number
					t.Fatalf("%v, %s, %+v: weight %d is %v, of one peer %v", of.dtype, of.kind, tt, i, got[i], want[i])
				}
			}
			for i, w := range ws {
				if w.bridge.ParamsHash() != ws[0].bridge.ParamsHash() {
					t.Errorf("%v, %s, %+v: peer %d has other parameters than peer 0", of.dtype, of.kind, tt, i)
				}
			}
		}
	}
}

// Peers come and go, and have equal bits after every step.
func TestMethodsLoseAndGainPeers(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, codec := range []string{"topk:0.01,warmup=0", "powersgd:1", "int8", "auto"} {
		t.Run(codec, func(t *testing.T) {
			peertest.Simulate(t, func(t *testing.T) { loseAndGain(t, solvers["our Adam"], codec, wide) })
		})
	}
}
