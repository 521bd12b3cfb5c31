package bridge

import (
	"time"

	"github.com/ringrun/ringrun/elastic/loop/adapter"
)

// Stats reports how well this peer has overlapped communication with computation since it started. The
// fields are described at [adapter.Stats].
type Stats adapter.Stats

// Hidden returns the communication time that overlapped with passes.
func (s Stats) Hidden() time.Duration { return adapter.Stats(s).Hidden() }

// String formats the statistics on one line.
func (s Stats) String() string { return adapter.Stats(s).String() }

// Stats returns the communication statistics so far.
func (b *Bridge) Stats() Stats {
	s := Stats(b.adapter.Stats())
	s.Hint = b.hook.hint()
	return s
}

// Passes returns how many full passes, over all peers, went into the steps that
// this peer has committed. Multiplied by the rows of a pass, it is the number of samples.
func (b *Bridge) Passes() float64 { return b.adapter.Passes() }
