// Package batches implements bridge.Ring. Every peer runs the whole program, and the body of a loop over Batches once for
// each batch. Only RunAll differs from the plain program's: package divide computes this peer's rows, and the results are
// summed over the ring before it returns. A step of the group is one run of the body, so the state is taken between two.
//
// The loop:
//
//	ring.go       joining and leaving; alone.go runs without a launcher, and outlook.go looks at a run before joining it
//	epochs.go     Epochs; epoch_state.go and shuffles.go record which epochs a new process may leave out
//	call.go       one call of Batches: joining, catching up, and leaving the loop
//	replay.go     repeats the steps in which the body has built a graph, for a new process
//	step.go       one run of the body; round.go has the steps of -local, and outer.go combines their weights
//	results.go    Sum, Save, Once and Metric
//	random.go     the numbers that follow from the seed
//
// A pass:
//
//	machines.go   the option VM, and which passes are divided
//	pass.go       a divided pass; sums.go sends its gradients, and factors.go their factors
//	compare.go    what the peers compare in each pass
//	mistakes.go   gradients from outside of the loop, and machines in the wrong mode
//	guard.go      undoes a step that has made the weights NaN
//
// The state:
//
//	state.go      taking and installing it; format.go encodes it
//	version1.go   reads that of older releases, and version1_install.go fits it to the program
//	variables.go  the variables of the graphs, which graphs.go registers and dropped.go lets go
//	values.go     treats a variable as bytes, and saved_variables.go saves and sets it
//	owners.go     matches them with saved ones
//	solvers.go    the solvers; adams.go speeds up one kind
//	kept.go       Keep and Total, with kept_values.go, kept_generators.go and first_values.go
//	forgotten.go  notices a resumed program that lacks some of its state, with input_marks.go
//
// plain.go serves ringbench report, and trial.go ringrun check.
package batches
