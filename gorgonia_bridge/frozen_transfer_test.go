package bridge

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
)

// A growing value is saved with a length that varies.
type growing []byte

func (g *growing) MarshalBinary() ([]byte, error) { return *g, nil }

func (g *growing) UnmarshalBinary(b []byte) error {
	*g = append((*g)[:0], b...)
	return nil
}

// A peer does not fetch the frozen parameters that it has, even if a kept value before them has another length.
func TestFrozenParametersAreNotFetched(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		const elements = 4 << 20
		core, logs := observer.New(zap.DebugLevel)
		c := peertest.New(t)
		c.Logger = zap.New(core)

		histories := []growing{{1, 2, 3}, {1, 2, 3}, {}}
		errs := c.Start(len(histories), func(i int, ctx context.Context, g *elastic.Group) (err error) {
			values, rng := make([]float32, elements), rand.New(rand.NewPCG(1, 1))
			for k := range values {
				values[k] = rng.Float32()
			}
			building.Lock()
			base := gorgonia.NodeFromAny(gorgonia.NewGraph(), tensor.New(tensor.WithBacking(values)), gorgonia.WithName("base"))
			building.Unlock()

			w := &worker{net: newNet(t, netOptions{dtype: tensor.Float32, kind: tapeBound, rows: shard, seed: 1})}
			if w.bridge, err = Attach(g, w.params, Frozen(base)); err != nil {
				return err
			}
			w.machine(t, w.bridge)
			w.solver = w.bridge.Solver(solvers["SGD"]())
			if err := w.bridge.KeepValue("history", &histories[i]); err != nil {
				return err
			}
			return trainEpochs(ctx, g, w, 1, func(elastic.Shard) error { return nil })
		})
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}

		fetched := int64(0)
		for _, entry := range append(logs.FilterMessage("fetched").All(), logs.FilterMessage("received round the ring").All()...) {
			fetched += entry.ContextMap()["pieces"].(int64)
		}
		if fetched != 1 || len(histories[2]) != 3 {
			t.Errorf("%d pieces of 1 MiB were fetched, and the history is %v; want only the piece that has it", fetched, histories[2])
		}
	})
}
