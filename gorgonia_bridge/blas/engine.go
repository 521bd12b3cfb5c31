package blas

import "github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"

// Engine is Gorgonia's standard engine with faster loops for some operations on
// contiguous tensors: transpose, ≥ with a scalar (half of Rectify), elementwise addition and
// multiplication, and the arithmetic of Gorgonia's solvers. All results are the standard
// engine's, bit for bit, except where the compiler fuses that one's multiply-adds.
// Pass it to a machine with gorgonia.WithEngine, or embed it in place of a
// gorgonia.StandardEngine.
type Engine = engine.Engine
