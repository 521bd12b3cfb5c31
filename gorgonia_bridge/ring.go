package bridge

import (
	"context"
	"fmt"
	"iter"
	"math/rand"
	"os"
	"runtime"

	"gonum.org/v1/gonum/blas/gonum"
	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/batches"
)

// A Ring makes an existing training loop data-parallel. The loop stays where it is, and cuts its own batches:
//
//	ring := bridge.MustJoin()
//	defer ring.Close()
//	size := ring.BatchSize(120) // build the graph for this many rows
//	vm := gorgonia.NewTapeMachine(g, ring.VM(params...))
//	solver := ring.Solver(gorgonia.NewAdamSolver())
//	for epoch := range ring.Epochs(10) {
//		for b := range ring.Batches(rows / size) {
//			… // fill the inputs with batch b, RunAll, solver.Step, Reset
//		}
//	}
//
// Without a launcher the program trains as it did before. With peers, a step averages the gradients of consecutive
// batches that have 120 rows together, whichever peers come and go. A program that does not call BatchSize has one
// batch in a step for each initial peer. The methods of a Ring are for the goroutine that trains.
type Ring struct {
	// loop does the work. It is not embedded, so that the documentation shows the methods here.
	loop batches.Ring
}

// A RingOption changes how a Ring works.
type RingOption func(*ringOptions)

type ringOptions struct{ batches.Options }

// PerStep sets how many consecutive batches a step averages, with any number of peers and also without a launcher. The
// default is the number of peers with which the run begins. Peers beyond that number have no batch.
//
// With [Ring.BatchSize] it leaves room for peers that join later: the batch is divided as for this many peers.
func PerStep(batches int) RingOption {
	return func(o *ringOptions) { o.PerStep = &batches }
}

// RandomInputs declares that the peers may compute different inputs for the same batch, for example with random noise.
// Otherwise that is an error, since it usually means that they number their words or split their data differently.
func RandomInputs() RingOption {
	return func(o *ringOptions) { o.RandomInputs = true }
}

// UnsyncedBatchNorm lets each of the batches into which [Ring.BatchSize] divides a step have its own statistics in batch
// norm. The model then depends on the number of peers, but they do not wait for each other twice in each such layer.
func UnsyncedBatchNorm() RingOption {
	return func(o *ringOptions) { o.UnsyncedNorms = true }
}

// Seed selects the numbers that [Ring.Rand] generates, and those of random operations under [Ring.VM].
// It must be the same on all peers. The default is 0.
func Seed(seed int64) RingOption {
	return func(o *ringOptions) { o.Seed = seed }
}

// MustJoin is [JoinRing] for a main function. After any error, also a later one, it prints the error and exits with
// status 1. On Ctrl-C the peers finish their step, write a checkpoint if the run has any, and exit inside the loop, so
// that no later code mistakes the weights for final. The program's own handler gets the signal just before that exit.
func MustJoin(opts ...RingOption) *Ring {
	r, err := JoinRing(context.Background(), opts...)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	r.loop.ExitOnError()
	return r
}

// JoinRing returns a Ring for the run that the launcher describes. It connects to the other peers in the first call of
// [Ring.BatchSize], [Ring.Epochs] or [Ring.Batches]. After an error, the loops yield nothing more, and [Ring.Close]
// returns that error.
//
// Under a launcher it replaces Gorgonia's default BLAS by the faster one of package blas, which rounds differently.
func JoinRing(ctx context.Context, opts ...RingOption) (*Ring, error) {
	config, err := elastic.FromEnv()
	if err != nil {
		return nil, err
	}

	var o ringOptions
	for _, opt := range opts {
		opt(&o)
	}
	r := new(Ring)
	if err := r.loop.Init(ctx, config, o.Options); err != nil {
		return nil, err
	}

	if !r.loop.IsAlone() {
		useFastProducts()
	}
	return r, nil
}

// useFastProducts replaces Gorgonia's default BLAS. One that the program has chosen stays.
func useFastProducts() {
	if _, isDefault := gorgonia.WhichBLAS().(gonum.Implementation); isDefault {
		gorgonia.Use(blas.Implementation{})
	}
}

// BatchSize divides the program's batch of n rows among the peers. It returns a divisor of n: build the graph for that
// many rows, and pass rows/size to [Ring.Batches]. A step then covers n rows, so the peers train the model of the plain
// program, with its learning rate. Without a launcher it returns n.
//
// That holds for a loss that is a mean over the rows; a solver's WithBatchSize then keeps n. If the loss is a sum,
// multiply it by n, divided by the result of BatchSize. Batches leaves out the last batches if they do not fill a
// step, as a loop over rows/n batches leaves out the last rows.
//
// In a machine with [Ring.VM], batch norm has the statistics of all n rows; see [UnsyncedBatchNorm].
//
// The result suits the number of peers with which the run has begun, or the argument of [PerStep]. Newcomers and resumed
// runs get the same. Call BatchSize before the first call of Batches. Further calls divide by the same number.
func (r *Ring) BatchSize(n int) int { return r.loop.BatchSize(n) }

// VM replaces the option gorgonia.BindDualValues(params...) of a tape machine. The machine then computes with package
// blas, and reuses the tensors of hidden layers unless the program is seen to keep them; see blas.Refit. Gradients and
// predictions stay where they are. If the body of the loop has one Step, each gradient is all-reduced while the machine
// still computes the next ones. Without params, it is for a machine that evaluates.
//
// The numbers of Dropout and of random nodes follow from [Seed], the call of Batches and the batch.
//
// Without a launcher, VM also makes all matrix products as fast as those of a peer.
func (r *Ring) VM(params ...*gorgonia.Node) gorgonia.VMOpt {
	if r.loop.IsAlone() && !r.loop.IsPlain() {
		useFastProducts()
	}
	return r.loop.VM(params...)
}

// Solver wraps a solver for use inside loops over [Ring.Batches]. When this peer has given Step the last of its batches
// of a step, Step averages the gradients over all batches, and calls s.Step. A program may have any number of solvers.
//
// s must be one of Gorgonia's solvers, or have the methods of elastic.State, as those of package solver do. To change the
// learning rate, apply gorgonia.WithLearnRate to s: it has no effect on the wrapper. A step uses the options that s had
// for the first of its batches. Without a launcher, Solver returns s itself.
func (r *Ring) Solver(s gorgonia.Solver, opts ...Option) gorgonia.Solver {
	var o options
	for _, opt := range opts {
		opt(&o)
	}

	if !r.loop.IsAlone() {
		r.loop.Fail(checkLostOption())
	}
	return r.loop.Solver(s, o.SolverOptions)
}

// Epochs replaces "for epoch := 0; epoch < n; epoch++" around the loops over [Ring.Batches]. On a newcomer and in a
// resumed run it begins at the run's epoch, with the numbers of [Ring.Rand] and the kept variables from the start of that
// epoch. Give [Ring.Keep] whatever else one epoch passes to the next: the best loss, or an order that is shuffled in place.
//
// Evaluate and save after Batches. Before that call, such a process is in the middle of its first epoch, and
// [Ring.Current] is false.
//
// Only Step shows the weights and solvers. If the run has trained others than in its current epoch, Epochs first yields
// the epochs that show those, and Current is false there too. After a Shuffle of Rand whose slice is not kept, it yields all.
func (r *Ring) Epochs(n int) iter.Seq[int] { return r.loop.Epochs(n) }

// Batches replaces "for b := 0; b < n; b++". It yields this peer's part of the numbers from 0 to n-1. All peers must
// make the same calls of Batches, and the body must compute its inputs from b and the program's epoch alone.
//
// The body can run more than once for a batch. Each call begins with a probe: a run of the body whose gradients are
// discarded, and which shows the solvers, weights and inputs. A step that loses a peer is repeated. So what the
// body adds up is only a sample, unless the variable was given to [Ring.Total].
//
// What the body writes to the variables of the graph counts once in a step, and is in checkpoints. That includes copies of
// weights in other graphs with [Ring.VM], and kept slices of floats. All batches of a step must write the same.
//
// All batches of a call must make the same calls of Step, or none. A break ends the call on all peers, after the
// current step.
//
// A newcomer or a resumed run that does not use [Ring.Epochs] passes through the calls that the run has finished, which
// consist only of the probe. So its own epoch counter, schedules and seeded shuffles catch up; see [Ring.Current].
//
// With ringrun -local K, Step applies the mean gradient of this peer's batches alone, and the peers combine their weights
// after a round of K steps. The body must then have one Step. Inside it the weights, the solver and the statistics of
// batch norm are this peer's own, while [Ring.Metric] and [Ring.Save] have the result of the last round. A call ends
// with a round, so after it all peers have one model. A break reaches the other peers at the end of the round,
// and a round that loses a peer is repeated.
func (r *Ring) Batches(n int) iter.Seq[int] {
	_, file, line, _ := runtime.Caller(1)
	return r.loop.Batches(n, fmt.Sprint(file, ":", line))
}

// Current reports whether the weights belong to this place in the program. It is false after a call of Batches that
// the run had finished before, during a probe or another run of the body whose gradients are discarded, and after
// an error. Evaluate the model, and decide to stop early, only
// when it is true. With -local do so between the calls, since inside the loop each peer has its own weights.
func (r *Ring) Current() bool { return r.loop.Current() }

// Rand returns a generator that gives the same numbers on all peers, in every run and without a launcher. Inside the
// loop over Batches they depend on the call and the batch, and outside on the number of calls so far.
func (r *Ring) Rand() *rand.Rand { return r.loop.Rand() }

// Keep adds a variable to the state that checkpoints store and newcomers receive, such as the best loss so far. It
// accepts the types that [Bridge.KeepValue] does. The body of the loop over Batches may change only a slice of floats.
// At the start of each call all peers get the value of one. A later Keep with the same name replaces the earlier one.
// A resumed run warns if the program begins with another value than the run did, since the checkpoint replaces it.
func (r *Ring) Keep(name string, what any) { r.loop.Keep(name, what) }

// Sum divides an evaluation among the peers. It calls add for some of the batches from 0 to n-1, and sets sums to the
// total over all batches, which is the same on every peer. add must add the results of batch b to the slice that it gets.
//
// All peers call Sum, outside of a loop over Batches. Each batch counts once, whichever peers come and go. If
// [Ring.Current] is false, Sum leaves zeros.
func (r *Ring) Sum(n int, sums []float64, add func(b int, sums []float64)) { r.loop.Sum(n, sums, add) }

// Total declares a variable to which the body of the loop over [Ring.Batches] adds, such as a sum of losses or a count of
// right answers. After each later call of Batches it has grown by what all batches have added, on every peer and
// whichever peers have come and gone. number points to an int, an int64, a float32 or a float64.
//
// The body must add to it before its last Step. Inside the body it has the sum of the finished steps, and the additions
// of this batch. A later Total with the same name or variable replaces the earlier one.
func (r *Ring) Total(name string, number any) { r.loop.Total(name, number) }

// Once calls f on one peer, and only if [Ring.Current] is true. It is for printing. It waits for no other peer, so a line
// is missing if its peer dies just then; write files in [Ring.Save]. Inside a loop over Batches, the peer that has the
// batch calls f.
func (r *Ring) Once(f func()) { r.loop.Once(f) }

// Metric returns the mean, over the batches of the last step, of a value that was given to [Ring.Solver] with [Average].
// With -local it covers the last round. It is the same on all peers, and NaN before the first step or round.
// It panics if no value has that name.
func (r *Ring) Metric(name string) float64 { return r.loop.Metric(name) }

// Save calls write on one peer, and only if [Ring.Current] is true. All peers call it, before Close. If the writer dies,
// another peer writes, so write should create a temporary file and rename it. An error of write is an error of the Ring.
//
// Inside a loop over Batches, the peer that has the batch writes. With -local, write then sees the agreed model of the last
// round, in place of this peer's own. In the runs of ringbench report, no trained model is written.
func (r *Ring) Save(write func() error) { r.loop.Save(write) }

// Group returns the group of peers, or nil if this peer could not connect. It is for Steps, Rank, Size and Observe,
// which have their values from the first step on. Do not train or save with it. Call it before Close: without a
// launcher there is no group until the first call. With -local, Steps counts rounds, and OwnSteps their local steps.
func (r *Ring) Group() *elastic.Group { return r.loop.Group() }

// Close ends the run together with the other peers. It returns the first error of the Ring. If this peer was stopped
// before the end, that is [elastic.ErrDrained] or [elastic.ErrOver]. When Close is deferred, a panic fails the run.
func (r *Ring) Close() error {
	if r.loop.IsAlone() {
		return r.loop.Close()
	}
	if cause := recover(); cause != nil {
		r.loop.Panicked(cause)
		panic(cause)
	}
	return r.loop.Close()
}
