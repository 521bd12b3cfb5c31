package main

import (
	"flag"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/solver"
)

var keepsSolver = flag.Bool("gorgonia-solver", false, "train with Gorgonia's solver, as -plain does, instead of package solver")

const defaultRate = 0.001

// adam returns a solver that divides the gradients by batch.
func adam(rate, batch float64) G.Solver {
	if *isPlain || *keepsSolver {
		return G.NewAdamSolver(G.WithLearnRate(rate), G.WithBatchSize(batch))
	}
	return solver.NewAdam(solver.WithLearnRate(rate), solver.WithBatchSize(batch))
}

// rmsProp returns a solver that limits each element of a gradient to clip, unless that is 0.
func rmsProp(clip float64) G.Solver {
	if *isPlain || *keepsSolver {
		options := []G.SolverOpt{G.WithLearnRate(defaultRate)}
		if clip > 0 {
			options = append(options, G.WithClip(clip))
		}
		return G.NewRMSPropSolver(options...)
	}

	options := []solver.Option{solver.WithLearnRate(defaultRate)}
	if clip > 0 {
		options = append(options, solver.WithClip(clip))
	}
	return solver.NewRMSProp(options...)
}
