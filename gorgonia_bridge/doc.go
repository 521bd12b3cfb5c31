// Package bridge makes a Gorgonia training loop data-parallel.
//
// # Wrapping a loop
//
// A [Ring] is for an existing loop, which cuts its own batches:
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
// batch b. The body may run twice for a batch, so use [Average] and [Ring.Metric] for an epoch's loss. [Ring.Keep] adds
// variables to checkpoints, and [Ring.Save] lets one peer write the result.
//
// # Taking samples from the group
//
// A [Bridge] is for a loop that lets the group choose its samples. The rest of this text is about such loops.
//
// Call [Attach] first, in the function given to [elastic.Run]. Then pass [Bridge.VM] to the tape machine,
// wrap the solver, and take the samples from the group. Error handling is omitted here:
//
//	b, err := bridge.Attach(g, params, bridge.Average("loss", &loss))
//	vm := gorgonia.NewTapeMachine(graph, b.VM()) // replaces BindDualValues(params...)
//	solver := b.Solver(gorgonia.NewAdamSolver())
//	for shard, err := range g.Shards(ctx, samples) {
//		… // fill x and y with the rows of shard.Samples, padded with zeros
//		vm.RunAll()
//		solver.Step(gorgonia.NodesToValueGrads(params))
//		vm.Reset()
//	}
//
// Most such programs need only these names:
//
//   - [Attach] connects the parameters to a group. [Join] also joins the group, in place of elastic.Run.
//   - [Bridge.VM] and [Bridge.Solver] connect the tape machine and the solver.
//   - [Average] and [Bridge.Metric] average a value, such as the loss, over all peers.
//   - [Bridge.Adjust] clips or inspects the mean gradients before the update.
//   - [Bridge.KeepValue] and [Bridge.KeepNorms] register other state for checkpoints and joining peers.
//   - [Bridge.WriteSafetensors] and [Bridge.ReadSafetensors] save and load the model.
//
// # Passes and steps
//
// Each iteration of the loop is a pass. A step consists of one or more passes on each peer, and one
// update. The wrapped solver sums the gradients of all passes of all peers, divides by the number of
// passes, and lets the original solver apply the result. So a loss that is the mean over the rows of one
// pass yields the mean over the global batch, for any number of peers.
//
// With the option VM, each gradient is all-reduced while the tape machine still computes the remaining
// ones. Without that option (with or without BindDualValues), and with the Lisp machine, gradients are
// all-reduced after the pass. Each peer has its own dropout masks and, unless the graph uses
// [SyncBatchNorm], its own batch statistics.
package bridge
