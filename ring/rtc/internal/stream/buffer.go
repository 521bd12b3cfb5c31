package stream

import (
	"slices"
	"sort"
	"sync"
)

// The two containers of a stream: a set of offsets or packet numbers, and bytes by their offset.

// A span is the numbers from lo up to, but without, hi.
type span struct{ lo, hi uint64 }

func (s span) empty() bool { return s.lo >= s.hi }

// ranges is a set of numbers, as ascending spans that are not empty and do not touch.
type ranges []span

// search returns the index of the first span that ends at n or later.
func (r ranges) search(n uint64) int {
	return sort.Search(len(r), func(i int) bool { return r[i].hi >= n })
}

func (r *ranges) add(s span) {
	if s.empty() {
		return
	}
	all := *r
	i := all.search(s.lo)
	j := i
	for ; j < len(all) && all[j].lo <= s.hi; j++ {
		s = span{min(s.lo, all[j].lo), max(s.hi, all[j].hi)}
	}
	*r = slices.Replace(all, i, j, s)
}

func (r *ranges) remove(s span) {
	if s.empty() {
		return
	}
	all := *r
	i := all.search(s.lo + 1)
	j := i
	for j < len(all) && all[j].lo < s.hi {
		j++
	}
	if i < j {
		rest := []span{{all[i].lo, s.lo}, {s.hi, all[j-1].hi}}
		*r = slices.Replace(all, i, j, slices.DeleteFunc(rest, span.empty)...)
	}
}

// covers reports whether all of s is in the set.
func (r ranges) covers(s span) bool {
	i := r.search(s.hi)
	return s.empty() || i < len(r) && r[i].lo <= s.lo
}

// prefix returns the lowest number that is not in the set.
func (r ranges) prefix() uint64 {
	if len(r) == 0 || r[0].lo > 0 {
		return 0
	}
	return r[0].hi
}

// end returns one more than the largest number in the set, or 0.
func (r ranges) end() uint64 {
	if len(r) == 0 {
		return 0
	}
	return r[len(r)-1].hi
}

// A buffer holds bytes by their offset in the stream. It takes memory in blocks, and only where
// bytes are, so an idle stream holds none.
type buffer struct {
	blocks map[uint64]*block // by offset / blockBytes
	first  uint64            // no block has a lower key
}

const blockBytes = 32 << 10

type block [blockBytes]byte

var freeBlocks = sync.Pool{New: func() any { return new(block) }}

func (b *buffer) write(offset uint64, p []byte) {
	if b.blocks == nil {
		b.blocks = make(map[uint64]*block)
	}
	if key := offset / blockBytes; len(b.blocks) == 0 || key < b.first {
		b.first = key
	}
	for len(p) > 0 {
		to := b.blocks[offset/blockBytes]
		if to == nil {
			to = freeBlocks.Get().(*block)
			b.blocks[offset/blockBytes] = to
		}
		n := copy(to[offset%blockBytes:], p)
		p, offset = p[n:], offset+uint64(n)
	}
}

// read fills p with bytes that were written and not released.
func (b *buffer) read(offset uint64, p []byte) {
	for len(p) > 0 {
		n := copy(p, b.blocks[offset/blockBytes][offset%blockBytes:])
		p, offset = p[n:], offset+uint64(n)
	}
}

// release gives up the bytes before offset.
func (b *buffer) release(offset uint64) {
	for ; len(b.blocks) > 0 && b.first < offset/blockBytes; b.first++ {
		if free := b.blocks[b.first]; free != nil {
			freeBlocks.Put(free)
			delete(b.blocks, b.first)
		}
	}
}
