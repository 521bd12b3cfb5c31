// Package trace records how a peer spends its time, as spans (phases of a step, collectives, view changes),
// and streams them over HTTP to "ringrun trace". It costs almost nothing while no client reads them.
package trace

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/allreduce"
)

const (
	watcherSpans = 32 << 10               // buffer size for one reader
	watcherWait  = 30 * time.Second       // how long Record waits for the first reader
	flushTime    = 250 * time.Millisecond // send interval: each send takes CPU time from training
	lastFlush    = 500 * time.Millisecond // how long End waits for readers
)

// A Tracer buffers spans for each of its readers. Without readers, a span costs one atomic load.
type Tracer struct {
	on      atomic.Bool  // there are watchers
	base    time.Time    // times count from here on the monotonic clock, so they do not jump
	begun   atomic.Int32 // all-reduces in this step
	aside   atomic.Bool  // the all-reduce now starting is not a gradient bucket
	buckets atomic.Int32 // all-reduces in the last step
	beganAt atomic.Int64 // when the first all-reduce of this step began, in ns since base

	mu       sync.Mutex
	watchers []*watcher
	first    *watcher      // buffers from the start, until the first reader takes it over
	ended    chan struct{} // closed when no span will follow
	readers  sync.WaitGroup
}

// A watcher buffers the spans that one reader has not been sent yet.
type watcher struct {
	encoded []byte
	spans   int // in encoded
	lost    uint64
}

// New returns a Tracer without readers.
func New() *Tracer { return &Tracer{base: time.Now(), ended: make(chan struct{})} }

// Record begins to buffer spans for the first reader. It stops if none comes within watcherWait.
func (t *Tracer) Record() {
	w := t.watch()
	t.mu.Lock()
	t.first = w
	t.mu.Unlock()
	time.AfterFunc(watcherWait, func() {
		t.mu.Lock()
		unread := t.first == w
		t.mu.Unlock()
		if unread {
			t.unwatch(w)
		}
	})
}

func (t *Tracer) watch() *watcher {
	t.mu.Lock()
	defer t.mu.Unlock()
	if w := t.first; w != nil {
		t.first = nil
		return w
	}
	w := &watcher{}
	t.watchers = append(t.watchers, w)
	t.on.Store(true)
	return w
}

func (t *Tracer) unwatch(w *watcher) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.watchers = slices.DeleteFunc(t.watchers, func(v *watcher) bool { return v == w })
	if t.first == w {
		t.first = nil
	}
	t.on.Store(len(t.watchers) > 0)
}

// On reports whether spans are recorded.
func (t *Tracer) On() bool { return t.on.Load() }

// Aside is set to true around the start of an all-reduce that is not one of the step's gradient buckets.
func (t *Tracer) Aside(on bool) { t.aside.Store(on) }

// Buckets returns how many all-reduces have begun in this step, and in the last one.
func (t *Tracer) Buckets() (begun, last int) { return int(t.begun.Load()), int(t.buckets.Load()) }

// SinceFirstBucket returns the time from the start of this step's first all-reduce until now, or 0 if none has begun.
func (t *Tracer) SinceFirstBucket(now time.Time) time.Duration {
	if t.begun.Load() == 0 {
		return 0
	}
	return max(0, now.Sub(t.base)-time.Duration(t.beganAt.Load()))
}

// Stamp converts a time to Unix nanoseconds, using the monotonic clock.
func (t *Tracer) Stamp(at time.Time) int64 { return t.base.UnixNano() + int64(at.Sub(t.base)) }

// Tell adds a span to each reader's buffer. It never waits for a reader: a full buffer drops the span.
func (t *Tracer) Tell(s Span, begin, end time.Time) {
	if !t.on.Load() {
		return
	}
	s.Begin, s.End = t.Stamp(begin), t.Stamp(end)
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, w := range t.watchers {
		if w.spans >= watcherSpans {
			w.lost++
			continue
		}
		s.Lost, w.lost = w.lost, 0
		w.encoded = s.AppendTo(w.encoded)
		w.spans++
	}
}

// Of returns the trace hooks for the communicator of a view. They count all-reduces even without readers.
// A tag is bucket<<1 | 1, with buckets counted from 1, or 0 if the collective is not traced.
func (t *Tracer) Of(epoch uint64, step func() uint64) *allreduce.Trace {
	return &allreduce.Trace{
		Begins: func(kind string) (tag uint64) {
			if kind == "all-reduce" && !t.aside.Load() {
				tag = uint64(t.begun.Add(1)) << 1
			}
			if tag == 1<<1 {
				t.beganAt.Store(int64(time.Since(t.base)))
			}
			if !t.on.Load() {
				return 0
			}
			return tag | 1
		},
		Done: func(tag uint64, e allreduce.Event) {
			name := e.Kind
			if bucket := tag >> 1; bucket > 0 {
				name = "bucket " + strconv.FormatUint(bucket-1, 10)
			}
			t.Tell(Span{
				Track: Collectives, Name: name, Step: step(), Epoch: epoch,
				Seq: uint64(e.Seq), Bytes: uint64(e.Bytes), Algorithm: e.Algorithm.String(), Failed: e.Err != nil,
			}, e.Began, e.Ended)
		},
	}
}

// Step resets the bucket count at the end of a step; done says whether the step was committed.
func (t *Tracer) Step(done bool) {
	n := t.begun.Swap(0)
	if done {
		t.buckets.Store(n)
	}
}

// End marks the end of the trace, and waits up to lastFlush for readers to finish.
func (t *Tracer) End() {
	t.mu.Lock() // excludes enter
	close(t.ended)
	t.mu.Unlock()
	gone := make(chan struct{})
	go func() {
		t.readers.Wait()
		close(gone)
	}()
	select {
	case <-gone:
	case <-time.After(lastFlush):
	}
}

// Await calls tell when End is called, unless ctx ends first. End waits for it, as for a reader.
func (t *Tracer) Await(ctx context.Context, tell func()) {
	if !t.enter() {
		return
	}
	defer t.readers.Done()
	select {
	case <-t.ended:
		tell()
	case <-ctx.Done():
	}
}

// enter registers a reader. It returns false after End.
func (t *Tracer) enter() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	select {
	case <-t.ended:
		return false
	default:
		t.readers.Add(1)
		return true
	}
}

// Serve streams spans to a client until it disconnects or End is called. If End was called before,
// it writes nothing and returns false.
func (t *Tracer) Serve(ctx context.Context, to http.ResponseWriter) bool {
	if !t.enter() {
		return false
	}
	defer t.readers.Done()
	to.Header().Set("Content-Type", Type)
	w := t.watch()
	defer t.unwatch(w)
	flow := http.NewResponseController(to)
	tick := time.NewTicker(flushTime)
	defer tick.Stop()
	var b []byte
	for last := false; ; {
		t.mu.Lock()
		b, w.encoded = w.encoded, b[:0] // swap the two buffers
		w.spans = 0
		t.mu.Unlock()

		if _, err := to.Write(b); err != nil || flow.Flush() != nil || last {
			return true
		}
		select {
		case <-tick.C:
		case <-t.ended:
			last = true
		case <-ctx.Done():
			return true
		}
	}
}
