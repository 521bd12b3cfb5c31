package bench

import (
	"context"
	"errors"
	"fmt"
	"sort"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/ring"
)

// A collective describes one operation that a Sweep can time: how to call it, how to check its result, and how
// to count its bandwidth. This file is the table of them. Throughout, n is the number of elements of the whole
// vector (as in nccl-tests), and size is the number of peers.
type collective struct {
	name    string
	reduces bool                   // takes a reduction operator
	twice   bool                   // the buffer holds two vectors
	alike   bool                   // all peers end with the same vector
	bus     func(size int) float64 // busbw over algbw
	run     func(s *sweep, ctx context.Context, n int) error
	// where returns the range of the buffer to check after run. want returns the correct
	// value of element i, and the magnitude to which its tolerance is relative.
	where func(s *sweep, n int) (lo, hi int)
	want  func(s *sweep, n, i int) (want, scale float64)
}

// Collectives returns the valid values of Sweep.Collective.
func Collectives() (names []string) {
	for _, c := range collectives {
		names = append(names, c.name)
	}
	return names
}

var collectives = []collective{
	{
		name: "allreduce", reduces: true, alike: true, bus: BusFactor, where: whole, want: reducedElement,
		run: func(s *sweep, ctx context.Context, n int) error {
			if s.Algorithm != allreduce.Auto {
				return s.c.AllReduceBy(ctx, s.Algorithm, s.buf.vector(n), s.Op)
			}
			return s.c.AllReduce(ctx, s.buf.vector(n), s.Op)
		},
	}, {
		name: "reducescatter", reduces: true, bus: halfFactor, where: ownChunk, want: reducedElement,
		run: func(s *sweep, ctx context.Context, n int) error {
			return s.c.ReduceScatter(ctx, s.buf.vector(n), s.Op, nil)
		},
	}, {
		name: "allgather", alike: true, bus: halfFactor, where: whole, want: gatheredElement,
		run: func(s *sweep, ctx context.Context, n int) error {
			return s.c.AllGather(ctx, s.buf.vector(n), nil)
		},
	}, {
		name: "broadcast", alike: true, bus: one, where: whole, want: rootElement,
		run: func(s *sweep, ctx context.Context, n int) error {
			return s.c.Broadcast(ctx, s.buf.vector(n), 0)
		},
	}, {
		// Blocks have n/size elements, rounded down. The first n elements of the
		// buffer are the source, the second n the destination.
		name: "alltoall", twice: true, bus: halfFactor,
		where: func(s *sweep, n int) (lo, hi int) { return n, n + n/s.c.Size()*s.c.Size() },
		want: func(s *sweep, n, i int) (want, scale float64) {
			block := n / s.c.Size()
			return s.operand((i-n)/block, s.c.Rank()*block+(i-n)%block)
		},
		run: func(s *sweep, ctx context.Context, n int) error {
			size, both := s.c.Size(), s.buf.vector(2*n)
			dst, src := make([]allreduce.Vector, size), make([]allreduce.Vector, size)
			for peer := range size {
				lo, hi := peer*(n/size), (peer+1)*(n/size)
				src[peer], dst[peer] = both.Slice(lo, hi), both.Slice(n+lo, n+hi)
			}
			return s.c.AllToAll(ctx, dst, src)
		},
	}, {
		// Where a collective has a root, that is rank 0.
		name: "reduce", reduces: true, bus: one, where: atRoot, want: reducedElement,
		run: func(s *sweep, ctx context.Context, n int) error {
			return s.c.Reduce(ctx, s.buf.vector(n), s.Op, 0)
		},
	}, {
		name: "scatter", bus: halfFactor, where: ownChunk, want: rootElement,
		run: func(s *sweep, ctx context.Context, n int) error {
			return s.c.Scatter(ctx, s.buf.vector(n), nil, 0)
		},
	}, {
		name: "gather", bus: halfFactor, where: atRoot, want: gatheredElement,
		run: func(s *sweep, ctx context.Context, n int) error {
			return s.c.GatherTo(ctx, s.buf.vector(n), nil, 0)
		},
	}, {
		// The part of rank r is r+1 times as long as that of rank 0.
		name: "allgatherv", alike: true, bus: halfFactor, where: whole,
		want: func(s *sweep, n, i int) (want, scale float64) {
			return s.operand(owner(ragged(n, s.c.Size()), i), i)
		},
		run: func(s *sweep, ctx context.Context, n int) error {
			return s.c.AllGather(ctx, s.buf.vector(n), ragged(n, s.c.Size()))
		},
	}, {
		// All peers send to the next one, from the first half of the buffer, and
		// receive into the second.
		name: "sendrecv", twice: true, bus: one,
		where: func(s *sweep, n int) (lo, hi int) {
			if s.c.Size() == 1 {
				return 0, 0
			}
			return n, 2 * n
		},
		want: func(s *sweep, n, i int) (want, scale float64) {
			return s.operand((s.c.Rank()+s.c.Size()-1)%s.c.Size(), i-n)
		},
		run: func(s *sweep, ctx context.Context, n int) error {
			size, rank, both := s.c.Size(), s.c.Rank(), s.buf.vector(2*n)
			if size == 1 {
				return nil
			}
			sent := s.c.StartSend(both.Slice(0, n), (rank+1)%size)
			came := s.c.StartRecv(both.Slice(n, 2*n), (rank+size-1)%size)
			return errors.Join(sent.Wait(ctx), came.Wait(ctx))
		},
	}, {
		// The vector is cut into fusedTensors tensors, for one AllReduceAll.
		name: "fused", reduces: true, alike: true, bus: BusFactor, where: whole, want: reducedElement,
		run: func(s *sweep, ctx context.Context, n int) error {
			x, xs := s.buf.vector(n), make([]allreduce.Vector, fusedTensors)
			for i := range xs {
				xs[i] = x.Slice(ring.Chunk(n, fusedTensors, i))
			}
			return s.c.AllReduceAll(ctx, xs, s.Op)
		},
	}, {
		// A barrier has no vector; the size is ignored.
		name: "barrier", bus: func(int) float64 { return 0 },
		where: func(*sweep, int) (lo, hi int) { return 0, 0 },
		run:   func(s *sweep, ctx context.Context, _ int) error { return s.c.Barrier(ctx) },
	},
}

func findCollective(name string) (collective, error) {
	for _, c := range collectives {
		if c.name == name {
			return c, nil
		}
	}
	return collective{}, fmt.Errorf("bench: no collective %q; there are %q", name, Collectives())
}

func whole(_ *sweep, n int) (lo, hi int) { return 0, n }

func ownChunk(s *sweep, n int) (lo, hi int) { return ring.Chunk(n, s.c.Size(), s.c.Rank()) }

// halfFactor is BusFactor for a collective that sends half as much as an all-reduce.
func halfFactor(size int) float64 { return BusFactor(size) / 2 }

func reducedElement(s *sweep, _, i int) (want, scale float64) {
	return expected(s.Type, s.Op, s.c.Size(), i)
}

func rootElement(s *sweep, _, i int) (want, scale float64) { return s.operand(0, i) }

func gatheredElement(s *sweep, n, i int) (want, scale float64) {
	owner := sort.Search(s.c.Size(), func(rank int) bool {
		_, hi := ring.Chunk(n, s.c.Size(), rank)
		return i < hi
	})
	return s.operand(owner, i)
}

// operand returns element i of a rank's input, and its magnitude.
func (s *sweep) operand(rank, i int) (want, scale float64) {
	x := operand(s.Type, s.Op, rank, s.c.Size(), i)
	return x, max(x, -x)
}

const fusedTensors = 64

func one(int) float64 { return 1 }

func atRoot(s *sweep, n int) (lo, hi int) {
	if s.c.Rank() != 0 {
		return 0, 0
	}
	return 0, n
}

// ragged returns the lengths of parts that grow with the rank.
func ragged(n, size int) []int {
	parts, at := make([]int, size), 0
	for rank := range size {
		end := n * (rank + 1) * (rank + 2) / (size * (size + 1))
		parts[rank], at = end-at, end
	}
	return parts
}

// owner returns the rank in whose part an element lies.
func owner(parts []int, i int) int {
	for rank, n := range parts {
		if i -= n; i < 0 {
			return rank
		}
	}
	return len(parts) - 1
}
