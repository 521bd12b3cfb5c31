package simulation

import (
	"context"
	"encoding/binary"
	"io"
	"math"
	"slices"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/batches"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// Both programs have this much data. Their gradients are too large for one packet.
const (
	samples    = 240
	batchSize  = 24
	epochSteps = samples / batchSize
	features   = 400
)

// A program is what a user brings.
type program struct {
	name string
	// train is the process of one worker. It returns the weights, or nil if the worker has left before the end.
	train func(ctx context.Context, cfg elastic.Config, w *worker) ([]float64, error)
	// undisturbed returns the weights after so many epochs, computed without ringrun.
	undisturbed func(epochs int) []float64
}

// shards has a weight for each sample, which counts its uses.
var shards = program{
	name:        "Shards",
	train:       trainOnShards,
	undisturbed: func(epochs int) []float64 { return slices.Repeat([]float64{float64(epochs)}, samples) },
}

// noise is the ballast of gradients. Zeros would be compressed.
var noise = func() (all []float32) {
	for i := range heavy {
		all = append(all, float32(math.Sin(float64(i))))
	}
	return all
}()

type counters []float64

func (c counters) Save(w io.Writer) error { return binary.Write(w, binary.LittleEndian, []float64(c)) }
func (c counters) Load(r io.Reader) error { return binary.Read(r, binary.LittleEndian, []float64(c)) }

func trainOnShards(ctx context.Context, cfg elastic.Config, w *worker) (result []float64, err error) {
	state := make(counters, samples+w.world.stateBallast/8)
	uses := state[:samples]
	if cfg.Size > 0 { // a newcomer must receive the ballast
		for i := samples; i < len(state); i++ {
			state[i] = math.Sin(float64(i))
		}
	}
	data := elastic.Samples{Count: samples, Batch: batchSize, Shard: 2, Epochs: w.world.epochs, Seed: 1}

	err = elastic.Run(ctx, cfg, func(ctx context.Context, g *elastic.Group) error {
		g.SetState(state)
		gradient := make([]float64, samples)
		sum := make([]float32, features+w.world.ballast)
		reduce := func(c *allreduce.Comm, _ elastic.Weights) error {
			clear(sum)
			copy(sum[features:], noise)
			for i, x := range gradient {
				sum[i] = float32(x)
			}
			return c.Start(allreduce.Of(sum), allreduce.Sum).Wait(ctx)
		}
		apply := func() error {
			for i := range uses {
				uses[i] += math.Round(float64(sum[i])) // which undoes the error of a codec
			}
			return nil
		}

		for shard, err := range g.Shards(ctx, data) {
			if err != nil {
				return err
			}
			if err := w.compute(ctx, g.Steps(), len(shard.Samples)); err != nil {
				return err
			}
			for _, sample := range shard.Samples {
				gradient[sample]++
			}
			if !shard.Last {
				continue
			}
			if _, err := g.Commit(ctx, reduce, apply); err != nil {
				return err
			}
			clear(gradient)
		}

		if err := g.Save(ctx, w.save); err != nil {
			return err
		}
		if g.Complete() {
			result = uses
		}
		w.retries = g.Retries()
		return nil
	})
	return result, err
}

// wrapped is a Gorgonia loop that fits a linear model, with momentum. Its result depends on the order of the batches.
var wrapped = program{name: "Batches", train: trainOnBatches, undisturbed: fitByHand}

const learningRate, momentum = 0.001, 0.5

// inputs has a row of features for each sample, and labels a number.
var inputs, labels = func() (inputs, labels []float64) {
	for i := range samples * features {
		inputs = append(inputs, math.Sin(float64(i*i%1009)))
	}
	for i := range samples {
		labels = append(labels, inputs[i*features]+math.Cos(float64(i)))
	}
	return inputs, labels
}()

func trainOnBatches(ctx context.Context, cfg elastic.Config, w *worker) ([]float64, error) {
	ring := new(batches.Ring)
	if err := ring.Init(ctx, cfg, batches.Options{}); err != nil {
		return nil, err
	}

	g := G.NewGraph()
	x := G.NewMatrix(g, G.Float64, G.WithShape(batchSize, features), G.WithName("x"))
	y := G.NewVector(g, G.Float64, G.WithShape(batchSize), G.WithName("y"))
	weights := G.NewVector(g, G.Float64, G.WithShape(features), G.WithName("weights"), G.WithInit(G.Zeroes()))
	loss := G.Must(G.Mean(G.Must(G.Square(G.Must(G.Sub(G.Must(G.Mul(x, weights)), y))))))
	if _, err := G.Grad(loss, weights); err != nil {
		return nil, err
	}
	vm := G.NewTapeMachine(g, ring.VM(weights))
	defer vm.Close()
	solver := G.NewMomentum(G.WithLearnRate(learningRate), G.WithMomentum(momentum))
	ring.AddSolver(solver, graph.SolverOptions{})

	step := func(b int) error {
		defer vm.Reset()
		rows := slices.Clone(inputs[b*batchSize*features : (b+1)*batchSize*features])
		if err := G.Let(x, tensor.New(tensor.WithShape(batchSize, features), tensor.WithBacking(rows))); err != nil {
			return err
		}
		if err := G.Let(y, tensor.New(tensor.WithShape(batchSize), tensor.WithBacking(slices.Clone(labels[b*batchSize:(b+1)*batchSize])))); err != nil {
			return err
		}
		if err := vm.RunAll(); err != nil {
			return err
		}
		return solver.Step(G.NodesToValueGrads(G.Nodes{weights}))
	}
	for range ring.Epochs(w.world.epochs) {
		for b := range ring.Batches(epochSteps, "the loop") {
			if ring.Current() {
				ring.Fail(w.compute(ctx, ring.Group().Steps(), batchSize/ring.Group().Size()))
			}
			ring.Fail(step(b))
		}
	}

	ring.Save(w.save)
	if err := ring.Close(); err != nil {
		return nil, err
	}
	w.retries = ring.Group().Retries()
	return slices.Clone(weights.Value().Data().([]float64)), nil
}

func fitByHand(epochs int) []float64 {
	weights := make([]float64, features)
	velocity := make([]float64, features)
	for step := range epochs * epochSteps {
		gradient := make([]float64, features)
		first := step % epochSteps * batchSize
		for sample := first; sample < first+batchSize; sample++ {
			row := inputs[sample*features : (sample+1)*features]
			residual := -labels[sample]
			for i, x := range row {
				residual += x * weights[i]
			}
			for i, x := range row {
				gradient[i] += 2 * residual * x / batchSize
			}
		}

		for i := range weights {
			velocity[i] = momentum*velocity[i] - learningRate*gradient[i]
			weights[i] += velocity[i]
		}
	}
	return weights
}
