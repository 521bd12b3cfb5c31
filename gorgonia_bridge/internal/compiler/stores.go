package compiler

import (
	"slices"
	"time"
)

// A storeTrial chooses whether the chains of a machine stream their results. It times both kinds of stores.
type storeTrial struct {
	// isStreaming is the choice for this pass. isOpen is set until it is final.
	isStreaming, isOpen bool

	// spent is the time that the chains have taken in this pass.
	spent time.Duration
	// These have that time for the earlier passes of each kind.
	streamed, ordinary []time.Duration
}

// timedPasses is the number of passes of each kind.
const timedPasses = 2

func (s *storeTrial) beginPass() { s.spent = 0 }

// measure runs a chain.
func (s *storeTrial) measure(run func()) {
	if !s.isOpen {
		run()
		return
	}

	began := time.Now()
	run()
	s.spent += time.Since(began)
}

// endPass is not called for the first pass, in which all results get new memory, since that takes longer.
func (s *storeTrial) endPass() {
	if !s.isOpen {
		return
	}

	if s.isStreaming {
		s.streamed = append(s.streamed, s.spent)
	} else {
		s.ordinary = append(s.ordinary, s.spent)
	}
	s.isStreaming = !s.isStreaming

	if len(s.streamed)+len(s.ordinary) == 2*timedPasses {
		s.isStreaming = slices.Min(s.streamed) <= slices.Min(s.ordinary)
		s.isOpen = false
	}
}
