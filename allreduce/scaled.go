package allreduce

import (
	"context"
	"fmt"
	"math"

	"github.com/ringrun/ringrun/allreduce/internal/board"
	"github.com/ringrun/ringrun/allreduce/internal/cut"
	"github.com/ringrun/ringrun/allreduce/internal/reduce"
)

// The variants of all-reduce that training uses: with scale factors, out of place, with the residual
// of a lossy codec (for error feedback), and of several vectors at once. All are built on the allReduce
// work; only SumEach has a path of its own, for the board (memory that all peers share).

// Scale holds the factors of a scaled all-reduce. Before multiplies this peer's
// elements before the reduction, and After multiplies the result; each adds one
// rounding. After must be the same on all peers; Before may differ.
type Scale struct {
	Before, After float64
}

// AllReduceScaled is AllReduce of floats with scale factors, at no extra cost.
func (c *Comm) AllReduceScaled(ctx context.Context, x Vector, op Op, by Scale) error {
	w, err := newScaled(c, x, op, by)
	return c.runIf(ctx, w, err)
}

// StartScaled is the non-blocking form of AllReduceScaled; see Start.
func (c *Comm) StartScaled(x Vector, op Op, by Scale) *Work {
	return c.startIf(newScaled(c, x, op, by))
}

// StartInto begins an out-of-place all-reduce of floats: x receives the reduction of
// from, times by, and from is unchanged. The two must have the same type and length, and
// be identical or disjoint; both belong to the Work until it is done. With by == 1 the
// result equals that of an all-reduce of a copy. Otherwise by acts as Scale.After, or
// with a lossy codec as Scale.Before.
//
// Without a codec, unless the vector is short and the peers are on several hosts, this is
// cheaper than a copy and an all-reduce.
func (c *Comm) StartInto(x, from Vector, op Op, by float64) *Work {
	return c.startIf(newInto(c, Into{To: x, From: from, By: by}, op))
}

// WeightedMean replaces x by the weighted mean of the x of all peers: the sum of
// weight·x divided by the sum of the weights. If a weight is negative, or the sum
// is 0 or not finite, all peers get ErrWeight and x is unchanged. It costs an
// all-reduce of 8 bytes and one of x.
func (c *Comm) WeightedMean(ctx context.Context, x Vector, weight float64) error {
	if err := checkType("mean of", x); err != nil {
		return err
	}
	if x.typ.integral() {
		return fmt.Errorf("%w: a weighted mean needs floating-point elements, not %v", ErrType, x.typ)
	}
	if weight < 0 {
		weight = math.NaN() // so that all peers fail
	}
	total := []float64{weight}
	if err := c.run(ctx, newAllReduce(c.engine, Of(total), Sum, nil)); err != nil { // without a codec: exact
		return err
	}
	if !(total[0] > 0) || math.IsInf(total[0], 0) {
		return fmt.Errorf("%w: their sum is %v, but must be positive and finite", ErrWeight, total[0])
	}
	return c.AllReduceScaled(ctx, x, Sum, Scale{Before: weight / total[0], After: 1})
}

func newScaled(c *Comm, x Vector, op Op, by Scale) (*allReduce, error) {
	if err := checkOp("all-reduce", x, op); err != nil {
		return nil, err
	}
	if x.typ.integral() {
		return nil, fmt.Errorf("%w: cannot scale a vector of the integer type %v", ErrType, x.typ)
	}
	w := c.allReduce(x, op)
	w.reduction.Scaled, w.reduction.Before, w.reduction.After = true, by.Before, by.After
	w.head.Root = cut.Form(int(math.Float64bits(by.After)))
	return w, nil
}

func newInto(c *Comm, s Into, op Op) (*allReduce, error) {
	x, from := s.To, s.From
	if x.typ != from.typ || x.len != from.len {
		return nil, fmt.Errorf("%w: cannot all-reduce %d %v into %d %v: type and length must match", ErrType, from.len, from.typ, x.len, x.typ)
	}
	if s.Rest.len != 0 && (s.Rest.typ != x.typ || s.Rest.len != x.len) {
		return nil, fmt.Errorf("%w: the vector has %d %v, but Rest has %d %v", ErrType, x.len, x.typ, s.Rest.len, s.Rest.typ)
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
	case c.readsInputInRing(w):
		w.algorithm = Ring
		w.from = from
	default:
		copy(x.Bytes(), from.Bytes())
	}
	w.rest = rest
	return w, nil
}

// readsInputInRing reports whether an out-of-place all-reduce reads each part of its input only when the ring needs it. A
// copy at the start would cost a further pass over memory, during which the links are idle.
func (c *Comm) readsInputInRing(w *allReduce) bool {
	isSentUnchanged := w.codec == nil && !w.reduction.Enters()
	return isSentUnchanged && c.delegate == nil && c.Choice(w.x) == Ring
}

// An Into describes one sum for SumEach or StartSum: To receives the sum of the From
// of all peers, times By. To and From must have the same float type and length, and be
// identical or disjoint.
type Into struct {
	To, From Vector
	By       float64
	// Rest, if not empty, receives the residual of a lossy codec, for the caller to add to
	// its next input. It has the type and length of To, and overlaps neither To nor From.
	//
	// To plus the Rests of all peers equals the sum of the Froms times By, up to rounding in
	// the additions. A peer's Rest is what it encoded minus what the others decoded. With
	// Direct, and among two peers, that concerns its own elements, and the sum in the chunk
	// that it owns; with Ring also partial sums. Rest is 0 where the difference is not
	// finite, and where nothing is lost.
	Rest Vector
}

// StartSum begins one sum like those of SumEach, without blocking; see Start.
func (c *Comm) StartSum(s Into) *Work {
	return c.startIf(newInto(c, s, Sum))
}

// SumEach computes each sum as StartInto would, with the same result, and waits for
// all of them. If the peers share memory and the vectors are small in total, the peers
// synchronize only once.
func (c *Comm) SumEach(ctx context.Context, sums []Into) error {
	if c.delegate != nil {
		return c.delegate.sumEach(ctx, c, sums)
	}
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

// AtOnce reports whether it is faster to call SumEach when all vectors are ready than to
// start each sum early. That is so if the peers share memory and one has a single processor,
// which early sums would take away from computing the vectors, and on a Comm from Delegate. After the same collectives
// all peers get the same answer.
func (c *Comm) AtOnce() bool { return c.delegate != nil || c.boardQueue.singleProcessor() }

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

// sumEach is an all-reduce of several vectors on the board; Work.x is the first.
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
