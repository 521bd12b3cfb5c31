package compiler

import (
	"runtime"
	"runtime/metrics"
	"time"
)

// Go collects garbage when the heap has doubled. If most of the heap is the results of a machine, a little garbage in each
// pass thus doubles the memory of the process. Tensors have no pointers, so an earlier collection costs little.

// A collector starts a garbage collection when the garbage has reached a fraction of a machine's results.
type collector struct {
	// results is the size of the memory of the results.
	results int

	// took is the duration of the last collection.
	took time.Duration
}

const (
	// garbageShare is that fraction, as a divisor. Less than leastGarbage is never worth a collection.
	garbageShare = 16
	leastGarbage = 16 << 20

	// A program with many pointers collects slowly, so it waits for more garbage: as much as can be written in the time of a
	// collection, at this rate.
	bytesPerSecond = 1e9
)

func (c *collector) collectIfDue() {
	if c.results < 2*leastGarbage {
		return
	}

	heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/gc/heap/live:bytes"}}
	metrics.Read(heap)
	growth := int(heap[0].Value.Uint64()) - int(heap[1].Value.Uint64())
	if growth < max(c.results/garbageShare, leastGarbage, int(c.took.Seconds()*bytesPerSecond)) {
		return
	}

	began := time.Now()
	runtime.GC()
	c.took = time.Since(began)
}
