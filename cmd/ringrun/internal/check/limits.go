package check

import (
	"slices"
	"time"
)

// Without -steps, the first run ends at the first of these limits, but not before leastSteps.
const (
	leastSteps = 3
	mostSteps  = 1000 // counts only after leastTime
	leastTime  = 5 * time.Second
	mostTime   = 20 * time.Second
	mostBytes  = 4 << 30 // on the tape
	// mostEntries limits the memory for all runs to about a gigabyte.
	mostEntries = 200_000
)

// sampleSteps is how many steps are compared of a program that has neither ended nor written a file within those limits.
const sampleSteps = 200

// A later run is stuck if it is silent for leastPatience, and for patienceFactor times as long as the first run ever was.
const (
	leastPatience  = 2 * time.Minute
	patienceFactor = 10
)

// isLongEnough reports whether the run is to be cut after its last step.
func (r *runner) isLongEnough() bool {
	steps := len(r.Steps)
	switch {
	case r.reference != nil && r.reference.isCut:
		return steps >= len(r.reference.Steps)
	case r.reference != nil: // one more step shows that this run trains for longer
		return steps > len(r.reference.Steps)
	case r.steps > 0:
		return steps >= r.steps
	case steps < leastSteps:
		return false
	}

	// A program of exactly mostSteps may still end.
	took := time.Since(r.began)
	return (steps > mostSteps && took > leastTime) || took > mostTime || r.tape.size > mostBytes || r.entries > mostEntries
}

// shorten forgets the steps after the given one.
func (r *run) shorten(steps int) {
	r.Steps = r.Steps[:min(steps, len(r.Steps))]
	r.epochEnds = slices.DeleteFunc(r.epochEnds, func(end int) bool { return end > steps })
}
