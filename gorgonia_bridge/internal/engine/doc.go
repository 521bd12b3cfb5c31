// Package engine applies the loops of package kernels to Gorgonia's tensors.
//
//	dense.go           the elements of a tensor as a slice, and flat copies of views
//	engine.go          Engine, with the operations that a plain machine asks of it
//	engine_solvers.go  the operations that Gorgonia's solvers ask of it
package engine
