package allreduce

import (
	"context"
	"fmt"
	"math"

	"github.com/ringrun/ringrun/allreduce/internal/board"
	"github.com/ringrun/ringrun/allreduce/internal/cut"
	"github.com/ringrun/ringrun/allreduce/internal/reduce"
)

// This file has the variants of an all-reduce that training uses: with factors, from one vector
// into another, with the residual of a lossy codec, and of several vectors at once.

// Scale says by what the elements of a vector are multiplied, each time with
// one more rounding: the peer's own before they are combined with those of the
// others, and the result, where it is complete, after. After must be alike on
// all peers, Before need not be.
type Scale struct {
	Before, After float64
}

// AllReduceScaled is AllReduce of floats with factors; it costs what AllReduce
// does.
func (c *Comm) AllReduceScaled(ctx context.Context, x Vector, op Op, by Scale) error {
	w, err := newScaled(c, x, op, by)
	return c.runIf(ctx, w, err)
}

// StartScaled begins what AllReduceScaled does, as Start does for AllReduce.
func (c *Comm) StartScaled(x Vector, op Op, by Scale) *Work {
	return c.startIf(newScaled(c, x, op, by))
}

// StartInto begins an all-reduce of from, of floats, that leaves from as it is and
// puts the result, times by, into x. They are of one type and length, and are the
// same vector or do not overlap; both belong to the Work until it is done. With
// by == 1 the bits are those of an all-reduce of a copy, elsewhere it is one of
// Scale.After, but through a lossy codec one of Scale.Before.
//
// Where peers share memory, and both vectors are in it, that costs less than a
// copy and an all-reduce.
func (c *Comm) StartInto(x, from Vector, op Op, by float64) *Work {
	return c.startIf(newInto(c, Into{To: x, From: from, By: by}, op))
}

// WeightedMean replaces x by the mean of the x of all peers, each counted with
// its weight: the sum of weight·x over the sum of the weights. Weights must not
// be negative; where their sum is 0 or not finite all peers get ErrWeight and x
// is as before. It costs an all-reduce of 8 bytes and one of x.
func (c *Comm) WeightedMean(ctx context.Context, x Vector, weight float64) error {
	if err := checkType("mean of", x); err != nil {
		return err
	}
	if x.typ.integral() {
		return fmt.Errorf("%w: weighted mean of %v", ErrType, x.typ)
	}
	if weight < 0 {
		weight = math.NaN() // all must learn of it
	}
	total := []float64{weight}
	if err := c.run(ctx, newAllReduce(c.engine, Of(total), Sum, nil)); err != nil { // without a codec: exact
		return err
	}
	if !(total[0] > 0) || math.IsInf(total[0], 0) {
		return fmt.Errorf("%w: their sum is %v", ErrWeight, total[0])
	}
	return c.AllReduceScaled(ctx, x, Sum, Scale{Before: weight / total[0], After: 1})
}

func newScaled(c *Comm, x Vector, op Op, by Scale) (*allReduce, error) {
	if err := checkOp("all-reduce", x, op); err != nil {
		return nil, err
	}
	if x.typ.integral() {
		return nil, fmt.Errorf("%w: scale %v", ErrType, x.typ)
	}
	w := c.allReduce(x, op)
	w.reduction.Scaled, w.reduction.Before, w.reduction.After = true, by.Before, by.After
	w.head.Root = cut.Form(int(math.Float64bits(by.After)))
	return w, nil
}

func newInto(c *Comm, s Into, op Op) (*allReduce, error) {
	x, from := s.To, s.From
	if x.typ != from.typ || x.len != from.len {
		return nil, fmt.Errorf("%w: all-reduce of %d %v into %d %v", ErrType, from.len, from.typ, x.len, x.typ)
	}
	if s.Rest.len != 0 && (s.Rest.typ != x.typ || s.Rest.len != x.len) {
		return nil, fmt.Errorf("%w: the rest of %d %v in %d %v", ErrType, x.len, x.typ, s.Rest.len, s.Rest.typ)
	}
	clear(s.Rest.Bytes())
	scale, rest := Scale{Before: 1, After: s.By}, Vector{}
	if k := c.codecFor(x.typ); k != nil && k.Lossy() {
		scale, rest = Scale{Before: s.By, After: 1}, s.Rest
	}
	w, err := newScaled(c, x, op, scale)
	switch {
	case err != nil:
		return nil, err
	case from.at == x.at:
	case w.algorithm == Shared:
		w.from = from
	default:
		copy(x.Bytes(), from.Bytes())
	}
	w.rest = rest
	return w, nil
}

// An Into is one of the sums of SumEach: that of the From of all peers, times By,
// goes to To. They are of one type of floats and of one length, and are the same
// vector or do not overlap.
type Into struct {
	To, From Vector
	By       float64
	// Rest, if it is not empty, gets what a lossy codec has left out, for the caller to
	// add to what comes next. It is like To, and overlaps with neither of the others.
	//
	// To and the Rests of all peers are together what the Froms are, times By, but for
	// how floats are rounded when they are added. A peer's Rest is what it wanted to send
	// less what others made of that: with Direct, and among two peers, of its own part,
	// and in the chunk that it sums up of the sum; with Ring also of partial sums. Where
	// that is not a finite number, and where nothing is lost, it is 0.
	Rest Vector
}

// StartSum begins one of the sums of SumEach, as Start does for AllReduce.
func (c *Comm) StartSum(s Into) *Work {
	return c.startIf(newInto(c, s, Sum))
}

// SumEach does for each of the sums what StartInto does, to the same bits, and
// waits for all. Where peers share memory they wait for each other only once, if
// together the vectors are small.
func (c *Comm) SumEach(ctx context.Context, sums []Into) error {
	if c.size > 1 && fitOneTurn(c, sums) {
		for _, s := range sums {
			clear(s.Rest.Bytes())
		}
		return c.run(ctx, newSumEach(c, sums))
	}
	for _, s := range sums {
		w, err := newInto(c, s, Sum)
		if err := c.runIf(ctx, w, err); err != nil {
			return err
		}
	}
	return nil
}

// AtOnce reports whether peers had better sum up vectors by SumEach, when all are
// there, than begin with each as it is ready: they share memory, and one of them
// has a single processor, which the sums would take from what makes the vectors.
// All peers get the same answer after the same collectives.
func (c *Comm) AtOnce() bool { return c.boardQueue.narrow() }

// maxExtraRead is how many more bytes a peer may read in SumEach than if each peer summed up
// only its chunk.
const maxExtraRead = 1 << 20

// fitOneTurn reports whether the board can sum all vectors in one turn: the same on all peers.
func fitOneTurn(c *Comm, sums []Into) bool {
	if len(sums) == 0 || !c.sharesMemory(nil) {
		return false
	}
	bytes := 0
	for _, s := range sums {
		if t := s.To.typ; t != Float32 && t != Float64 || s.From.typ != t || s.From.len != s.To.len || c.codecFor(t) != nil {
			return false
		}
		bytes += board.RoomOf(len(s.To.Bytes()))
	}
	return bytes <= board.BoxBytes && (c.size-2)*bytes <= maxExtraRead
}

// sumEach is an all-reduce of several vectors on the board, of which x is the first.
type sumEach struct {
	allReduce
	sums []board.Sum
}

func newSumEach(c *Comm, sums []Into) *sumEach {
	w := &sumEach{sums: make([]board.Sum, len(sums))}
	w.initReduce(c.engine, kindAllReduce, sums[0].To, Sum, nil)
	w.bytes = 0
	shape := make([]int, 0, 3*len(sums))
	for i, s := range sums {
		shape = append(shape, int(s.To.typ), s.To.len, int(math.Float64bits(s.By)))
		w.bytes += len(s.To.Bytes())
		w.sums[i] = board.Sum{To: s.To.Bytes(), From: s.From.Bytes(), Reduction: w.reduction}
		how := &w.sums[i].Reduction
		how.Type, how.Scaled, how.Before, how.After = reduce.Type(s.To.typ), true, 1, s.By
	}
	w.head.Root = cut.Form(shape...)
	return w
}

func (w *sumEach) onBoard(b *board.Board, t *board.Task) error { return b.SumEach(t, w.sums) }
