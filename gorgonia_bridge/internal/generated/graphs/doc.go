// Package graphs has only tests. They generate a graph from each seed, run it for several passes on a plain tape machine
// and on one with divide.Option, and compare the values and the gradients. Some graphs also run on a machine after blas.Refit.
//
// Where the machines differ, a reference decides. It computes each op with simple loops in float64, and gradients by finite
// differences. Ours must be right there, and the graph must have one of Gorgonia's known traps.
//
// A graph that trains is then divided among 2 to 7 peers, with unequal shares and with attempts that fail. The peers must have the
// results of the machine that has computed alone, and agree with each other in all bits.
//
//	go test ./gorgonia_bridge/internal/generated/graphs -run TestGraphs -seeds 30000
//	go test ./gorgonia_bridge/internal/generated/graphs -run TestGraphs -seed 17 -v
//
// To cover another op, add an entry to the table in ops_test.go. Any change of that table gives each seed another graph.
//
//	graph_test.go      a graph and the program that runs it, as plain data
//	generator_test.go  the random choices that make a graph
//	ops_test.go        the table of ops; elementwise_test.go, axes_test.go, products_test.go and layers_test.go have them
//	chains_test.go     the ops of a transformer, and blocks so small that small tensors form chains
//	batches_test.go    graphs that look like the pass of a batch, and further layers
//	noise_test.go      dropout and random nodes
//	unusual_test.go    ops without a gradient, and one that the program defines
//	array_test.go      the arrays of the reference
//	tensors_test.go    conversions between arrays and Gorgonia's values, and views
//	machine_test.go    a run of a graph on one machine, or on those of several peers
//	judge_test.go      the comparison of the runs
//	traps_test.go      the cases in which Gorgonia is known to be wrong
//	shrink_test.go     the search for a smaller graph that fails too
//	graphs_test.go     the test, and its checks of what the seeds have covered
//	planted_test.go    faults that the seeds must find
package graphs
