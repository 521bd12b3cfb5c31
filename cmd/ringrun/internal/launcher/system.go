package launcher

import (
	"context"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// A system is the launcher's way to the world, apart from its agents. The simulation has its own.
type system struct {
	peers     func(runs.Credential) *runs.Client
	machine   func(jobs.Charter, context.Context) jobs.Machine
	shutsDown func() (shutsDown, isKnown bool)
}

var thisSystem = system{peers: runs.ClientOf, machine: jobs.Charter.ThisMachine, shutsDown: proc.ShutsDown}
