// Package batches implements bridge.Ring, which makes a training loop data-parallel that cuts its own batches. A Ring
// has an Adapter for each call of Step in the body of a loop.
//
//	ring.go       joining and leaving; results.go has Sum, Save and Once, and alone.go runs without a launcher
//	size.go       BatchSize, and the division of a step; outlook.go learns the run's values beforehand
//	epochs.go     Epochs; epoch_state.go and shuffles.go record what it needs to leave epochs out
//	call.go       one call of Batches: joining, catching up, and taking steps
//	probe.go      finds the solvers and weights; inputs.go finds and compares the inputs, and misfits.go acts on that
//	step.go       one step; turn.go connects it with the Adapters, and vm.go with the tape machine
//	host.go       the model that the peers of a host share; gradients.go follows a gradient from its pass to Step
//	watchlist.go  what the body writes to the model; it lists the other files on that
//	norms.go      batch norm over the batches of a step, with norm_sums.go
//	missed.go     runs the end of a body on a peer that was idle, or has got a later state
//	totals.go     the variables that the body adds to
//	round.go      a round of local steps; round_state.go has what these add to the state
//	state.go      the saved state, with tensors.go and solver.go
//	random.go     the numbers that follow from the seed
//	plain.go      the plain program, for ringbench report; trial.go serves ringrun check
package batches
