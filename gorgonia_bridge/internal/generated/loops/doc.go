// Package loops makes Gorgonia programs that combine the habits of real training loops at random. Its test runs each as a
// plain program, wrapped without a launcher, and on one to five peers with up to three faults. All must give the same weights
// and print the same numbers, without a warning. A process may be refused only for one of the mistakes in judge_test.go, or if
// it has begun late and lacks a variable that the program does not keep.
//
//	go test ./gorgonia_bridge/internal/generated/loops -v -run Generated -seeds 3000 -timeout 3h
//
// The programs:
//
//	habits.go      the choices of a seed; conflicts.go removes those that do not go together
//	forgotten.go   the habits that lose state, and when that shows
//	program.go     the loop, and the places in it at which habits add code
//	model.go       the graphs; building.go creates them and their machines, and data.go feeds them
//	gradients.go   what the body does to gradients, and when it updates; solvers.go has the solvers and their rates
//	writes.go      what it writes: decay, moving averages and target networks
//	results.go     what it adds up, holds and saves; evaluation.go validates, and stops early
//	plain.go       the oracle; compare.go compares the results with its own
//
// The test:
//
//	settings_test.go   the peers, options and faults of a seed
//	run_test.go        the launcher; faults_test.go strikes its processes
//	judge_test.go      what a run may end with; oracle_test.go has the results that it must have
//	examples_test.go   programs and faults with which the runtime has once been wrong
//	planted_test.go    wrong rules that the seeds must find
package loops
