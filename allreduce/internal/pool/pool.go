// Package pool recycles the buffers for frame bodies.
package pool

import (
	"math/bits"
	"sync"
)

// Buffers is a pool of byte slices, in size classes that are powers of two. Allocating
// large buffers is slow, because the kernel clears every page.
type Buffers struct {
	pools [32]sync.Pool
}

// minPooled is the smallest size for which pooling is cheaper than allocating. Buffers
// of that size are also aligned for every element type.
const minPooled = 256

// Get returns n bytes of undefined content, aligned for every element type.
func (b *Buffers) Get(n int) []byte {
	if n < minPooled {
		return make([]byte, n, max(n, 8))
	}
	class := bits.Len(uint(n - 1))
	if p, ok := b.pools[class].Get().(*[]byte); ok {
		return (*p)[:n]
	}
	return make([]byte, n, 1<<class)
}

// Put recycles a buffer that Get has returned.
func (b *Buffers) Put(p []byte) {
	if c := cap(p); c >= minPooled && c&(c-1) == 0 {
		q := p // so that p does not escape to the heap on the other path
		b.pools[bits.Len(uint(c-1))].Put(&q)
	}
}
