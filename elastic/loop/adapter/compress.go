package adapter

import (
	"cmp"
	"context"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// A compressor is a group that can compress gradients.
type compressor interface {
	Method() compress.Method  // or nil
	Choice() *compress.Choice // nil if this step has no codec
}

// method returns the group's compression method, or nil.
func (r *reducer) method() compress.Method {
	if g, ok := r.gradients.memory.(compressor); ok {
		return g.Method()
	}
	return nil
}

// compress averages the gradients with a compression method. It runs after the pass, because methods read
// whole tensors several times. A peer that is alone uses the method too, because it may have a residual:
// the part of earlier gradients that was not sent yet.
func (r *reducer) compress(ctx context.Context, m compress.Method) error {
	began := time.Now()
	c := r.inFlight.comm
	w := r.inFlight.weights

	// Methods compress only float32. The float64 gradients and the trailer are sent uncompressed.
	r.inputs = r.inputs[:0]
	tensors := r.tensors(func(to, own array.Array) {
		r.inputs = append(r.inputs, allreduce.Into{To: vectorOf(to), From: vectorOf(own), By: 1 / w.Total})
	})
	r.trailer.pack(r.gradients, w, false)
	r.inputs = append(r.inputs, r.trailer.into())

	// The gradient norms, which reveal outliers, are exchanged at the same time.
	waitForNorms := r.bound.StartNorms(c)
	sumErr := c.SumEach(ctx, r.inputs)
	normsErr := waitForNorms(ctx)
	if err := cmp.Or(sumErr, normsErr); err != nil {
		return err
	}

	if len(tensors) > 0 {
		step := stepOf(r.steps(), w)
		if err := m.Sum(ctx, c, step, tensors); err != nil {
			return err
		}
	}

	if c.Size() > 1 {
		r.stats.addExposed(time.Since(began))
	}
	return nil
}

// tensors returns this peer's float32 gradients, each with the buffer for its mean. It passes each float64
// gradient to onFloat64 instead. It omits gradients that were already summed as rows.
func (r *reducer) tensors(onFloat64 func(to, own array.Array)) (all []compress.Tensor) {
	gs := r.gradients
	for _, p := range gs.slots {
		own := gs.own().at(p)
		to := gs.means().at(p)

		// A peer without samples contributes zeros, and an outlier contributes a scaled-down copy.
		switch {
		case r.byRows(gs.each[p.param].bucket):
			continue
		case r.inFlight.weights.Mine == 0:
			own.Zero()
		case gs.scaled.is:
			own = gs.scaled.arena.at(p)
		default:
			own = gs.sumOf(&gs.each[p.param])
		}

		if to.F32 == nil {
			onFloat64(to, own)
			continue
		}
		all = append(all, gs.params[p.param].tensor(to, own))
	}
	return all
}

// checkCodec lets the group measure how much its codec distorts the gradients, in the steps in which that
// measurement is due.
func (r *reducer) checkCodec(ctx context.Context) error {
	g, ok := r.gradients.memory.(compressor)
	if !ok || g.Choice() == nil || !g.Choice().Due() {
		return nil
	}
	return g.Choice().Look(ctx, stepOf(r.steps(), r.inFlight.weights), r.tensors(func(_, _ array.Array) {}))
}

// lossy reports whether the codec loses precision. The trailer is then sent without it.
func (r *reducer) lossy() bool {
	g, ok := r.gradients.memory.(compressor)
	return ok && g.Choice() != nil && !g.Choice().Exact()
}

// stepOf describes a step for a compression method: its number, the factor that turns the sum into a mean,
// and whether the gradients must be sent whole.
func stepOf(number uint64, w elastic.Weights) compress.Step {
	return compress.Step{Number: number, By: 1 / w.Total, Whole: w.Whole}
}
