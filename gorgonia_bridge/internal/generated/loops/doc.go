// Package loops makes Gorgonia programs that combine the habits of real training loops at random. Its test runs each as a
// plain program, wrapped without a launcher, and on one to four peers with a fault. All must give the same weights and
// print the same numbers, or meet a refusal that outcomes_test.go lists for one of their habits.
//
//	go test ./gorgonia_bridge/internal/generated/loops -seeds 3000 -timeout 1h
//
//	habits.go     the choices of a seed
//	program.go    the loop, and the places in it at which habits add code
//	model.go      the graphs; data.go feeds them
//	writes.go     what the body writes: decay, moving averages and target networks
//	gradients.go  what it does to gradients and solvers
//	results.go    what it adds up, evaluates and keeps
package loops
