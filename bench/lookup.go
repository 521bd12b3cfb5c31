package bench

import (
	"context"
	"time"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
)

// A Lookup is ringrun's side of "ringbench rows". It trains an embedding in Gorgonia by SGD: in each step a peer
// looks up some rows, and the loss is the mean of their squares. Weights and rows are those of
// versus/torch_train.py.
type Lookup struct {
	Rows    int           `json:"rows"`
	Width   int           `json:"width"`
	Touched int           `json:"touched"`        // different rows, by each peer in a step
	Time    time.Duration `json:"time"`           // how long to measure
	Loop    bool          `json:"loop,omitempty"` // with package loop, and without naming the rows; only in a Job
}

// lookupBatches is how many batches a peer takes in turns, so that their rows do not stay in a cache.
const lookupBatches = 8

// perceptron returns the task as the script takes it. The rate takes a fifth off the rows of a single peer.
func (l Lookup) perceptron() Perceptron {
	p := Perceptron{Widths: []int{l.Rows}, Embedding: l.Width, Batch: l.Touched, Time: l.Time, Warmup: lookupBatches}
	p.Rate = float64(l.Touched*l.Width) / 10
	return p.WithDefaults()
}

// Run executes this peer's part of the training. All peers must call it; rank 0 reports.
func (l Lookup) Run(g *elastic.Group, report func(Result)) error {
	gorgonia.Use(blas.Implementation{})
	n := &perceptron{Perceptron: l.perceptron(), graph: gorgonia.NewGraph(), late: gorgonia.NewF64(0)}
	rows := make([]int, l.Touched)
	if err := l.build(n, rows); err != nil {
		return err
	}
	if err := n.attach(g); err != nil {
		return err
	}
	defer n.vm.Close()
	if err := g.Sync(context.Background()); err != nil { // ends with the group
		return err
	}
	var batches [lookupBatches][]int
	for i := range batches {
		batches[i] = l.batch(lookupBatches*g.Rank() + i)
	}
	n.load = func() { copy(rows, batches[g.Steps()%lookupBatches]) }
	return n.train(g, report)
}

func (l Lookup) build(n *perceptron, rows []int) error {
	out, err := gorgonia.ByIndices(n.param("table", 90, 1, l.Rows, l.Width), n.node("rows", rows, l.Touched), 0)
	if err != nil {
		return err
	}
	if out, err = gorgonia.HadamardProd(out, out); err != nil {
		return err
	}
	return n.total(out, 1/float32(l.Touched*l.Width))
}

// batch returns one row from each of Touched equal ranges of the table, in a scattered order.
func (l Lookup) batch(seed int) []int {
	rows := make([]int, l.Touched)
	for j := range rows {
		i := uint64(j) * 7919 % uint64(l.Touched)
		lo, hi := i*uint64(l.Rows)/uint64(l.Touched), (i+1)*uint64(l.Rows)/uint64(l.Touched)
		x := uint32(i*2654435761 + uint64(seed)*1013904223)
		x = (x ^ x>>15) * 69069
		rows[j] = int(lo + uint64(x>>8)%(hi-lo))
	}
	return rows
}

// Lookup trains as a Lookup does, with an Embedding whose gradients are sparse, under DistributedDataParallel. Its
// processes are spread over the network namespaces, if there are any.
func (t Torch) Lookup(ctx context.Context, l Lookup, peers int, netns []Netns) (TrainResult, error) {
	t.batches = lookupBatches
	return t.trainIn(ctx, netns, l.perceptron(), peers)
}

// LookupOnRing is Lookup for a script that the executable ringrun starts, with these options.
func (t Torch) LookupOnRing(ctx context.Context, ringrun string, l Lookup, peers int, options ...string) (TrainResult, error) {
	t.batches = lookupBatches
	return t.TrainOnRing(ctx, ringrun, l.perceptron(), peers, options...)
}
