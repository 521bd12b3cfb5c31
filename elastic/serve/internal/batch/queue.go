// Package batch computes waiting requests together, in forward passes whose size adapts to a latency target.
// It never holds a batch open: a batch consists of the requests that arrived during the previous pass.
package batch

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"time"
)

// The reasons for which a Queue refuses a request.
var (
	ErrOverloaded = errors.New("the server is overloaded and cannot answer within its latency target")
	ErrClosed     = errors.New("the server has shut down")
)

// Config configures a Queue. All fields are required.
type Config struct {
	Target  time.Duration
	MaxRows int

	// FirstRow is the initial estimate of a pass with one row.
	FirstRow time.Duration

	// Observe is called after each successful pass.
	Observe func(rows int, took time.Duration)
}

// A Queue computes requests in order of arrival, one pass at a time.
type Queue struct {
	observe func(rows int, took time.Duration)
	worker  sync.WaitGroup

	// inputs and outputs are the buffers of the running pass.
	inputs, outputs [][]float32

	mu      sync.Mutex // guards the fields below, and job.taken
	changed sync.Cond  // wakes the worker after a pass, and at Close
	pace    pace
	closed  bool

	// waiting has the jobs with rows that no pass has taken yet, and waitingRows counts those rows.
	waiting     []*job
	waitingRows int

	// passEnd is the expected end of the running pass, or zero if there is none.
	passEnd time.Time
}

// A job is a request in the queue.
type job struct {
	model           *Model
	inputs, outputs [][]float32
	rows            int

	// taken counts the rows that have been given to passes.
	taken int

	// done receives one result. It is buffered, because the caller may have left.
	done chan error
}

// New starts a queue. The caller must close it.
func New(c Config) *Queue {
	q := &Queue{observe: c.Observe, pace: newPace(c.Target, c.MaxRows, c.FirstRow)}
	q.changed.L = &q.mu
	q.worker.Go(q.work)
	return q
}

// Close refuses further requests, and waits until the accepted ones have been computed.
func (q *Queue) Close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()

	q.changed.Signal()
	q.worker.Wait()
}

// Len returns the number of waiting requests.
func (q *Queue) Len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.waiting)
}

// Limit returns the current maximum of rows in a pass.
func (q *Queue) Limit() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.pace.limit
}

// Check returns the error with which Do would refuse a request now, or nil. The decision does not depend on
// the request's size, so it can be made before decoding, and small requests cannot crowd out large ones.
func (q *Queue) Check() error {
	q.mu.Lock()
	defer q.mu.Unlock()
	_, err := q.admit()
	return err
}

// Do computes the outputs of the model for some rows. A large request is divided among several passes.
func (q *Queue) Do(ctx context.Context, m *Model, rows int, inputs [][]float32) ([][]float32, error) {
	j := &job{model: m, rows: rows, inputs: inputs, outputs: zeroed(nil, m.OutputWidths, rows), done: make(chan error, 1)}
	wasIdle, maxWait, err := q.add(j)
	if err != nil {
		return nil, err
	}

	// In an idle queue the caller runs the pass itself, which saves waking the worker and being woken by it.
	if wasIdle {
		if runtime.GOMAXPROCS(0) == 1 {
			runtime.Gosched() // no handler can run beside the pass, so batches form only here
		}
		q.runPass()
	}

	var expired <-chan time.Time
	if maxWait > 0 {
		expired = time.After(maxWait)
	}
	for {
		select {
		case err := <-j.done:
			return j.outputs, err
		case <-expired:
			if q.expire(j) {
				return nil, ErrOverloaded
			}
		case <-ctx.Done():
			q.cancel(j)
			return nil, ctx.Err()
		}
	}
}

// running reports whether a pass is in progress. The caller holds q.mu.
func (q *Queue) running() bool { return !q.passEnd.IsZero() }

// add appends a job to the queue, if admit allows it. If the queue was idle, the caller must call runPass.
func (q *Queue) add(j *job) (wasIdle bool, maxWait time.Duration, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if maxWait, err = q.admit(); err != nil {
		return false, 0, err
	}

	wasIdle = !q.running() && len(q.waiting) == 0
	q.waiting = append(q.waiting, j)
	q.waitingRows += j.rows
	return wasIdle, maxWait, nil
}

// admit decides whether a new request may join the queue. If maxWait is not zero, the request is to be refused
// after all unless its first pass begins within that time. The caller holds q.mu.
func (q *Queue) admit() (maxWait time.Duration, err error) {
	running := q.running()
	slack := q.pace.slack()
	switch {
	case q.closed:
		return 0, ErrClosed
	case !running && q.waitingRows == 0:
		return 0, nil // whatever the estimates are: only a pass can correct them
	case slack <= 0 && q.waitingRows < q.pace.limit:
		return 0, nil // no request can meet the target, so keep one batch ready
	}

	delay := q.pace.estimate(q.waitingRows+1) - q.pace.firstRow
	if running {
		delay += time.Until(q.passEnd).Abs() // an overdue pass is expected to be as late again
	}

	// A backlog beyond the next batch adds latency but no throughput, so less delay is tolerated for it.
	tolerated := slack / 2
	if q.waitingRows >= q.pace.limit {
		tolerated = slack / 4
	}
	if delay >= tolerated {
		return 0, ErrOverloaded
	}
	return slack / 2, nil
}

// expire removes a job unless a pass has begun to compute it, and reports whether it did.
func (q *Queue) expire(j *job) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if j.taken > 0 {
		return false
	}
	q.remove(j)
	return true
}

// cancel keeps the remaining rows of a job from being computed.
func (q *Queue) cancel(j *job) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.remove(j)
}

// remove takes a job out of the queue, if it is there. The caller holds q.mu.
func (q *Queue) remove(j *job) {
	if i := slices.Index(q.waiting, j); i >= 0 {
		q.waiting = slices.Delete(q.waiting, i, i+1)
		q.waitingRows -= j.rows - j.taken
	}
}

// work runs passes for the jobs that are still waiting when a pass ends.
func (q *Queue) work() {
	for q.awaitJob() {
		// A pass may occupy all CPUs. First let the handlers that are ready to run send their responses
		// and add their requests.
		runtime.Gosched()
		q.runPass()
	}
}

// runPass computes the next batch, unless another goroutine is already running a pass.
func (q *Queue) runPass() {
	if parts := q.takeBatch(); len(parts) > 0 {
		q.compute(parts)
		q.finish(parts)
	}
}

// awaitJob blocks until a job is waiting and no pass is running. It returns false if the queue is closed and empty.
func (q *Queue) awaitJob() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.running() || (len(q.waiting) == 0 && !q.closed) {
		q.changed.Wait()
	}
	return len(q.waiting) > 0
}

// takeBatch takes the oldest waiting rows, up to the limit or to the first job for another model.
func (q *Queue) takeBatch() (parts []part) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.running() {
		return nil
	}

	rows := 0
	for _, j := range q.waiting {
		if rows == q.pace.limit || j.model != q.waiting[0].model {
			break
		}
		n := min(j.rows-j.taken, q.pace.limit-rows)
		parts = append(parts, part{job: j, lo: j.taken, hi: j.taken + n})
		j.taken += n
		rows += n
	}

	q.waiting = slices.DeleteFunc(q.waiting, func(j *job) bool { return j.taken == j.rows })
	q.waitingRows -= rows
	if rows > 0 {
		q.passEnd = time.Now().Add(q.pace.estimate(rows))
	}
	return parts
}

// finish ends the pass and wakes the callers whose jobs are complete or have failed. It does both under the lock, so
// that the next request of a lone client always finds the queue idle.
func (q *Queue) finish(parts []part) {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.passEnd = time.Time{}
	if len(q.waiting) > 0 || q.closed {
		q.changed.Signal()
	}

	for _, p := range parts {
		switch {
		case p.err != nil:
			q.remove(p.job)
			p.job.done <- p.err
		case p.hi == p.job.rows:
			p.job.done <- nil
		}
	}
}
