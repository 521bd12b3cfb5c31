package batches

import (
	"slices"
	"weak"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/native"
)

// adams are the solvers of that type of Gorgonia's that the program has given to Ring.Solver, with or without a launcher. The
// program may drop them.
type adams []weak.Pointer[gorgonia.AdamSolver]

func (all *adams) add(s gorgonia.Solver) {
	if adam, is := s.(*gorgonia.AdamSolver); is && adam != nil && !slices.Contains(*all, weak.Make(adam)) {
		*all = append(*all, weak.Make(adam))
	}
}

// fuse makes their steps faster. It is called before each run of a body, since a first step or a new state creates the moments.
func (all *adams) fuse() {
	*all = slices.DeleteFunc(*all, func(p weak.Pointer[gorgonia.AdamSolver]) bool { return p.Value() == nil })
	for _, p := range *all {
		fields, err := native.Open(p.Value())
		if err != nil { // it was dropped just now
			continue
		}

		for _, moments := range *fields.Pairs {
			if moments != nil {
				engine.FuseAdam(moments)
			}
		}
	}
}
