package batches

import (
	"slices"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
)

// This file describes the loop to ringbench report.

// course returns the description for a step of this call.
func (c *call) course() event.Course {
	r := c.ring
	course := r.course
	course.PerEpoch = float64(c.batches)
	course.Parts = c.rows

	// Without a loop over Epochs, each call counts as an epoch.
	course.Epoch = r.calls
	if e := r.epoch; e != nil {
		course.Epoch, course.MaxEpochs = e.Number, e.count
	}
	return course
}

// countOwnTime counts the time for which the body has run outside of RunAll, since its start or its last pass.
func (s *step) countOwnTime() {
	course, seconds := &s.call.ring.course, time.Since(s.ownSince).Seconds()
	if s.trainings == 0 {
		course.BeforePass += seconds
	} else {
		course.AfterPass += seconds
	}
}

// noteUndivided announces why the peers cannot divide an operation.
func (r *Ring) noteUndivided(reason string) {
	r.announce("not divided: " + reason)
	if len(r.course.Undivided) < maxReported && !slices.Contains(r.course.Undivided, reason) {
		r.course.Undivided = append(r.course.Undivided, reason)
	}
}
