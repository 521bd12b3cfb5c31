package allreduce

import (
	"context"

	"github.com/ringrun/ringrun/allreduce/internal/board"
	"github.com/ringrun/ringrun/allreduce/internal/cut"
	"github.com/ringrun/ringrun/allreduce/internal/reduce"
	"github.com/ringrun/ringrun/ring"
)

// SharesMemory reports whether all peers are on one host, and sum in its memory, without a codec.
func (c *Comm) SharesMemory() bool { return c.Choice(Of([]float32(nil))) == Shared }

// ReadArenas lets each peer read the memory of all, for peers that divide a sum among themselves and keep its result once.
// mine has the same length on all peers. read is called when all have arrived, and ReadArenas returns when it has
// returned on all. After an error, what it has read may have changed meanwhile.
//
// The result is false on all peers, and read is not called, unless SharesMemory and each peer's memory is in its arena.
func (c *Comm) ReadArenas(ctx context.Context, mine []byte, read func(*Arenas)) (bool, error) {
	if !c.SharesMemory() {
		return false, nil
	}

	w := &readArenas{read: read}
	w.initReduce(c.engine, kindAllReduce, Over(mine, Float32), Sum, nil)
	w.head.Root = cut.Form(len(mine))
	if err := c.run(ctx, w); err != nil {
		return false, err
	}
	return w.found, nil
}

type readArenas struct {
	allReduce
	read  func(*Arenas)
	found bool
}

func (w *readArenas) choose() { w.chooseRoute(false) }

func (w *readArenas) onBoard(b *board.Board, t *board.Task) error {
	return b.Read(t, func(all [][]byte) {
		w.found = true
		w.read(&Arenas{all: all, terms: reduce.NewTerms(len(all)), reduction: w.reduction})
	})
}

// Arenas is the memory of all peers, during a call of ReadArenas.
type Arenas struct {
	all       [][]byte // by rank
	terms     reduce.Terms
	reduction reduce.Reduction
}

// Of returns the memory of a rank.
func (a *Arenas) Of(rank int) []byte { return a.all[rank] }

// Sum computes elements lo to hi of a sum, with the bits that SumEach would give them. The terms are the vectors with the
// type and length of to that begin at an offset, in bytes, in each peer's memory.
func (a *Arenas) Sum(to Vector, offset int, by float64, lo, hi int) {
	how := &a.reduction
	how.Type, how.Scaled, how.Before, how.After = reduce.Type(to.typ), true, 1, by
	for rank, memory := range a.all {
		a.terms.Vectors[rank] = memory[offset:]
	}

	size := to.typ.Size()
	for chunk := range a.all {
		first, end := ring.Chunk(to.len, len(a.all), chunk)
		if first, end = max(first, lo), min(end, hi); first < end {
			a.terms.Combine(how, to.Bytes(), chunk, first*size, end*size, nil)
		}
	}
}
