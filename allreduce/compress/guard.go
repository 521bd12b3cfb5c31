package compress

import (
	"context"
	"math"
	"math/rand/v2"

	"github.com/ringrun/ringrun/allreduce"
)

// An errorGuard detects when a codec or a method loses too much for training; a Choice then falls
// back to a more exact one. For a codec it periodically sums a slice of one tensor again without the
// codec, and compares (checkCodec). For a method it checks the norm of the residual, the error that is
// carried from step to step (checkResidual). All peers see the same numbers, and so decide alike.
type errorGuard struct {
	passed int // checks passed so far; selects the next tensor
	bad    int // consecutive failed checks
	next   int // the step of the next check
	memory []float32
}

const (
	checkEvery  = 50 // steps between checks
	checkAgain  = 10 // steps after a failed check
	maxFailures = 3  // consecutive failures before a fallback: one gradient may be an outlier

	// A check sums at most checkMost elements, and at most 1/checkPart of all elements: that is 1 %
	// of the bytes that int8 sends in checkEvery steps, and 0.5 % of those of half.
	checkMost = 16 << 10
	checkPart = 8

	// mostLost is the largest acceptable relativeError. In TestGuardBounds int8, whose error is at most
	// 1/254 of a block's greatest element (codec.Loss), has 0.02 in most steps, and up to 0.05. A codec
	// that truncates so coarsely that it has 0.5 raises the model's loss there by 1 %, and one with
	// 0.8 by 3 %.
	mostLost = 0.5
)

// checkCodec compares a random slice of one sum with the exact sum. It returns true to ask for a fallback.
func (g *errorGuard) checkCodec(ctx context.Context, c *allreduce.Comm, s Step, tensors []Tensor) (bool, error) {
	all := 0
	for _, t := range tensors {
		all += len(t.To)
	}
	if all == 0 {
		return false, nil
	}
	r := rand.New(rand.NewPCG(s.Number, uint64(all)))
	t := tensors[g.passed%len(tensors)]
	n := min(len(t.To), checkMost, max(all/checkPart, 1))
	at := r.IntN(len(t.To) - n + 1)
	if len(g.memory) < n {
		g.memory = make([]float32, n)
	}
	exact := g.memory[:n]
	into := allreduce.Into{To: allreduce.Of(exact), From: allreduce.Of(t.From[at : at+n]), By: s.By}
	if err := c.With(allreduce.Raw).StartSum(into).Wait(ctx); err != nil {
		return false, err
	}
	return g.record(relativeError(exact, t.To[at:at+n]) > mostLost), nil
}

// record schedules the next check, and returns true after maxFailures consecutive failures.
func (g *errorGuard) record(bad bool) bool {
	if !bad {
		g.passed++
		g.bad = 0
		g.next += checkEvery
		return false
	}
	g.bad++
	g.next += checkAgain
	return g.bad >= maxFailures
}

// relativeError returns the relative error of a sum that went through a codec. The largest 2 % of the elements
// do not count: a codec with one scale for many elements gets those right, even where it rounds all
// others to zero. An exact sum that is not finite counts as no error.
func relativeError(exact, coded []float32) float64 {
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
	most, _ := nthGreatest(keys, 1+len(keys)/50)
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

// withResidual is a method with error feedback. It may leave out any amount in one step, as long as
// the residual stays bounded.
type withResidual interface {
	// residualNorms returns the squared norms of the residual and of this peer's last gradient, and the
	// largest ratio of these norms that is healthy.
	residualNorms() (left, given, most float64)
}

// residualNorms uses the bound of Karimireddy et al., lemma 3: if each step sends at least the fraction δ
// of the squared norm, the residual stays below 2/δ times the norm of a gradient. TestTraining reaches
// almost half of that with onebit, and a tenth with other methods.
func (f *feedback) residualNorms() (left, given, most float64) {
	share := 1.0
	for _, p := range f.parts {
		if w, ok := f.compressor.(interface{ minShare(t Tensor) float64 }); ok {
			share = min(share, w.minShare(p.Tensor))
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

// minShare returns δ, the fraction of a tensor's squared norm that the method sends at least.
func (k *topK) minShare(Tensor) float64 { return k.share }

func (w *powerSGD) minShare(t Tensor) float64 {
	m := w.matrix(t)
	return float64(m.rank) / float64(min(m.rows, m.cols))
}

// minShare is the fraction that onebit sends of a gradient with few large elements; other codecs send more.
func (*codecCompressor) minShare(Tensor) float64 { return 0.25 }

// checkResidual is checkCodec for a method. It costs an all-reduce of two numbers.
func (g *errorGuard) checkResidual(ctx context.Context, c *allreduce.Comm, k withResidual) (bool, error) {
	left, given, most := k.residualNorms()
	both := []float64{left, given}
	if err := c.With(allreduce.Raw).AllReduce(ctx, allreduce.Of(both), allreduce.Sum); err != nil {
		return false, err
	}
	if math.IsNaN(both[1]) || math.IsInf(both[1], 0) || both[1] == 0 {
		return g.record(false), nil
	}
	return g.record(!(math.Sqrt(both[0]/both[1]) <= most)), nil
}
