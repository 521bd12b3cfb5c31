package kernels

import (
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/netpoll"
)

// Work is divided into tasks of which one thread computes each completely, so results are the same for any number of threads.

// Costs are counted in multiplications of a matrix product.
const (
	// worthwhile is the cost that justifies one more thread, which has to fetch its operands from another core's cache.
	worthwhile = 1 << 20

	// ElementCost is the cost of one element in an elementwise loop.
	ElementCost = 16
)

// ThreadsFor returns the number of threads that a cost justifies.
func ThreadsFor(cost int) int {
	if cost < worthwhile {
		return 1
	}
	return min(1+cost/worthwhile, runtime.GOMAXPROCS(0))
}

// ParallelFor calls f for 0 to n-1, on as many threads as the cost of all calls justifies.
func ParallelFor(n, cost int, f func(i int)) {
	threads := min(n, ThreadsFor(cost))
	if threads > 1 && helpers.isTaken.CompareAndSwap(false, true) {
		helpers.run(n, threads, f)
		return
	}

	for i := range n {
		netpoll.Yield()
		f(i)
	}
}

// A crew is the goroutines that help with one call of ParallelFor at a time. Nested and concurrent calls get no help.
//
// The caller starts on the tasks at once, and never waits for a helper to arrive. Waking a thread takes as long as
// many tasks, so a helper looks for another call for a moment before it ends. Nobody waits for that.
type crew struct {
	isTaken atomic.Bool
	size    atomic.Int32 // the goroutines that exist
	wanted  atomic.Int32 // how many more may join the call, or dismissed

	// working is read-locked by each helper that joins the call. The fields below change only while there is none.
	working sync.RWMutex
	task    func(i int)
	tasks   int
	portion int          // the tasks that a thread takes at a time
	next    atomic.Int64 // the first task that no thread has taken
}

var helpers crew

// dismissed makes the helpers end at once.
const dismissed = -1

// DismissHelpers frees the processors of the helpers at the end of a pass, for the all-reduce and the solver.
func DismissHelpers() { helpers.wanted.CompareAndSwap(0, dismissed) }

func (c *crew) run(tasks, threads int, task func(i int)) {
	defer c.release()

	c.task, c.tasks = task, tasks
	c.portion = CeilDiv(tasks, 16*threads)
	c.next.Store(0)
	c.wanted.Store(int32(threads - 1))
	for int(c.size.Load()) < threads-1 {
		c.size.Add(1)
		go help()
	}
	c.work()
}

// work runs tasks until all are taken.
func (c *crew) work() {
	for {
		first := int(c.next.Add(int64(c.portion))) - c.portion
		if first >= c.tasks {
			return
		}
		for i := first; i < min(first+c.portion, c.tasks); i++ {
			c.task(i)
		}
	}
}

// release waits for the helpers that have joined, and frees the crew for the next call.
func (c *crew) release() {
	c.wanted.Store(0)
	if !spinUntil(c.working.TryLock) {
		c.working.Lock()
	}
	c.task = nil
	c.working.Unlock()
	c.isTaken.Store(false)
}

// help is the goroutine of a helper.
func help() {
	defer helpers.size.Add(-1)

	for {
		hasJoined := false
		spinUntil(func() bool {
			hasJoined = helpers.join()
			return hasJoined || helpers.wanted.Load() == dismissed
		})
		if !hasJoined {
			return
		}

		helpers.work()
		helpers.working.RUnlock()
	}
}

// join reports whether a call wants another helper. If so, it has read-locked working.
func (c *crew) join() bool {
	wanted := c.wanted.Load()
	if wanted <= 0 || !c.working.TryRLock() {
		return false
	}
	if !c.wanted.CompareAndSwap(wanted, wanted-1) {
		c.working.RUnlock()
		return false
	}
	return true
}

// spinUntil repeats an attempt for a few times as long as it takes to wake a thread, and reports whether it succeeded.
func spinUntil(attempt func() bool) bool {
	const patience = 300 * time.Microsecond
	const mostAttempts = 1 << 14 // the clock stands still under package synctest

	began := time.Now()
	for i := 0; i < mostAttempts && time.Since(began) < patience; i++ {
		if attempt() {
			return true
		}
	}
	return false
}

// computeParallel computes the product on as many threads as its size justifies; gemm calls it.
func (p *product[T]) computeParallel() {
	netpoll.Yield()
	cost := p.m * p.n * p.k
	threads := ThreadsFor(cost)
	if threads == 1 || helpers.isTaken.Load() {
		p.computeHere()
		return
	}

	g := p.kern.grids.Get()
	defer p.kern.grids.Put(g)
	if g.task == nil {
		g.task = g.computePart
	}

	g.whole = *p
	g.down, g.across = p.cut(threads * min(max(cost/(threads*worthwhile), 1), partsPerThread))
	ParallelFor(g.down*g.across, cost, g.task)
	g.whole = product[T]{} // the pool must not keep the matrices
}

// partsPerThread lets the other threads make up for one that starts late or shares its core. More parts need more packing.
const partsPerThread = 4

// A grid is a product whose C is cut into parts, at tile boundaries. It is pooled, so that a product leaves no garbage.
type grid[T float] struct {
	whole        product[T]
	down, across int
	task         func(i int) // computePart, bound once to avoid an allocation
}

func (g *grid[T]) computePart(i int) {
	p := g.whole
	top, bottom := Share(p.m, p.kern.maxRows(), g.down, i/g.across)
	left, end := Share(p.n, p.kern.maxCols(), g.across, i%g.across)
	if top == bottom || left == end {
		return
	}

	p.m, p.n = bottom-top, end-left
	p.a, p.b, p.c = p.a.from(top, 0), p.b.from(0, left), p.c.from(top, left)
	p.computeHere()
}

// cut returns the rows and columns of a grid of at most this many parts. It chooses the grid whose largest part costs the
// least, with the packing of its operands.
func (p *product[T]) cut(parts int) (down, across int) {
	least := math.MaxInt
	for i := 1; i <= parts; i++ {
		m, n := largestShare(p.m, p.kern.maxRows(), i), largestShare(p.n, p.kern.maxCols(), parts/i)
		if cost := m*n + ElementCost*(m+n); cost < least {
			down, across, least = i, parts/i, cost
		}
	}
	return down, across
}

// largestShare returns a bound on the length of the parts of share.
func largestShare(n, unit, parts int) int { return min(n, CeilDiv(n, unit*parts)*unit) }

// Share returns the bounds of part i of n elements in whole units.
func Share(n, unit, parts, i int) (lo, hi int) {
	units := (n + unit - 1) / unit
	return min(units*i/parts*unit, n), min(units*(i+1)/parts*unit, n)
}
