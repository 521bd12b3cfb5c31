// Package bridge makes a Gorgonia training loop data-parallel. The recommended way is a [Ring], which wraps the loop
// that the program already has:
//
//	ring := bridge.MustJoin()
//	defer ring.Close()
//	size := ring.BatchSize(120) // build the graph for this many rows
//	vm := gorgonia.NewTapeMachine(graph, ring.VM(params...))
//	solver := ring.Solver(gorgonia.NewAdamSolver())
//	for epoch := range ring.Epochs(10) {
//		for b := range ring.Batches(rows / size) {
//			… // fill the inputs with batch b, RunAll, solver.Step, Reset
//		}
//	}
//
// Started by itself, this program trains alone. Started with "ringrun -n 4 .", four peers divide each batch of 120
// rows, and train the same model. The loss must be a mean over the rows, and all peers must compute the same inputs for
// batch b.
//
// # Wrapping a loop
//
// Most programs need these names:
//
//   - [MustJoin] returns the Ring, and [Ring.Close] ends the run. MustJoin exits after any error; [JoinRing] is for a
//     program that handles errors itself.
//   - [Ring.BatchSize] divides the program's batch among the peers.
//   - [Ring.VM] replaces gorgonia.BindDualValues. The machine then computes faster, and sends gradients during the
//     backward pass.
//   - [Ring.Solver] wraps the solver, so that its Step applies the mean gradient of all peers.
//   - [Ring.Epochs] yields the epochs. In a peer that joins late, and in a resumed run, it begins at the run's epoch.
//   - [Ring.Batches] yields the numbers of this peer's batches.
//   - [Ring.Rand] gives the same random numbers on all peers, for shuffling.
//
// # Evaluating, printing and saving
//
// Every peer runs the whole program. The body of the loop sees only this peer's batches, and may run twice for one of
// them. What it writes to the model counts once in a step. Between calls of Batches, all peers have the same weights.
//
//   - [Ring.Total] adds up a variable over the batches of all peers, such as the loss of an epoch.
//   - [Average] and [Ring.Metric] give the mean loss of the last step.
//   - [Ring.Sum] divides an evaluation among the peers.
//   - [Ring.Keep] adds a variable, such as the best loss, to the state that checkpoints and joining peers get.
//   - [Ring.Once] lets one peer print, and [Ring.Save] lets one peer write a file.
//   - [Ring.Current] is false while a peer catches up with the run, and should not evaluate.
//   - [Weights] lists the parameters for a safetensors file.
//
// # Taking samples from the group
//
// A [Bridge] is for a loop over [elastic.Group.Shards], in which the group chooses the samples. Such a loop needs more
// changes. Use it for sites with their own data, or for a batch size that changes when the run
// resumes. [Attach] returns a Bridge, and the documentation of that type shows the loop.
package bridge
