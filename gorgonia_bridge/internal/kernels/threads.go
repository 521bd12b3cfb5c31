package kernels

import (
	"math"
	"runtime"
	"slices"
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
	// ScanCost is that of an element that is only read.
	ScanCost = 8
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

// Any reports whether a test holds for one of the ranges that InPieces makes.
func Any(n, cost int, holds func(lo, hi int) bool) bool {
	var isFound atomic.Bool
	InPieces(n, cost, func(lo, hi int) {
		if !isFound.Load() && holds(lo, hi) {
			isFound.Store(true)
		}
	})
	return isFound.Load()
}

// InPieces calls f for ranges that cover n elements, of which each has the given cost.
func InPieces(n, cost int, f func(lo, hi int)) {
	const length = 8 << 10
	if ThreadsFor(n*cost) == 1 {
		f(0, n)
		return
	}
	ParallelFor(CeilDiv(n, length), n*cost, func(i int) { f(i*length, min((i+1)*length, n)) })
}

// A crew is the goroutines that help with one call of ParallelFor at a time. Nested and concurrent calls get no help.
//
// The caller starts on the tasks at once, and never waits for a helper to arrive. Waking a thread takes as long as
// many tasks, so a helper looks for another call for a moment before it ends. Nobody waits for that.
//
// Each thread begins with a range of the tasks that is its own, and only then helps the others. So successive calls over one tensor,
// such as the product that yields a gradient and the update that reads it, find most of it in the cache of the same core.
type crew struct {
	isTaken atomic.Bool
	// members has the helper for each thread, from 1 on. Only the caller of run appends to it.
	members []*helper
	// open describes the call that helpers may join, or is 0: its number times mostThreads, plus its threads.
	open  atomic.Uint64
	calls uint64

	// working is read-locked by each helper that joins the call. The fields below change only while there is none.
	working sync.RWMutex
	task    func(i int)
	portion int // the tasks that a thread takes at a time
	ranges  []taskRange
}

// A helper is the place of one goroutine in the crew.
type helper struct {
	exists atomic.Bool
	// run is crew.help with its arguments, bound once to avoid an allocation.
	run func()
}

// A taskRange has the tasks of one thread that nobody has taken yet. It fills a line of the cache.
type taskRange struct {
	next atomic.Int64
	end  int
	_    [LineBytes - 16]byte
}

const mostThreads = 1 << 16

var helpers crew

func (c *crew) run(tasks, threads int, task func(i int)) {
	defer c.release()

	c.task, c.portion = task, CeilDiv(tasks, 16*threads)
	c.ranges = slices.Grow(c.ranges[:0], threads)[:threads]
	for i := range c.ranges {
		first, end := Share(tasks, 1, threads, i)
		c.ranges[i].next.Store(int64(first))
		c.ranges[i].end = end
	}

	c.calls++
	c.open.Store(c.calls*mostThreads + uint64(threads))
	for len(c.members) < threads-1 {
		h, thread := new(helper), len(c.members)+1
		h.run = func() { c.help(thread, &h.exists) }
		c.members = append(c.members, h)
	}
	for _, h := range c.members[:threads-1] {
		if !h.exists.Load() {
			h.exists.Store(true)
			go h.run()
		}
	}
	c.work(0)
}

// work runs tasks until all are taken.
func (c *crew) work(thread int) {
	for i := range c.ranges {
		r := &c.ranges[(thread+i)%len(c.ranges)]
		for int(r.next.Load()) < r.end {
			first := int(r.next.Add(int64(c.portion))) - c.portion
			for task := first; task < min(first+c.portion, r.end); task++ {
				c.task(task)
			}
		}
	}
}

// release waits for the helpers that have joined, and frees the crew for the next call.
func (c *crew) release() {
	c.open.Store(0)
	if !spinUntil(c.working.TryLock) {
		c.working.Lock()
	}
	c.task = nil
	c.working.Unlock()
	c.isTaken.Store(false)
}

// help is the goroutine of a helper.
func (c *crew) help(thread int, exists *atomic.Bool) {
	defer exists.Store(false)

	var last uint64
	join := func() bool {
		call := c.open.Load()
		if call == last || int(call%mostThreads) <= thread || !c.working.TryRLock() {
			return false
		}
		if c.open.Load() != call {
			c.working.RUnlock()
			return false
		}
		last = call
		return true
	}

	for spinUntil(join) {
		c.work(thread)
		c.working.RUnlock()
	}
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
