package compress

import (
	"context"
	"math"
	"math/rand/v2"

	"github.com/ringrun/ringrun/allreduce"
)

// An errorGuard notices when a codec or a method loses more than training can bear; a Choice then
// falls back to one that loses less. For a codec it now and then sums a part of one tensor again,
// raw, and compares (look). For a method it watches the size of the residual (weigh). All peers see
// the same numbers, and so decide alike.
type errorGuard struct {
	looks  int // good ones so far; after each the next tensor has its turn
	bad    int // bad ones in a row
	next   int // the step of the next look
	memory []float32
}

const (
	lookEvery = 50 // steps
	lookAgain = 10 // after a bad look
	looksBad  = 3  // in a row, until it is believed: one gradient may be odd

	// A look sums at most so many elements, and of all only this part: that is 1 % of the bytes
	// that int8 sends in lookEvery steps, and 0.5 % of those of half.
	lookMost = 16 << 10
	lookPart = 8

	// mostLost is the share of a sum, see lost, that may be lost. int8, which loses at most a 254th of
	// the greatest of 256 elements (codec.Loss), loses 0.02 in most steps of TestGuardBounds, and up to
	// 0.05. What rounds off towards zero so coarsely that it loses 0.5 raises the loss of the model
	// there by 1 %, and one that loses 0.8 by 3 %.
	mostLost = 0.5
)

// look compares a part of one tensor. It returns true when what travels loses too much.
func (g *errorGuard) look(ctx context.Context, c *allreduce.Comm, s Step, tensors []Tensor) (bool, error) {
	all := 0
	for _, t := range tensors {
		all += len(t.To)
	}
	if all == 0 {
		return false, nil
	}
	r := rand.New(rand.NewPCG(s.Number, uint64(all)))
	t := tensors[g.looks%len(tensors)]
	n := min(len(t.To), lookMost, max(all/lookPart, 1))
	at := r.IntN(len(t.To) - n + 1)
	if len(g.memory) < n {
		g.memory = make([]float32, n)
	}
	exact := g.memory[:n]
	into := allreduce.Into{To: allreduce.Of(exact), From: allreduce.Of(t.From[at : at+n]), By: s.By}
	if err := c.With(allreduce.Raw).StartSum(into).Wait(ctx); err != nil {
		return false, err
	}
	return g.found(lost(exact, t.To[at:at+n]) > mostLost), nil
}

// found records the result of a look, and returns true after looksBad bad ones in a row.
func (g *errorGuard) found(bad bool) bool {
	if !bad {
		g.looks++
		g.bad = 0
		g.next += lookEvery
		return false
	}
	g.bad++
	g.next += lookAgain
	return g.bad >= looksBad
}

// lost returns the relative error of a sum that went through a codec. The largest 2 % of the elements
// do not count: a codec with one scale for many elements gets those right, even where it rounds all
// others to zero. An exact sum that is not finite counts as no error.
func lost(exact, coded []float32) float64 {
	keys := make([]uint32, len(exact))
	for i, v := range exact {
		keys[i] = magnitude(v)
	}
	if len(exact) == 0 || !finite([]Tensor{{To: exact}}) {
		return 0
	}
	if !finite([]Tensor{{To: coded}}) {
		return math.Inf(1)
	}
	most, _ := greatest(keys, 1+len(keys)/50)
	off, all := 0.0, 0.0
	for i, v := range exact {
		if keys[i] <= most {
			d := float64(coded[i]) - float64(v)
			off += d * d
			all += float64(v) * float64(v)
		}
	}
	if off == 0 {
		return 0
	}
	return math.Sqrt(off / all)
}

// withResidual is a method with error feedback. For such a one it does not matter how much a step
// leaves out, as long as the residual stays bounded.
type withResidual interface {
	// kept returns the squared norms of the residual and of this peer's last gradient, and the
	// largest ratio of these norms that is healthy.
	kept() (left, given, most float64)
}

// kept has the bound of Karimireddy et al., lemma 3: what is left out stays below 2/δ times the norm
// of a gradient, if a step sends the share δ of its square at least. TestTraining comes near half of
// that with onebit, and a tenth with others.
func (f *feedback) kept() (left, given, most float64) {
	share := 1.0
	for _, p := range f.parts {
		if w, ok := f.compressor.(interface{ least(t Tensor) float64 }); ok {
			share = min(share, w.least(p.Tensor))
		}
		left += square(p.rest)
		given += f.by * f.by * square(p.From)
	}
	return left, given, 2 / share
}

func square(x []float32) (sum float64) {
	for _, v := range x {
		sum += float64(v) * float64(v)
	}
	return sum
}

// least returns which share of the square of a tensor the method sends at least.
func (k *topK) least(Tensor) float64 { return k.share }

func (w *powerSGD) least(t Tensor) float64 {
	m := w.matrix(t)
	return float64(m.rank) / float64(min(m.rows, m.cols))
}

// least is the share that onebit sends of a gradient with few large elements; other codecs send more.
func (*blocks) least(Tensor) float64 { return 0.25 }

// weigh does for a method what look does for a codec. It costs the bytes of two numbers.
func (g *errorGuard) weigh(ctx context.Context, c *allreduce.Comm, k withResidual) (bool, error) {
	left, given, most := k.kept()
	both := []float64{left, given}
	if err := c.With(allreduce.Raw).AllReduce(ctx, allreduce.Of(both), allreduce.Sum); err != nil {
		return false, err
	}
	if math.IsNaN(both[1]) || math.IsInf(both[1], 0) || both[1] == 0 {
		return g.found(false), nil
	}
	return g.found(!(math.Sqrt(both[0]/both[1]) <= most)), nil
}
