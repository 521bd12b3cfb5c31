package solver

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"strings"

	"gorgonia.org/tensor"
)

// An Option sets a hyperparameter; pass it to a constructor such as NewAdam. If the algorithm does
// not have that option, or the value is out of range, every Step returns an error.
type Option struct {
	name string
	set  func(*hyper) error
}

// hyper holds the hyperparameters that the options set.
type hyper struct {
	rate, momentum, beta1, beta2, rho, eps, trust float64

	l2, decay  float64 // coupled and decoupled weight decay
	clip, norm float64 // limits on each element and on the whole gradient's norm; 0: none
	batch      float64
	nesterov   bool
	maxSkipped int
	schedule   Schedule       // nil: rate
	times      func() float64 // nil: 1; see WithBatchScale
	warmup     int            // steps
	exclude    func(name string, shape tensor.Shape) bool
}

// number returns an option that stores x in the field at, if in(x); want describes the valid range.
func number(name string, x float64, in func(x float64) bool, want string, at func(*hyper) *float64) Option {
	return Option{name, func(h *hyper) error {
		if !in(x) { // also if it is NaN
			return fmt.Errorf("solver: %s is %v, expected %s", name, x, want)
		}
		*at(h) = x
		return nil
	}}
}

func notNegative(x float64) bool { return x >= 0 && x <= math.MaxFloat64 }
func positive(x float64) bool    { return x > 0 && x <= math.MaxFloat64 }
func decayFactor(x float64) bool { return x >= 0 && x < 1 }

// WithLearnRate sets a constant learning rate.
func WithLearnRate(rate float64) Option {
	return number("WithLearnRate", rate, notNegative, "a non-negative number", func(h *hyper) *float64 {
		h.schedule = nil
		return &h.rate
	})
}

// WithSchedule sets a learning rate schedule. Skipped steps do not advance it.
func WithSchedule(s Schedule) Option {
	return Option{"WithSchedule", func(h *hyper) error {
		if h.schedule = s; s == nil {
			return errors.New("solver: WithSchedule is nil")
		}
		return nil
	}}
}

// WithBatchScale multiplies the learning rate in each step by times(), for example the ratio of the
// current batch size to the one that the rate was tuned for. During the first warmup steps the
// factor grows linearly from 1, as in LinearScaling. times must return the same on all peers, as
// elastic's Group.LearningRateScale does, which tracks the batch size as peers join and leave.
func WithBatchScale(times func() float64, warmup int) Option {
	return Option{"WithBatchScale", func(h *hyper) error {
		if h.times, h.warmup = times, warmup; times == nil || warmup < 0 {
			return fmt.Errorf("solver: WithBatchScale needs a function (given: %t) and a non-negative number of warm-up steps (given: %d)", times != nil, warmup)
		}
		return nil
	}}
}

// WithMomentum sets the momentum: the decay factor of the velocity.
func WithMomentum(mu float64) Option {
	return number("WithMomentum", mu, decayFactor, "0 ≤ x < 1", func(h *hyper) *float64 { return &h.momentum })
}

// WithNesterov enables Nesterov momentum.
func WithNesterov() Option {
	return Option{"WithNesterov", func(h *hyper) error { h.nesterov = true; return nil }}
}

// WithBeta1 sets the decay factor of the moving average of the gradient.
func WithBeta1(beta float64) Option {
	return number("WithBeta1", beta, decayFactor, "0 ≤ x < 1", func(h *hyper) *float64 { return &h.beta1 })
}

// WithBeta2 sets the decay factor of the moving average of the squared gradient.
func WithBeta2(beta float64) Option {
	return number("WithBeta2", beta, decayFactor, "0 ≤ x < 1", func(h *hyper) *float64 { return &h.beta2 })
}

// WithRho sets RMSProp's decay factor of the moving average of the squared gradient.
func WithRho(rho float64) Option {
	return number("WithRho", rho, decayFactor, "0 ≤ x < 1", func(h *hyper) *float64 { return &h.rho })
}

// WithEps sets the epsilon that is added to divisors.
func WithEps(eps float64) Option {
	return number("WithEps", eps, positive, "a number above 0", func(h *hyper) *float64 { return &h.eps })
}

// WithTrust sets LARS's trust coefficient: the size of a step at rate 1, relative to the parameter's norm.
func WithTrust(eta float64) Option {
	return number("WithTrust", eta, positive, "a number above 0", func(h *hyper) *float64 { return &h.trust })
}

// WithL2Reg adds l2·weight to the gradient, after clipping and regardless of the batch size.
// Adaptive solvers then scale it like the gradient, which WithWeightDecay avoids.
func WithL2Reg(l2 float64) Option {
	return number("WithL2Reg", l2, notNegative, "a non-negative number", func(h *hyper) *float64 { return &h.l2 })
}

// WithWeightDecay sets decoupled weight decay: each step subtracts rate·decay·weight. LARS and LAMB
// instead add it to the direction, before that is scaled to the norm of the weights.
func WithWeightDecay(decay float64) Option {
	return number("WithWeightDecay", decay, notNegative, "a non-negative number", func(h *hyper) *float64 { return &h.decay })
}

// WithExclude selects parameters that get neither weight decay nor L2, and no layer-wise rate in
// LARS and LAMB. The predicate is called once per parameter.
func WithExclude(excluded func(name string, shape tensor.Shape) bool) Option {
	return Option{"WithExclude", func(h *hyper) error {
		if h.exclude = excluded; excluded == nil {
			return errors.New("solver: WithExclude is nil")
		}
		return nil
	}}
}

// Vectors is a predicate for WithExclude. It matches shapes with at most one dimension larger
// than 1, which are typically biases and normalisation parameters.
func Vectors(_ string, shape tensor.Shape) bool {
	wide := 0
	for _, n := range shape {
		if n > 1 {
			wide++
		}
	}
	return wide <= 1
}

func none(string, tensor.Shape) bool { return false }

// WithClip limits every element of the gradient to ±limit.
func WithClip(limit float64) Option {
	return number("WithClip", limit, positive, "a number above 0", func(h *hyper) *float64 { return &h.clip })
}

// WithClipNorm scales the gradients down so that their norm, over all parameters together, is at most
// norm. It is applied before [WithClip].
func WithClipNorm(norm float64) Option {
	return number("WithClipNorm", norm, positive, "a number above 0", func(h *hyper) *float64 { return &h.norm })
}

// WithBatchSize divides the gradient by the given number of samples, before any clipping. Use it if the
// loss is the sum over a batch, not the mean.
func WithBatchSize(samples float64) Option {
	in := func(x float64) bool { return x >= 1 && x <= math.MaxFloat64 }
	return number("WithBatchSize", samples, in, "a number of at least 1", func(h *hyper) *float64 { return &h.batch })
}

// WithMaxSkipped sets how many steps in a row may be skipped because the
// gradient is not finite; the next one is an error. The default is 10.
func WithMaxSkipped(steps int) Option {
	return Option{"WithMaxSkipped", func(h *hyper) error {
		if h.maxSkipped = steps; steps < 0 {
			return fmt.Errorf("solver: WithMaxSkipped is %d, expected a non-negative number", steps)
		}
		return nil
	}}
}

// common are the options that all solvers have.
var common = []string{"WithLearnRate", "WithSchedule", "WithBatchScale", "WithExclude", "WithClip", "WithClipNorm", "WithBatchSize", "WithMaxSkipped"}

// apply applies opts. takes lists the options that the named solver accepts besides the common ones.
func (h *hyper) apply(solver string, takes []string, opts []Option) error {
	for _, o := range opts {
		if o.set == nil {
			return fmt.Errorf("solver: an empty option was passed to %s: create options with the With functions", solver)
		}
		if !slices.Contains(common, o.name) && !slices.Contains(takes, o.name) {
			return fmt.Errorf("solver: %s has no option %s", solver, o.name)
		}
		if err := o.set(h); err != nil {
			return err
		}
	}
	return nil
}

// rateAt returns the learning rate of a step.
func (h *hyper) rateAt(step int) (float64, error) {
	rate := h.rate
	if h.schedule != nil {
		rate = h.schedule(step)
	}
	if !notNegative(rate) {
		return 0, fmt.Errorf("solver: the schedule gives an invalid learning rate of %v for step %d", rate, step)
	}
	if h.times == nil {
		return rate, nil
	}
	times := h.times()
	if !positive(times) {
		return 0, fmt.Errorf("solver: for step %d the function given to WithBatchScale returned %v, expected a finite number above 0", step, times)
	}
	if step < h.warmup {
		times = 1 + float64((times-1)*float64(step))/float64(h.warmup)
	}
	return rate * times, nil
}

// String lists the non-zero hyperparameters. A schedule is shown as its first rate and a checksum
// of its rates at steps 0, 1, 2, 4, …
func (h *hyper) String() string {
	var parts []string
	for _, f := range []struct {
		name string
		x    float64
	}{
		{"momentum", h.momentum}, {"beta1", h.beta1}, {"beta2", h.beta2}, {"rho", h.rho}, {"eps", h.eps}, {"trust", h.trust},
		{"l2", h.l2}, {"weight decay", h.decay}, {"clip", h.clip}, {"clip norm", h.norm}, {"batch size", h.batch}, {"max skipped", float64(h.maxSkipped)},
	} {
		if f.x != 0 {
			parts = append(parts, fmt.Sprintf("%s %v", f.name, f.x))
		}
	}
	if h.nesterov {
		parts = append(parts, "nesterov")
	}
	if h.schedule == nil {
		parts = append(parts, fmt.Sprintf("rate %v", h.rate))
	} else {
		parts = append(parts, fmt.Sprintf("rate from %v, schedule %08x", h.schedule(0), h.scheduleSum()))
	}
	if h.times != nil {
		parts = append(parts, fmt.Sprintf("times the batch, %d steps of warm-up", h.warmup))
	}
	return strings.Join(parts, ", ")
}

func (h *hyper) scheduleSum() uint32 {
	b := binary.LittleEndian.AppendUint64(nil, math.Float64bits(h.schedule(0)))
	for i := range 25 {
		b = binary.LittleEndian.AppendUint64(b, math.Float64bits(h.schedule(1<<i)))
	}
	return crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli))
}
