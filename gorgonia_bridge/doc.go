// Package bridge makes a Gorgonia training loop data-parallel. The recommended way is a [Ring], which wraps the loop
// that the program already has:
//
//	ring := bridge.MustJoin()
//	defer ring.Close()
//	vm := gorgonia.NewTapeMachine(graph, ring.VM(params...))
//	solver := ring.Solver(gorgonia.NewAdamSolver())
//	for epoch := range ring.Epochs(10) {
//		for b := range ring.Batches(rows / 120) {
//			… // fill the inputs with batch b, RunAll, solver.Step, Reset
//		}
//	}
//
// Started by itself, this program trains alone. Started with "ringrun -n 4 .", four peers divide each batch of 120
// rows, and train the same model. Each runs the whole program, and only RunAll is divided. All peers must compute the same
// inputs for batch b. To read a hidden layer after a pass, name it with gorgonia.Read; see [Ring.VM].
//
// # Wrapping a loop
//
// Most programs need these names:
//
//   - [MustJoin] returns the Ring, and [Ring.Close] ends the run. MustJoin exits after any error; [JoinRing] is for a
//     program that handles errors itself.
//   - [Ring.VM] replaces gorgonia.BindDualValues. The machine then computes faster, divides the rows of each pass among
//     the peers, and sends gradients during the backward pass.
//   - [Ring.Solver] puts the solver into the state that checkpoints and joining peers get.
//   - [Ring.Epochs] yields the epochs. In a peer that joins late, and in a resumed run, it begins at the run's epoch.
//   - [Ring.Batches] yields the numbers of the batches, in the same way.
//   - [Ring.Rand] gives the same random numbers on all peers, for shuffling.
//
// # Evaluating, printing and saving
//
// All peers have the same weights, losses and gradients at each line of the program. One that starts late lacks the other
// variables, unless the program declares them.
//
//   - [Ring.Keep] adds a variable to the state, such as a counter, the sum of an epoch's losses, or the best loss.
//   - [Ring.Total] takes the place of Keep for a sum, if the peers take local steps.
//   - [Average] shows the loss of the last step in ringrun status, and [Ring.Metric] returns it.
//   - [Ring.Sum] divides an evaluation among the peers.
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
