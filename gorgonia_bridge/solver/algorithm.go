package solver

import "math"

// The optimizers: SGD, Momentum, RMSProp, AdaGrad, Adam, AdamW, SparseAdam, LARS and LAMB. Each constructor describes its
// algorithm, and Solver.Step calls the algorithm's update function for every parameter. Those
// functions only compute coefficients; the loops over the elements are in kernel.go.

// An algorithm describes an update rule, such as Adam.
type algorithm struct {
	name     string
	keeps    []string // names of its state arrays, each as long as the parameter
	takes    []string // options that it accepts besides the common ones
	scratch  bool     // whether it needs a scratch buffer
	zeros    zeros    // see rows.go
	defaults hyper
	update32 func(*hyper, *kernels[float32], part[float32])
	update64 func(*hyper, *kernels[float64], part[float64])
}

// A part is the input of one update: a parameter, or a range of its elements.
type part[T float] struct {
	w, g     []T    // weights and gradient
	kept     [2][]T // optimizer state, as in algorithm.keeps
	scratch  []T    // as long as w, for LARS and LAMB
	steps    int    // number of steps of this parameter, including this one
	rate     float64
	scale    float64 // of the gradient
	excluded bool
}

// NewSGD returns a solver for plain gradient descent: w -= rate·g.
// By default the rate is 0.001.
func NewSGD(opts ...Option) *Solver {
	return newSolver(algorithm{
		name:     "SGD",
		zeros:    harmless,
		takes:    []string{"WithL2Reg", "WithWeightDecay"},
		defaults: hyper{rate: 0.001},
		update32: updateSGD[float32], update64: updateSGD[float64],
	}, opts)
}

// NewMomentum returns a solver for SGD with momentum: v = mu·v + g, w -= rate·v,
// or with Nesterov w -= rate·(g + mu·v). The velocity does not contain the rate,
// so it stays right when that changes. By default the rate is 0.001 and mu 0.9.
func NewMomentum(opts ...Option) *Solver {
	return newSolver(algorithm{
		name:     "Momentum",
		keeps:    []string{"velocity"},
		takes:    []string{"WithMomentum", "WithNesterov", "WithL2Reg", "WithWeightDecay"},
		defaults: hyper{rate: 0.001, momentum: 0.9},
		update32: updateMomentum[float32], update64: updateMomentum[float64],
	}, opts)
}

// NewRMSProp returns an RMSProp solver: v = rho·v + (1-rho)·g², w -= rate·g/√(v+eps).
// By default the rate is 0.001, rho 0.999 and eps 1e-8, as in Gorgonia.
func NewRMSProp(opts ...Option) *Solver {
	return newSolver(algorithm{
		name:     "RMSProp",
		keeps:    []string{"square"},
		takes:    []string{"WithRho", "WithEps", "WithL2Reg", "WithWeightDecay"},
		defaults: hyper{rate: 0.001, rho: 0.999, eps: 1e-8},
		update32: updateRMSProp[float32], update64: updateRMSProp[float64],
	}, opts)
}

// NewAdaGrad returns an AdaGrad solver (Duchi et al., 2011): v += g², w -= rate·g/√(v+eps).
// By default the rate is 0.01 and eps 1e-20, which is like the 1e-10 that PyTorch adds to the root.
func NewAdaGrad(opts ...Option) *Solver {
	return newSolver(algorithm{
		name:     "AdaGrad",
		zeros:    harmless,
		keeps:    []string{"square"},
		takes:    []string{"WithEps", "WithL2Reg", "WithWeightDecay"},
		defaults: hyper{rate: 0.01, eps: 1e-20},
		update32: updateAdaGrad[float32], update64: updateAdaGrad[float64],
	}, opts)
}

// NewAdam returns an Adam solver (Kingma and Ba, 2015): w -= rate·m/(√v+eps), where m and v are
// the bias-corrected moving averages of the gradient and its square.
// By default the rate is 0.001, beta1 0.9, beta2 0.999 and eps 1e-8.
func NewAdam(opts ...Option) *Solver {
	return newSolver(adamAlgorithm("Adam", hyper{}, "WithL2Reg"), opts)
}

// NewAdamW returns Adam with decoupled weight decay (Loshchilov and Hutter, 2019), which adds
// w -= rate·decay·w. By default the decay is 0.01, the rest as in Adam.
func NewAdamW(opts ...Option) *Solver {
	return newSolver(adamAlgorithm("AdamW", hyper{decay: 0.01}), opts)
}

// NewSparseAdam returns Adam for embeddings, as PyTorch's SparseAdam: a row whose gradient is zero keeps its
// weights and its moments, and so costs no time. Rows are the first axis of any parameter. For the others
// w -= rate·(√b2/b1)·m/(√v+eps), where b1 and b2 are the bias corrections after all steps so far. The defaults
// are those of Adam, whose results differ: it keeps moving rows by their old moments.
func NewSparseAdam(opts ...Option) *Solver {
	a := adamAlgorithm("SparseAdam", hyper{}, "WithL2Reg")
	a.zeros, a.update32, a.update64 = skipped, updateSparseAdam[float32], updateSparseAdam[float64]
	return newSolver(a, opts)
}

func adamAlgorithm(name string, defaults hyper, takes ...string) algorithm {
	defaults.rate, defaults.beta1, defaults.beta2, defaults.eps = 0.001, 0.9, 0.999, 1e-8
	return algorithm{
		name:     name,
		keeps:    []string{"mean", "square"},
		takes:    append(takes, "WithBeta1", "WithBeta2", "WithEps", "WithWeightDecay"),
		defaults: defaults,
		update32: updateAdam[float32], update64: updateAdam[float64],
	}
}

// NewLARS returns a LARS solver (You et al., 2017) for large batches: momentum in
// which each parameter moves in proportion to its own norm:
// local = trust·|w|/(|g| + decay·|w|), v = mu·v + local·(g + decay·w), w -= rate·v.
// Excluded parameters, by default Vectors, have local = 1 and no decay. local is also 1 if a norm
// is zero. By default the rate is 1, trust 0.001, mu 0.9 and the decay 0.0005.
func NewLARS(opts ...Option) *Solver {
	return newSolver(algorithm{
		name:     "LARS",
		scratch:  true,
		keeps:    []string{"velocity"},
		takes:    []string{"WithMomentum", "WithNesterov", "WithTrust", "WithWeightDecay"},
		defaults: hyper{rate: 1, momentum: 0.9, trust: 0.001, decay: 5e-4, exclude: Vectors},
		update32: updateLARS[float32], update64: updateLARS[float64],
	}, opts)
}

// NewLAMB returns a LAMB solver (You et al., 2020) for large batches: with Adam's direction
// u = m/(√v+eps) + decay·w, w -= rate·u·|w|/|u|. Excluded parameters, by default Vectors, have no
// decay and no factor |w|/|u|; the factor is also omitted if a norm is zero. By default the rate is
// 0.001, beta1 0.9, beta2 0.999, eps 1e-6 and the decay 0.01.
func NewLAMB(opts ...Option) *Solver {
	return newSolver(algorithm{
		name:     "LAMB",
		scratch:  true,
		keeps:    []string{"mean", "square"},
		takes:    []string{"WithBeta1", "WithBeta2", "WithEps", "WithWeightDecay"},
		defaults: hyper{rate: 0.001, beta1: 0.9, beta2: 0.999, eps: 1e-6, decay: 0.01, exclude: Vectors},
		update32: updateLAMB[float32], update64: updateLAMB[float64],
	}, opts)
}

func updateSGD[T float](h *hyper, k *kernels[T], p part[T]) { k.sgd(p.w, p.g, newCoef(h, p)) }

func updateMomentum[T float](h *hyper, k *kernels[T], p part[T]) { byVelocity(h, k, p, newCoef(h, p)) }

func byVelocity[T float](h *hyper, k *kernels[T], p part[T], c coef[T]) {
	c.beta1 = T(h.momentum)
	c.least = limitsFor[T](1)
	if h.nesterov {
		k.nesterov(p.w, p.g, p.kept[0], c)
	} else {
		k.momentum(p.w, p.g, p.kept[0], c)
	}
}

func updateRMSProp[T float](h *hyper, k *kernels[T], p part[T]) {
	c := newCoef(h, p)
	c.beta2, c.new2, c.eps = T(h.rho), T(1-h.rho), above0[T](h.eps)
	c.least = limitsFor[T](math.Sqrt(h.eps))
	k.rmsprop(p.w, p.g, p.kept[0], c)
}

func updateAdam[T float](h *hyper, k *kernels[T], p part[T]) {
	c := newCoef(h, p)
	c.setAdam(h, p.steps, p.rate)
	k.adam(p.w, p.g, p.kept[0], p.kept[1], c)
}

func updateAdaGrad[T float](h *hyper, k *kernels[T], p part[T]) {
	c := newCoef(h, p)
	c.beta2, c.new2, c.eps = 1, 1, above0[T](h.eps)
	c.least = limitsFor[T](math.Sqrt(h.eps))
	k.rmsprop(p.w, p.g, p.kept[0], c)
}

func updateSparseAdam[T float](h *hyper, k *kernels[T], p part[T]) {
	c := newCoef(h, p)
	c.setAdam(h, p.steps, p.rate)
	c.eps = above0[T](h.eps)
	k.adam(p.w, p.g, p.kept[0], p.kept[1], c)
}

func updateLARS[T float](h *hyper, k *kernels[T], p part[T]) {
	c := newCoef(h, p)
	c.l2, c.keep = 0, 1
	if !p.excluded {
		if h.clip > 0 { // the norm is that of clipped elements
			scaleAndClip(p.scratch, p.g, c)
			p.g, p.scale = p.scratch, 1
		}
		local := 1.0
		w, g := math.Sqrt(k.squares(p.w)), float64(math.Sqrt(k.squares(p.g))*p.scale)
		if w > 0 && g > 0 {
			local = h.trust * w / (g + float64(h.decay*w))
		}
		c.scale, c.clip, c.l2 = finite[T](local*p.scale), T(math.Inf(1)), T(local*h.decay)
	}
	byVelocity(h, k, p, c)
}

func updateLAMB[T float](h *hyper, k *kernels[T], p part[T]) {
	c := newCoef(h, p)
	c.setAdam(h, p.steps, 1)
	c.keep = T(h.decay)
	if p.excluded {
		c.keep = 0
	}
	k.lamb(p.scratch, p.w, p.g, p.kept[0], p.kept[1], c)
	rate := p.rate
	if w, u := math.Sqrt(k.squares(p.w)), math.Sqrt(k.squares(p.scratch)); !p.excluded && w > 0 && u > 0 {
		rate *= w / u
	}
	k.sgd(p.w, p.scratch, coef[T]{scale: 1, clip: T(math.Inf(1)), rate: finite[T](rate), keep: 1})
}

// newCoef returns the coefficients that all algorithms share.
func newCoef[T float](h *hyper, p part[T]) coef[T] {
	c := coef[T]{scale: T(p.scale), clip: T(math.Inf(1)), rate: T(p.rate), keep: 1}
	if h.clip > 0 {
		c.clip = T(h.clip)
	}
	if !p.excluded {
		c.l2, c.keep = T(h.l2), T(1-float64(p.rate*h.decay))
	}
	return c
}

// setAdam sets Adam's coefficients. The bias corrections b = 1-betaⁿ after n steps are folded into
// rate and eps:
//
//	rate·(m/b1)/(√(v/b2)+eps) = (rate·√b2/b1)·m/(√v+eps·√b2)
func (c *coef[T]) setAdam(h *hyper, steps int, rate float64) {
	b1, b2 := 1-power(h.beta1, steps), math.Sqrt(1-power(h.beta2, steps))
	c.rate, c.eps = T(rate*b2/b1), above0[T](h.eps*b2)
	c.beta1, c.new1 = T(h.beta1), T(1-h.beta1)
	c.beta2, c.new2 = T(h.beta2), T(1-h.beta2)
	c.least = limitsFor[T](h.eps)
}
