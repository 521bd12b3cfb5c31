package board

import (
	"math/bits"
	"slices"
	"time"

	"github.com/ringrun/ringrun/allreduce/internal/simd"
)

// A method says how an all-reduce in the arenas (see direct) writes to cache lines that other peers have read.
// Which one is fastest depends on the processor, and on the caches that the peers share. All give the same bits.
type method struct {
	sum   store // of our chunk
	fetch store // of the chunks of the others
}

// A store is a way to write a block.
type store uint8

const (
	plain       store = iota // ordinary stores
	claimed                  // ordinary stores after simd.Claim
	overwritten              // simd.Overwrite
	streamed                 // simd.Stream, which bypasses the caches
)

func (s store) copy(to, from []byte) {
	switch s {
	case plain:
		copy(to, from)
	case claimed:
		simd.Claim(to)
		copy(to, from)
	case overwritten:
		simd.Overwrite(to, from)
	case streamed:
		simd.Stream(to, from)
	}
}

var methods = [...]method{
	{claimed, claimed},
	{plain, plain},
	{plain, overwritten},
	{claimed, overwritten},
	{overwritten, overwritten},
	{plain, streamed},
}

const (
	trialTurns   = 4 // for each method; the first is not timed, because it finds the caches as another method left them
	contestTurns = trialTurns * uint64(len(methods))
	firstRepeat  = 128  // turns until the second contest; the first one meets cold caches and page faults
	contestEvery = 1024 // turns between later ones: a virtual machine may move to other cores
)

// A contest finds the fastest method for vectors of about one size, by trying each on the program's own all-reduces.
type contest struct {
	turns  uint64 // completed so far
	winner int
	times  [len(methods)][trialTurns - 1]time.Duration
}

// contests holds a contest for each power of two.
type contests [bits.UintSize]contest

func (c *contests) of(bytes int) *contest { return &c[bits.Len(uint(bytes))] }

// phase returns the number of turns since the last contest began.
func (c *contest) phase() uint64 {
	if c.turns < firstRepeat {
		return c.turns
	}
	return (c.turns - firstRepeat) % contestEvery
}

// next returns the index of the method for the next turn, and whether that turn must be timed.
func (c *contest) next() (index int, timed bool) {
	phase := c.phase()
	if phase >= contestTurns {
		return c.winner, false
	}
	return int(phase / trialTurns), phase%trialTurns > 0
}

// record ends a turn. Its duration counts only if next has asked for it.
func (c *contest) record(took time.Duration) {
	phase := c.phase()
	if index, timed := c.next(); timed {
		c.times[index][phase%trialTurns-1] = took
	}
	c.turns++

	if phase == contestTurns-1 {
		for index := range methods {
			if c.cost(index) < c.cost(c.winner) {
				c.winner = index
			}
		}
	}
}

// cost returns the median time of a method. One that streams pays an eighth more, because the program
// must then read the result from memory.
func (c *contest) cost(index int) time.Duration {
	times := c.times[index][:]
	slices.Sort(times)

	median := times[len(times)/2]
	if methods[index].fetch == streamed {
		return median + median/8
	}
	return median
}
