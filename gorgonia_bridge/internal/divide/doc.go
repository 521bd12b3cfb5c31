// Package divide lets several peers share the pass of a plain Gorgonia graph.
//
// The program keeps its graph for all rows of a batch. [Option] takes over RunAll of a tape machine. [Machine.Part] derives the
// graph of one peer's rows, and [Part.Deliver] then leaves the program's graph as a plain pass over all rows would. The package
// knows nothing of groups, rings or failures. One pass is:
//
//	part, err := m.Part(share)
//	part.Compute(seed, ring, sink)   // after part.Discard it may be repeated with another part
//	part.Collect(ring)
//	…                                // the caller adds up part.Numbers() and the gradients in the sink
//	part.Deliver(numbers, gradients)
//
// On a peer, each node is whole, cut along an axis, or a term of a sum over the peers. Any of these layouts converts to any other,
// so a poor choice costs time and never changes a result. An op without a rule gets whole operands.
//
// A gradient need not be summed. If its factors are smaller, Compute gathers those, and each peer multiplies them.
//
// With the hooks of [Whole], a machine computes all rows. That is for programs in which each peer has a graph of its own.
//
// Package readable decides which nodes have a value afterwards.
package divide

// The source files:
//
//	option.go       Option, and how it takes over a tape machine; unlock.go keeps its passes on one thread
//	machine.go      Machine
//	graph.go        what is known of the program's nodes; slices.go has their bounds, and fingerprint.go a hash of it all
//	wrong.go        the ops that Gorgonia has got wrong, and that are refused; correct.go and ties.go have those that are corrected
//	statistics.go   the refusal of a batch norm that has lost its running statistics
//
//	layout.go       layouts, and the ranges of rows
//	rules.go        the table of ops; rules_axes.go, rules_products.go and rules_layers.go have most of the rules
//	search.go       the search for the rows; class.go follows one candidate through the graph
//	division.go     the layout in which each op is computed
//	schedule.go     the steps of a pass, with the conversions between layouts
//	plan.go         Plan
//
//	share.go        the rows of each peer
//	pass.go         a schedule that is compiled for some rows; feed.go gives it the variables, local.go adapts its ops,
//	                convert.go has the ops that change a layout, and norms.go the state of batch norm
//	part.go         Part and its Compute; results.go has what the peers exchange afterwards
//	factors.go      which gradients travel as their factors; gather.go sends those, and common.go computes from them
//	alone.go        a whole pass in one process; receive.go hands its gradients over early
//	deliver.go      the writing of results to the program's graph; values.go has the memory of values
//	inspect.go      TraceExec, loggers and watch options
