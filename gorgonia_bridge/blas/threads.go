package blas

import (
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/netpoll"
)

// Multithreading of the matrix product. C is cut into a grid of parts, and each thread computes one part
// completely, so the result is the same for any number of threads.

// computeParallel computes the product on as many threads as its size justifies; gemm calls it.
func (p *product[T]) computeParallel() {
	netpoll.Yield()
	helpers := 0
	if more := p.m * p.n * p.k / worthwhile; more > 0 {
		helpers = reserveHelpers(more)
	}
	if helpers == 0 {
		p.computeHere()
		return
	}
	defer helping.Add(int64(-helpers))
	t := p.kern.teams.get()
	defer p.kern.teams.Put(t)
	n := t.cut(p, helpers+1)
	t.waiting.Add(n - 1)
	for _, part := range t.parts[1:n] {
		go part.start()
	}
	t.parts[0].computeHere()
	t.waiting.Wait()
	t.release(n)
}

// worthwhile is the number of multiplications that justify one more thread: several times as many
// as it could do while it wakes up.
const worthwhile = 1 << 19

// helping counts the goroutines that help with products. All products together keep it below
// GOMAXPROCS.
var helping atomic.Int64

// reserveHelpers reserves up to n helpers, and returns how many it got.
func reserveHelpers(n int) int {
	free := int64(runtime.GOMAXPROCS(0)) - 1
	for n > 0 {
		busy := helping.Load()
		n = min(n, int(free-busy))
		if n > 0 && helping.CompareAndSwap(busy, busy+int64(n)) {
			return n
		}
	}
	return 0
}

// A team is a product cut into parts, one for each thread. It is pooled, so that
// a product leaves no garbage.
type team[T float] struct {
	parts   []*part[T]
	waiting sync.WaitGroup
}

type part[T float] struct {
	product[T]
	start func() // p.run, bound once to avoid an allocation
	team  *team[T]
}

func (p *part[T]) run() {
	defer p.team.waiting.Done()
	p.computeHere()
}

// cut divides the product into at most threads parts, at tile boundaries. It returns their number.
func (t *team[T]) cut(p *product[T], threads int) int {
	down, across := p.grid(threads)
	n := 0
	for i := range down {
		top, bottom := share(p.m, p.kern.maxRows(), down, i)
		for j := range across {
			left, end := share(p.n, p.kern.maxCols(), across, j)
			if top == bottom || left == end {
				continue
			}
			if n == len(t.parts) {
				part := &part[T]{team: t}
				part.start = part.run
				t.parts = append(t.parts, part)
			}
			q := &t.parts[n].product
			*q = *p
			q.m, q.n = bottom-top, end-left
			q.a, q.b, q.c = p.a.from(top, 0), p.b.from(0, left), p.c.from(top, left)
			n++
		}
	}
	return n
}

// grid returns the rows and columns of the grid of parts that minimizes packing.
func (p *product[T]) grid(threads int) (int, int) {
	down, least := 1, p.m+p.n/threads
	for i := 2; i <= threads; i++ {
		if packed := p.m/i + p.n/(threads/i); threads%i == 0 && packed < least {
			down, least = i, packed
		}
	}
	return down, threads / down
}

// share returns the bounds of part i of n elements in whole units.
func share(n, unit, parts, i int) (lo, hi int) {
	units := (n + unit - 1) / unit
	return min(units*i/parts*unit, n), min(units*(i+1)/parts*unit, n)
}

// release clears the references to the matrices.
func (t *team[T]) release(n int) {
	for _, part := range t.parts[:n] {
		part.product = product[T]{}
	}
}

// parallelFor calls f for 0 to n-1, on up to GOMAXPROCS threads.
func parallelFor(n int, f func(i int)) {
	threads := min(n, runtime.GOMAXPROCS(0))
	if threads == 1 {
		for i := range n {
			netpoll.Yield()
			f(i)
		}
		return
	}
	var next atomic.Int64
	var all sync.WaitGroup
	for range threads {
		all.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				f(i)
			}
		})
	}
	all.Wait()
}
