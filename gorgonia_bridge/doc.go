// Package bridge makes a Gorgonia training loop data-parallel.
//
// For an existing loop that cuts its own batches, call [MustJoin], and see [Ring]. The rest of this text is about
// loops that take their samples from the group.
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
// Most programs need only these names:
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

// The parts that do not depend on Gorgonia, such as gradient buckets and their all-reduces, are in
// package elastic/loop/adapter. The files here connect its Adapter with Gorgonia:
//
//	bridge.go    Attach, and its options
//	hook.go      notifies the Adapter when the tape machine has completed a gradient
//	gradient.go  the Adapter reads and writes Gorgonia's gradients
//	step.go      solver.Step lets the Adapter commit the step, and the inner solver apply the means
//	stats.go     statistics about communication
//	rows.go      the rows of embeddings that a step has touched
//	host.go      the peers of a host divide the step of the solver
//	solvers.go   further solvers
//	selection.go a Step on some of the parameters
//	mistakes.go  ignored errors, padding and inputs that differ
//	state.go     the saved state, for joining peers and checkpoints
//	norms.go     running statistics of batch norm
//	syncnorm.go  batch norm over the rows of all peers
//	turns.go     several models that are updated alternately, as in a GAN
//
// Ring forwards to package internal/batches. What it has in common with Bridge is in internal/graph.
