package bridge

import (
	"context"
	"fmt"
	"strings"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
)

// fitLine fits a line with an offset to ten samples, in shards of four rows.
func fitLine(ctx context.Context, group *elastic.Group, hasMask bool) error {
	const rows = 4
	building.Lock()
	g := G.NewGraph()
	node := func(name string, shape ...int) (*G.Node, []float64) {
		values := make([]float64, tensor.Shape(shape).TotalSize())
		return G.NodeFromAny(g, tensor.New(tensor.WithShape(shape...), tensor.WithBacking(values)), G.WithName(name)), values
	}
	x, xs := node("x", rows, 2)
	y, ys := node("y", rows, 3)
	mask, masks := node("mask", rows, 3)
	w, _ := node("w", 2, 3)
	offset, _ := node("offset", 1, 3)

	miss := G.Must(G.Sub(G.Must(G.BroadcastAdd(G.Must(G.Mul(x, w)), offset, nil, []byte{0})), y))
	_, err := G.Grad(G.Must(G.Mean(G.Must(G.HadamardProd(G.Must(G.Square(miss)), mask)))), w, offset)
	must(err)
	b, err := Attach(group, G.Nodes{w, offset})
	must(err)
	vm := G.NewTapeMachine(g, b.VM())
	building.Unlock()

	solver := b.Solver(adam())
	for shard, err := range group.Shards(ctx, elastic.Samples{Count: 10, Batch: 2 * rows, Shard: rows, Epochs: 3}) {
		if err != nil {
			return err
		}

		clear(xs)
		clear(ys)
		for i := range masks {
			masks[i] = 1
			if hasMask && i/3 >= len(shard.Samples) {
				masks[i] = 0
			}
		}
		for row, sample := range shard.Samples {
			xs[2*row], ys[3*row] = float64(sample), float64(2*sample+3)
		}

		must(vm.RunAll())
		stepOn(solver, w, offset)
		vm.Reset()
	}
	return nil
}

// Only one peer has the short shard, and the loop ignores the errors of Step. The run must end on both.
func TestLearnedPaddingIsRefused(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		for _, hasMask := range []bool{false, true} {
			errs := peertest.New(t).Start(2, func(_ int, ctx context.Context, g *elastic.Group) error { return fitLine(ctx, g, hasMask) })
			for peer, err := range errs {
				if (err == nil) != hasMask || strings.Contains(fmt.Sprint(err), "learns them as samples") == hasMask {
					t.Errorf("mask %t: peer %d ends with %v", hasMask, peer, err)
				}
			}
		}
	})
}
