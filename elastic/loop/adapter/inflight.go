package adapter

import (
	"context"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// inFlight holds the all-reduces of one step on one communicator.
type inFlight struct {
	// comm is the communicator, or nil if the step has not begun to send.
	comm *allreduce.Comm

	// weights has this peer's weight in the mean, and the total weight of all peers.
	weights elastic.Weights

	// works are the all-reduces in the order of their start: the buckets that are not held, the trailer, and
	// then held buckets. began has their start times.
	works []*allreduce.Work
	began []time.Time

	// nextBucket is the index of the next bucket to start. All earlier buckets have started or are held.
	nextBucket int

	// readyBuckets is the number of leading buckets that are complete and, unless held, have fingerprints.
	readyBuckets int

	// redo is set if gradients have changed since they were sent, so that they must be sent again.
	redo bool

	// atOnce is set if no bucket may start before the end of the pass.
	atOnce bool

	// countsRows is set if nonzero rows are counted in this step, so that buckets may be sent as rows.
	countsRows bool

	// held marks the buckets that wait until the count of their nonzero rows decides how they are sent.
	held []bool

	// rowsEnded is the time at which the sum by rows ended, or zero if there was none.
	rowsEnded time.Time
}

// mayStart reports whether buckets may be sent while the backward pass is still running.
func (f *inFlight) mayStart() bool { return f.comm != nil && !f.redo && !f.atOnce && f.comm.Size() > 1 }

// started reports whether bucket k was started before the end of the pass.
func (f *inFlight) started(k int) bool { return k < f.nextBucket && !f.held[k] }

// start starts an all-reduce that sets x to the sum of from over all peers, times by.
func (f *inFlight) start(x, from allreduce.Vector, by float64) {
	f.began = append(f.began, time.Now())
	f.works = append(f.works, f.comm.StartInto(x, from, allreduce.Sum, by))
}

// wait waits for all started all-reduces and returns the first error. It continues to wait after an error,
// because the communicator uses the memory of an all-reduce until that has ended.
func (f *inFlight) wait(ctx context.Context) error {
	var first error
	for _, w := range f.works {
		if err := w.Wait(ctx); err != nil && first == nil {
			first = err
		}
	}
	return first
}

// done reports, without blocking, whether all started all-reduces have ended.
func (f *inFlight) done() bool {
	for _, w := range f.works {
		select {
		case <-w.Done():
		default:
			return false
		}
	}
	return true
}

// end resets f for the next step.
func (f *inFlight) end() {
	f.comm = nil
	f.redo = false
}
