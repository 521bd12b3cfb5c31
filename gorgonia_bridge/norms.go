package bridge

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
)

// KeepNorms keeps the running statistics of the BatchNorm nodes of a graph equal on all peers: in
// each step they become the means over all peers, weighted like the gradient, and joining peers
// receive them. Without it each peer has its own, and a joining peer has those of an untrained model.
//
// It must be called after gorgonia.NewTapeMachine, which resets them, and before the first Shards
// or Step. While training, each pass is normalised by the statistics of its own rows, as in most
// systems; padding rows count as zeros there. The variance is the mean of the peers' variances. A
// statistic that a step would make NaN or infinite keeps its previous value.
func (b *Bridge) KeepNorms(g *gorgonia.ExprGraph) error {
	n, err := newRunningNorms(g)
	if err != nil {
		return err
	}
	if err := b.Keep("batch norm statistics", n); err != nil {
		return err
	}
	b.running = n
	b.adapter.Ride(n)
	return nil
}

// CopyNorms copies the running statistics of the BatchNorm nodes between two graphs of the same structure,
// typically from the training graph to an evaluation graph. Call it after creating the machine of the
// destination graph. Evaluation needs its own graph, because a machine with gorgonia.EvalMode on the
// training graph would switch that graph out of training mode.
func CopyNorms(to, from *gorgonia.ExprGraph) error {
	a, err := newRunningNorms(to)
	if err != nil {
		return err
	}
	b, err := newRunningNorms(from)
	if err != nil {
		return err
	}
	if len(a.kept) != len(b.kept) || len(a.ops) != len(b.ops) {
		return fmt.Errorf("bridge: the graphs differ: one has %d BatchNorm nodes with %d statistics, the other %d with %d", len(b.ops), len(b.kept), len(a.ops), len(a.kept))
	}
	copy(a.kept, b.kept)
	a.Restore()
	return nil
}

// statistics is a batch norm op, Gorgonia's or a SyncNormOp.
type statistics interface {
	Stats() (mean, variance tensor.Tensor)
}

// runningNorms holds the running statistics of a graph. It is an adapter.Rider, which is reduced in
// every step, and an elastic.State.
type runningNorms struct {
	graph   *gorgonia.ExprGraph
	ops     []statistics
	kept    []float64 // after the last committed step: of each node the means, then the variances
	reduced []float64 // the same for the step that is being committed
}

func newRunningNorms(g *gorgonia.ExprGraph) (*runningNorms, error) {
	n := &runningNorms{graph: g}
	for _, node := range g.AllNodes() {
		if op, isNorm := statisticsOf(node); isNorm {
			n.ops = append(n.ops, op)
		}
	}
	if len(n.ops) == 0 {
		return nil, errors.New("bridge: the graph has no BatchNorm node")
	}
	n.adopt()
	n.reduced = make([]float64, len(n.kept))
	return n, nil
}

// adopt commits the statistics that the nodes have.
func (n *runningNorms) adopt() {
	n.kept = n.kept[:0]
	n.each(func(a array.Array) {
		for i := range a.Len() {
			n.kept = append(n.kept, a.At(i))
		}
	})
}

// offsetOf returns the place in kept of an op's means, which its variances follow. ok is false for an op of another graph,
// and for a nil receiver.
func (n *runningNorms) offsetOf(op statistics) (offset int, ok bool) {
	if n == nil {
		return 0, false
	}
	for _, other := range n.ops {
		if other == op {
			return offset, true
		}
		mean, _ := other.Stats()
		offset += 2 * mean.Size()
	}
	return 0, false
}

// each visits the memory of the statistics in order.
func (n *runningNorms) each(f func(array.Array)) {
	for _, op := range n.ops {
		mean, variance := op.Stats()
		for _, t := range []tensor.Tensor{mean, variance} {
			f(statisticOf(t))
		}
	}
}

// Reduce computes the means over all peers.
func (n *runningNorms) Reduce(ctx context.Context, c *allreduce.Comm, w elastic.Weights) error {
	i, share := 0, w.Mine/w.Total
	n.each(func(a array.Array) {
		for j := range a.Len() {
			n.reduced[i] = 0
			if share > 0 { // without samples the statistics may be NaN
				n.reduced[i] = share * a.At(j)
			}
			i++
		}
	})
	if c.Size() == 1 {
		return nil
	}
	return c.With(nil).AllReduce(ctx, allreduce.Of(n.reduced), allreduce.Sum) // codecs are for gradients
}

// Commit adopts the finite results of Reduce.
func (n *runningNorms) Commit() {
	for i, x := range n.reduced {
		if !math.IsNaN(x) && !math.IsInf(x, 0) {
			n.kept[i] = x
		}
	}
	n.Restore()
}

// Restore writes the committed statistics to the nodes, and rounds its own copy to their type.
func (n *runningNorms) Restore() {
	i := 0
	n.each(func(a array.Array) {
		for j := range a.Len() {
			a.Set(j, n.kept[i])
			n.kept[i] = a.At(j)
			i++
		}
	})
}

// Save writes the committed statistics, without what passes have added since.
func (n *runningNorms) Save(w io.Writer) error { return array.Array{F64: n.kept}.Write(w) }

// Load restores the statistics that Save wrote for a graph of the same structure.
func (n *runningNorms) Load(r io.Reader) error {
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	if len(b) != 8*len(n.kept) {
		return fmt.Errorf("it has %d bytes of batch norm statistics, expected %d", len(b), 8*len(n.kept))
	}
	if err := (array.Array{F64: n.kept}).Read(bytes.NewReader(b)); err != nil {
		return err
	}
	n.Restore()
	return nil
}
