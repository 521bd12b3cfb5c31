package main

import (
	"context"
	"errors"
	"fmt"
	"hash"
	"hash/fnv"
	"slices"

	"github.com/chewxy/hm"
	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/ring"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The training loop of -stages. Consecutive peers form pipelines: activations travel to the right and their
// gradients to the left, by Send and Recv. The peers of a stage form a ring, which sums the gradients of its layers.
// Peers that are left over form a shorter pipeline, in which one computes several stages.
//
//	             ring of stage 0    ring of stage 1
//	pipeline 0       rank 0    ◀──▶     rank 1
//	pipeline 1       rank 2    ◀──▶     rank 3
//	pipeline 2                 rank 4
//
// The stages divide the computation and the activations, but every peer updates all weights. So any peer can take
// over any stage: after a death the others form new pipelines and repeat the step, with the same samples.
//
// The gradients of micro-batches are summed as integers, whose sum does not depend on the order. So the weights get
// the same bits for any number of stages and peers, and whoever dies.

// A pipeline is one peer's place in the pipelines of a run.
type pipeline struct {
	settings
	data   *text
	whole  *model
	params []gorgonia.ValueGrad // of whole, with their parts of mean

	// The gradients of all parameters, and last the loss.
	sums   []int64 // in units of 1/fixedPoint
	mean   []float32
	starts []int // of each stage in them, and last their length

	// For one view.
	all, line   *allreduce.Comm   // all peers; those of this pipeline
	left, right *allreduce.Comm   // this peer with a neighbour in the pipeline, or nil
	rings       []*allreduce.Comm // by stage; nil if this peer does not compute it
	start       int               // of its first stage in sums
	parts       []*part           // they take micro-batches in turns
}

// The limits of a sum in 64 bits.
const (
	fixedPoint      = 1 << 40 // the part of a gradient below its reciprocal is lost
	maxNorm         = 1 << 10
	maxMicroBatches = 1 << 12
)

// A param is a parameter with its gradient, for the solver.
type param struct {
	*gorgonia.Node
	gradient *tensor.Dense
}

func (p param) Grad() (gorgonia.Value, error) { return p.gradient, nil }

func newPipeline(m *model, s settings, data *text) *pipeline {
	p := &pipeline{settings: s, data: data, whole: m, starts: []int{0}}
	size := 0
	for i, n := range m.Params { // the embedding, and then a matrix and a bias for each layer
		if i%2 == 1 && i > 1 && slices.Contains(s.shape.cuts(s.stages), i/2) {
			p.starts = append(p.starts, size)
		}
		size += n.Shape().TotalSize()
	}
	p.sums, p.mean, p.starts = make([]int64, size+1), make([]float32, size+1), append(p.starts, size+1)
	rest := p.mean
	for _, n := range m.Params {
		size := n.Shape().TotalSize()
		p.params = append(p.params, param{n, tensor.New(tensor.WithShape(n.Shape()...), tensor.WithBacking(rest[:size:size]))})
		rest = rest[size:]
	}
	return p
}

// pipelined trains in pipelines. The bridge only keeps the state: the weights, and the solver's.
func (t *trained) pipelined(ctx context.Context, s settings, data *text) error {
	g, p, solver, passes := t.Group, newPipeline(t.model, s, data), s.solver(t.Group.LearningRateScale), 0.0
	if s.local > 1 || g.Local() > 1 || !g.Choice().Exact() {
		return errors.New("-stages sums exact gradients in every step: remove -local and -codec")
	}
	defer p.closeParts()
	t.Bridge.Solver(solver)
	t.Passes = func() float64 { return passes }
	g.BindPasses() // when a peer is lost, all begin the step anew
	var mine []int64
	for shard, err := range g.Shards(ctx, s.samples(data)) {
		if err != nil {
			return err
		}
		t.Pass()
		for _, n := range shard.Samples {
			mine = append(mine, int64(n))
		}
		if !shard.Last {
			continue
		}
		c, _, err := g.Pass()
		if err == nil {
			err = p.step(ctx, c, mine)
		}
		if mine = mine[:0]; err != nil && g.Again(ctx, err) {
			continue
		} else if err != nil {
			return err
		}
		var total float64
		committed, err := g.Commit(ctx, func(c *allreduce.Comm, w elastic.Weights) error {
			total = w.Total
			return c.Barrier(ctx)
		}, func() error { return solver.Step(p.params) })
		if err != nil {
			return err
		}
		if committed {
			passes += total
			t.step(float64(p.mean[len(p.mean)-1]))
		}
	}
	return nil
}

// step computes the mean gradient over the samples of all peers, in p.mean.
func (p *pipeline) step(ctx context.Context, c *allreduce.Comm, mine []int64) error {
	if err := p.arrange(ctx, c); err != nil {
		return err
	}
	parts, err := c.Gather(ctx, allreduce.Of(mine).Bytes())
	if err != nil {
		return err
	}
	var samples []int
	for _, n := range allreduce.Elements[int64](allreduce.Over(slices.Concat(parts...), allreduce.Int64)) {
		samples = append(samples, int(n))
	}
	slices.Sort(samples) // the micro-batches do not depend on who was given what
	micro := slices.Collect(slices.Chunk(samples, p.shard))
	head := c.Rank() - p.line.Rank()
	lo, _ := ring.Chunk(len(micro), c.Size(), head)
	_, hi := ring.Chunk(len(micro), c.Size(), head+p.line.Size()-1)
	if err := p.run(ctx, micro[lo:hi]); err != nil {
		return err
	}
	return p.reduce(ctx, float64(len(samples))/float64(p.shard))
}

// arrange forms the process groups of a new view, and builds the graphs of this peer's stages.
func (p *pipeline) arrange(ctx context.Context, c *allreduce.Comm) (err error) {
	if c == p.all {
		return nil
	}
	split := func(member bool, color int) (group *allreduce.Comm) {
		if !member {
			color = -1
		}
		if err == nil {
			if group, err = c.Split(ctx, color, 0); errors.Is(err, allreduce.ErrNotMember) {
				err = nil
			}
		}
		return group
	}
	if p.line = split(true, c.Rank()/p.stages); err != nil {
		return err
	}
	at, size := p.line.Rank(), p.line.Size()
	for parity := range 2 { // a pair is named after its left peer
		if at%2 == parity {
			p.right = split(at < size-1, c.Rank())
		} else {
			p.left = split(at > 0, c.Rank()-1)
		}
	}
	lo, hi := ring.Chunk(p.stages, size, at)
	p.start, p.rings = p.starts[lo], nil
	for i := range p.stages {
		p.rings = append(p.rings, split(lo <= i && i < hi, 0))
	}
	p.closeParts()
	for cuts := p.shape.cuts(p.stages); err == nil && len(p.parts) < size-at+min(at, 1); { // one more receives ahead
		var graph *part
		if graph, err = newPart(p.whole, cuts[lo], cuts[hi]); err == nil {
			p.parts = append(p.parts, graph)
		}
	}
	if err == nil {
		p.all = c
	}
	return err
}

func (p *pipeline) closeParts() {
	for _, graph := range p.parts {
		_ = graph.backward() // it still waits if the ring broke
		graph.VM.Close()
	}
	p.parts = nil
}

// run takes the micro-batches through this peer's stages by the schedule 1F1B: a peer is as many forward passes
// ahead as there are peers to its right, and then alternates.
//
//	left   F0 F1    B0 F2 B1 F3 B2    B3
//	right     F0 B0 F1 B1 F2 B2 F3 B3
func (p *pipeline) run(ctx context.Context, micro [][]int) error {
	clear(p.sums)
	for _, graph := range p.parts[:min(len(p.parts), len(micro))] {
		p.expect(graph)
	}
	ahead := p.line.Size() - 1 - p.line.Rank()
	for i := range len(micro) + ahead {
		if i < len(micro) {
			if err := p.forward(ctx, p.parts[i%len(p.parts)], micro[i]); err != nil {
				return err
			}
		}
		if j := i - ahead; j >= 0 {
			if err := p.backward(ctx, p.parts[j%len(p.parts)], j+len(p.parts) < len(micro)); err != nil {
				return err
			}
		}
	}
	return nil
}

// expect begins to receive the input of a graph's next micro-batch.
func (p *pipeline) expect(graph *part) {
	if p.left != nil {
		graph.received = p.left.StartRecv(allreduce.Of(floats(graph.input.Value())), 0)
	}
}

func (p *pipeline) forward(ctx context.Context, graph *part, samples []int) error {
	p.shape.fill(p.data.train, graph.xs, graph.ys, samples)
	if p.left != nil {
		if err := graph.received.Wait(ctx); err != nil {
			return err
		}
	}
	activations, err := graph.forward()
	if err != nil || p.right == nil {
		return err
	}
	graph.received = p.right.StartRecv(allreduce.Of(floats(graph.cut.gradient)), 1)
	return p.right.Send(ctx, allreduce.Of(activations), 1)
}

// backward ends a micro-batch. again says that the graph will take another.
func (p *pipeline) backward(ctx context.Context, graph *part, again bool) error {
	if p.right != nil {
		if err := graph.received.Wait(ctx); err != nil {
			return err
		}
	}
	if err := graph.backward(); err != nil {
		return err
	}
	if again {
		p.expect(graph)
	}
	if p.left != nil {
		if err := p.left.Send(ctx, allreduce.Of(floats(graph.input.Deriv().Value())), 0); err != nil {
			return err
		}
	}
	return p.add(graph)
}

// add adds the gradients of a micro-batch, and its loss, to the sums.
func (p *pipeline) add(graph *part) error {
	sums := p.sums[p.start:]
	for _, n := range graph.weights {
		gradient := floats(n.Deriv().Value())
		if !(allreduce.SquaredNorm(allreduce.Of(gradient)) < maxNorm*maxNorm) {
			return fmt.Errorf("the gradient of %s is not finite, or its norm is above %d: is -lr too large?", n.Name(), maxNorm)
		}
		to := sums[:len(gradient)]
		for i, g := range gradient {
			to[i] += int64(g * fixedPoint)
		}
		sums = sums[len(gradient):]
	}
	if p.right == nil {
		sums[0] += int64(graph.Loss.Data().(float32) * fixedPoint)
	}
	return nil
}

// reduce sums the gradients of each stage in its ring, and hands their mean to the other peers of the pipeline.
func (p *pipeline) reduce(ctx context.Context, passes float64) error {
	for i, stage := range p.rings {
		if stage == nil {
			continue
		}
		sums, mean, by := p.sums[p.starts[i]:p.starts[i+1]], p.mean[p.starts[i]:], 1/(fixedPoint*passes)
		if err := stage.AllReduce(ctx, allreduce.Of(sums), allreduce.Sum); err != nil {
			return err
		}
		for j, sum := range sums {
			mean[j] = float32(float64(sum) * by)
		}
	}
	lengths := make([]int, p.line.Size())
	for at := range lengths {
		lo, hi := ring.Chunk(p.stages, len(lengths), at)
		lengths[at] = p.starts[hi] - p.starts[lo]
	}
	return p.line.AllGather(ctx, allreduce.Of(p.mean), lengths)
}

// cuts returns the first layer of each stage, and last the number of layers. The stages get about equal work.
func (s shape) cuts(stages int) []int {
	work := []float64{0, float64(s.context * s.embedding)} // of the layers before each, in units of hidden
	for i := range s.deeper {
		work = append(work, work[1+i]+float64(s.hidden))
	}
	total, cuts := work[len(work)-1]+float64(s.symbols), []int{0}
	for i := 1; i < stages; i++ {
		at, goal := cuts[i-1]+1, total*float64(i)/float64(stages)
		for at < s.layers()-(stages-i) && work[at+1]-goal < goal-work[at] {
			at++
		}
		cuts = append(cuts, at)
	}
	return append(cuts, s.layers())
}

// A part is the graph of consecutive layers, for one micro-batch.
type part struct {
	model
	weights gorgonia.Nodes // its share of the model's parameters
	input   *gorgonia.Node // the activations of the stage before; nil in the first stage
	cut     *cut           // nil in the last stage

	received *allreduce.Work // fills input, and later the cut's gradient
}

// newPart builds the graph of the layers from lo up to hi.
func newPart(whole *model, lo, hi int) (*part, error) {
	p := &part{model: model{shape: whole.shape}}
	err := p.BuildPart(&whole.Classifier, func() (out, labels *gorgonia.Node, err error) {
		if lo > 0 {
			p.input = p.Input("activations", make([]float32, p.Rows*p.shape.hidden), p.Rows, p.shape.hidden)
		}
		out, labels, err = p.addLayers(p.input, lo, hi)
		if p.weights = p.Params; lo > 0 {
			p.Params = append(p.Params, p.input) // so that it gets a gradient
		}
		if err == nil && labels == nil {
			err = p.addCut(out)
		}
		return out, labels, err
	})
	if err != nil {
		return nil, err
	}
	p.Start(gorgonia.WithEngine(blas.Engine{}))
	return p, blas.Refit(p.VM, nil)
}

// addCut adds a backward pass that begins with the gradient of out, which the next stage sends.
func (p *part) addCut(out *gorgonia.Node) error {
	p.cut = &cut{
		activations: make(chan []float32), resume: make(chan struct{}), done: make(chan error, 1),
		gradient: tensor.New(tensor.WithShape(out.Shape()...), tensor.Of(tensor.Float32)),
	}
	gradient, err := gorgonia.ApplyOp(p.cut, out)
	if err == nil {
		_, err = gorgonia.Backpropagate(gorgonia.Nodes{out}, gorgonia.Nodes{gradient}, p.Params)
	}
	return err
}

// forward runs the graph up to its cut, and returns the activations there. Without a cut it runs both passes.
func (p *part) forward() ([]float32, error) {
	if p.VM.Reset(); p.cut == nil {
		return nil, p.VM.RunAll()
	}
	go func() { p.cut.done <- p.VM.RunAll() }()
	select {
	case h := <-p.cut.activations:
		p.cut.waits = true
		return h, nil
	case err := <-p.cut.done:
		return nil, fmt.Errorf("the forward pass of a stage: %w", err)
	}
}

// backward runs the rest of a graph that waits at its cut.
func (p *part) backward() error {
	if p.cut == nil || !p.cut.waits {
		return nil
	}
	p.cut.waits = false
	p.cut.resume <- struct{}{}
	return <-p.cut.done
}

// A cut is the gorgonia.Op that stands for the later stages: from activations it makes their gradient. A machine
// runs the forward and the backward pass in one call, so it waits in this op between the two.
type cut struct {
	activations chan []float32
	gradient    *tensor.Dense // filled before resume
	resume      chan struct{}
	done        chan error // gets the result of the machine
	waits       bool       // the machine is in Do
}

func (c *cut) Do(in ...gorgonia.Value) (gorgonia.Value, error) {
	c.activations <- floats(in[0])
	<-c.resume
	return c.gradient, nil
}

func (c *cut) InferShape(...gorgonia.DimSizer) (tensor.Shape, error) { return c.gradient.Shape(), nil }

func (*cut) SymDiff(gorgonia.Nodes, *gorgonia.Node, *gorgonia.Node) (gorgonia.Nodes, error) {
	return nil, errors.ErrUnsupported
}

func (*cut) DiffWRT(int) []bool      { return []bool{false} }
func (*cut) Type() hm.Type           { return hm.NewFnType(hm.TypeVariable('a'), hm.TypeVariable('a')) }
func (*cut) Arity() int              { return 1 }
func (*cut) ReturnsPtr() bool        { return false }
func (*cut) CallsExtern() bool       { return false }
func (*cut) OverwritesInput() int    { return -1 }
func (*cut) String() string          { return "cut" }
func (c *cut) WriteHash(h hash.Hash) { fmt.Fprint(h, c) }
func (*cut) Hashcode() uint32        { return fnv.New32a().Sum32() }

func floats(v gorgonia.Value) []float32 { return v.Data().([]float32) }
