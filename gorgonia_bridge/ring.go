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
//	vm := gorgonia.NewTapeMachine(g, ring.VM(params...))
//	solver := ring.Solver(gorgonia.NewAdamSolver())
//	for epoch := range ring.Epochs(10) {
//		for b := range ring.Batches(rows / 120) {
//			… // fill the inputs with batch b, RunAll, solver.Step, Reset
//		}
//	}
//
// Every peer runs the whole program, and the body once for each batch. Only RunAll is divided: it computes this peer's rows,
// and returns with the results of all rows. So any number of peers trains the model of the plain program, up to rounding.
// The methods of a Ring are for the goroutine that trains.
type Ring struct {
	// loop does the work. It is not embedded, so that the documentation shows the methods here.
	loop batches.Ring
}

// A RingOption changes how a Ring works.
type RingOption func(*ringOptions)

type ringOptions struct{ batches.Options }

// PerStep has no effect beside [Ring.BatchSize], since any number of peers divides any batch. Without BatchSize, a number above 1
// is refused: a program that wants one update for several batches calls Step only after the last of them.
func PerStep(batches int) RingOption {
	return func(o *ringOptions) { o.PerStep = &batches }
}

// RandomInputs declares that the peers may compute different inputs for the same batch, for example with random noise. A pass
// then takes some rows from each peer's batch. Otherwise different inputs are an error, since they usually mean that the peers
// number their words or split their data differently.
func RandomInputs() RingOption {
	return func(o *ringOptions) { o.RandomInputs = true }
}

// UnsyncedBatchNorm lets the rows of each peer have their own statistics in batch norm. The model then depends on the number of
// peers, but they do not wait for each other twice in each such layer.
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
// that no later code mistakes the weights for final. On Linux the program's own handler gets the signal just before that exit,
// and has 10 s if it handles SIGINT. A signal that is sent directly to a worker reaches its handler at once.
//
// Before that exit, a run with checkpoints begins the body once more, without Once and Save, to record its next inputs.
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
// [Ring.Epochs] or [Ring.Batches]. After an error, the loops yield nothing more, and [Ring.Close] returns that error. That is also how
// Ctrl-C ends the program: the process does not exit, and the error is [elastic.ErrDrained].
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

// BatchSize returns n. The graph is built for all rows of a batch, and [Ring.VM] divides them.
func (r *Ring) BatchSize(n int) int { return r.loop.BatchSize(n) }

// VM is the option of each machine that the Ring is to know. With params it replaces gorgonia.BindDualValues(params...), so that
// passes add to their gradients. Without params each pass replaces the gradients, as in a machine without options.
//
// In the body of a loop over [Ring.Batches], RunAll of a graph with gradients computes this peer's rows, and sends each gradient
// while it computes the next ones. An operation that cannot be divided is computed whole, and the run says so. Anywhere else,
// and in [Ring.Once], [Ring.Save] and [Ring.Sum], a machine computes alone.
//
// After a pass of a graph with gradients, the program can read the variables and their gradients, the scalars, what
// gorgonia.Read names, and a classifier's predictions. These are the output of the last layer and what follows from it before the
// labels come in, if they have at most 64 numbers for each row, or fewer than the largest input. Reading another node panics, also
// without a launcher. A graph without gradients keeps every node, and so does a machine with gorgonia.TraceExec. A value that the
// program holds is not overwritten, except a gradient or the target of Read.
//
// The variables of a graph with gradients are in checkpoints, and so are those of any other graph that have the name or the
// shape of a weight. The numbers of Dropout and of random nodes follow from [Seed], the call of Batches and the batch.
//
// Without a launcher, VM also makes all matrix products as fast as those of a peer.
func (r *Ring) VM(params ...*gorgonia.Node) gorgonia.VMOpt {
	if r.loop.IsAlone() && !r.loop.IsPlain() {
		useFastProducts()
	}
	return r.loop.VM(params...)
}

// Solver puts a solver into the state that checkpoints store and newcomers receive, and returns that same solver. A program may
// have any number of them. One that updates its weights itself passes nil.
//
// s must be one of Gorgonia's solvers, or have the methods of elastic.State. Those of package solver do, and are the fastest.
func (r *Ring) Solver(s gorgonia.Solver, opts ...Option) gorgonia.Solver {
	var o options
	for _, opt := range opts {
		opt(&o)
	}

	r.loop.AddSolver(s, o.SolverOptions)
	return s
}

// Epochs replaces "for epoch := 0; epoch < n; epoch++" around the loops over [Ring.Batches]. On a newcomer and in a
// resumed run it begins at the run's epoch, with the numbers of [Ring.Rand] and the kept variables from the start of that
// epoch. Give [Ring.Keep] whatever else one epoch passes to the next: the best loss, or an order that is shuffled in place.
//
// Evaluate and save after Batches. Before that call, such a process is in the middle of its first epoch, and
// [Ring.Current] is false.
//
// If an earlier epoch has built a graph, created a solver or switched to other weights, Epochs first yields that one. Current is
// false there too, and Batches yields nothing. After a Shuffle of Rand whose slice is not kept, it yields all epochs.
//
// Without Epochs, a new process does not know where an earlier training has stopped early, so Rand may then shuffle differently. Such
// a program should seed its shuffles from its own fold and epoch.
func (r *Ring) Epochs(n int) iter.Seq[int] { return r.loop.Epochs(n) }

// Batches replaces "for b := 0; b < n; b++". Every peer runs the body once for each batch, and all must compute the same
// inputs and make the same passes. A pass that loses a peer is repeated within RunAll.
//
// A newcomer or a resumed run begins at the run's batch, with the graphs' variables, the solvers, the gradients that have
// accumulated, and the variables of [Ring.Keep] and [Ring.Total]. It is refused if its inputs or its learning rate show that it
// lacks a counter or a cursor. If the body has built a graph, created a solver or left the loop, such a process first runs it
// again for that batch, with Current false. Calls that the run has finished yield nothing; see [Ring.Current].
//
// With ringrun -local K, a pass computes this peer's rows and takes them for the whole batch, and the peers combine their
// weights after a round of K batches. Inside the body the weights, the solver, the loss and the statistics of batch norm are then
// this peer's own, while [Ring.Metric] and [Ring.Save] have the result of the last round. A call ends with a round, so after it all
// peers have one model. The others learn of a break at the end of the round, and a lost peer's part of its round is lost. The solvers'
// moments are never averaged. gorgonia.Read of a node with rows makes the peers wait for each other in every step.
//
// The status and the audit count batches, not rows. The audit leaves out calls with more batches than the first.
func (r *Ring) Batches(n int) iter.Seq[int] {
	_, file, line, _ := runtime.Caller(1)
	return r.loop.Batches(n, fmt.Sprint(file, ":", line))
}

// Current reports whether the weights belong to this place in the program. It is false while a newcomer or a resumed run passes
// through code that the run has left behind, and after an error. Evaluate the model, and decide to stop early, only when it is
// true. With -local do so between the calls, since inside the loop each peer has its own weights.
func (r *Ring) Current() bool { return r.loop.Current() }

// Rand returns a generator that gives the same numbers on all peers, in every run and without a launcher. Inside the
// loop over Batches they depend on the call and the batch, and outside on the number of calls so far.
func (r *Ring) Rand() *rand.Rand { return r.loop.Rand() }

// Keep adds a variable to the state that checkpoints store and newcomers receive, such as the best loss or a count of steps. It
// may change anywhere. what is a pointer to anything that package gob encodes, tensors included; a slice, a map or a tensor,
// which is then restored in place; a *rand.Rand of math/rand or math/rand/v2; or a type with the methods of elastic.State, or
// with MarshalBinary and UnmarshalBinary.
//
// A later Keep with the same name replaces the earlier one. A resumed run warns if the program begins with another value than
// the run did, since the checkpoint replaces it.
func (r *Ring) Keep(name string, what any) { r.loop.Keep(name, what) }

// KeepAll calls [Ring.Keep] for each name and variable:
//
//	ring.KeepAll(map[string]any{"step": &step, "best": &best, "order": order, "random": random})
func (r *Ring) KeepAll(variables map[string]any) { r.loop.KeepAll(variables) }

// Sum divides an evaluation among the peers. It calls add for some of the batches from 0 to n-1, and sets sums to the
// total over all batches, which is the same on every peer. add must add the results of batch b to the slice that it gets.
//
// All peers call Sum. Each batch counts once, whichever peers come and go. Inside a loop over Batches, each peer computes all
// batches. If [Ring.Current] is false, Sum leaves zeros.
func (r *Ring) Sum(n int, sums []float64, add func(b int, sums []float64)) { r.loop.Sum(n, sums, add) }

// Total is [Ring.Keep] for a variable to which the body of the loop over [Ring.Batches] adds, such as a sum of losses. A process
// that begins in the middle of a call so has the sum of all its batches. With -local, each round adds the mean of what the peers
// have added. number points to an int, an int64, a float32 or a float64.
//
// A later Total with the same name or variable replaces the earlier one.
func (r *Ring) Total(name string, number any) { r.loop.Total(name, number) }

// Once calls f on one peer, and only if [Ring.Current] is true. It is for printing. It waits for no other peer, so a line
// is missing if its peer dies just then; write files in [Ring.Save]. f must change nothing that the training depends on.
func (r *Ring) Once(f func()) { r.loop.Once(f) }

// Metric returns the value that was given to [Ring.Solver] with [Average], as the last batch has left it. With -local it is the
// mean over the last round. It is the same on all peers, and NaN before the first batch or round.
// It panics if no value has that name.
func (r *Ring) Metric(name string) float64 { return r.loop.Metric(name) }

// Save calls write on one peer, and only if [Ring.Current] is true. All peers call it, before Close. If the writer dies,
// another peer writes, so write should create a temporary file and rename it. An error of write is an error of the Ring.
//
// Inside a loop over Batches with -local, write sees the agreed model of the last round, in place of this peer's own. In the
// runs of ringbench report, no trained model is written.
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
