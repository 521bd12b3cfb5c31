package elastic

import (
	"context"
	"errors"
	"math"
	"sync"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/privacy"
)

// A Clipper is for adapters: it turns the gradients of single samples into the noisy mean of Samples.Private. Mean
// uses one too. A gradient is given as vectors of float32 or float64, always of the same lengths.
//
//	after each pass:  c.Add(gradient)
//	reduce:           c.Reduce(ctx), or after a local step c.ReduceAlone()
//	apply:            c.Store(gradient, 1)
//	after Commit:     c.Clear()
type Clipper struct {
	m      *member
	gen    *generation
	comm   *allreduce.Comm // see NoisyComm
	noise  float64         // the multiplier that the peers of gen have agreed on
	charge func() error    // records a step in the budget, or refuses it
	isUsed bool

	hasGradient bool // Add has been called in this pass
	isRepeated  bool // Add was called twice in some pass, so no further step is sent

	isUnverified bool // the budget of another peer of this set has that mark

	sum       []float64 // of the clipped gradients of this step
	noisy     []int32
	unit      float64 // of noisy, in the mean
	notFinite int     // samples so far
}

// ClipperOf is for adapters: it returns the Clipper of a group, or nil unless Shards was called with
// Samples.Private. g may be nil.
func ClipperOf(g *Group) *Clipper {
	if g == nil {
		return nil
	}
	return g.clipper
}

// Add scales the gradient of the last pass down to the norm Privacy.Clip, and adds it to the step. A gradient that is not
// finite counts as zero. The program of a Guide passes the sum of gradients that it has clipped itself. Any other program must
// call Add only once in a pass, or Reduce fails: a sample with two gradients would move the sum by twice the norm.
func (c *Clipper) Add(gradient []allreduce.Vector) {
	s := &c.m.sampler
	if !c.isUsed {
		for _, x := range gradient {
			c.sum = append(c.sum, make([]float64, x.Len())...)
		}
		c.noisy = make([]int32, len(c.sum))
		c.isUsed = true
	}
	if !s.Rule.Guided && s.Next.InPass() == 0 {
		return
	}

	if c.hasGradient && !s.Rule.Guided {
		c.isRepeated = true
		return
	}
	c.hasGradient = true

	squares := 0.0
	for _, x := range gradient {
		squares += allreduce.SquaredNorm(x)
	}
	if !finite([]float64{squares}) {
		c.notFinite++
		if isPowerOfTen(c.notFinite) {
			c.m.cfg.Logger.Sugar().Warnf("the gradient of a sample was not finite, and counts as zero (%d so far)", c.notFinite)
		}
		return
	}

	factor := 1.0
	if !s.Rule.Guided {
		factor = min(1, s.State.Samples.Private.Clip/math.Sqrt(squares))
	}
	sum := c.sum
	for _, x := range gradient {
		if x.Type() == allreduce.Float32 {
			addScaled(sum, allreduce.Elements[float32](x), factor)
		} else {
			addScaled(sum, allreduce.Elements[float64](x), factor)
		}
		sum = sum[x.Len():]
	}
}

// Reduce records the step in the budget, adds this peer's noise, and sums over all peers.
//
// Under masks only the sum is seen, so the sites share the noise. Each knows its own part, and the parts of the others
// must suffice against it.
func (c *Clipper) Reduce(ctx context.Context) error {
	s := &c.m.sampler
	share := 1.0
	if c.gen.masks != nil {
		share /= float64((c.gen.leastSets - 1) * max(len(s.Holders(s.Local.Name)), 1))
	}

	_, expected := s.Expected(c.gen.rank)
	if err := c.addNoise(share, expected); err != nil {
		return err
	}
	return c.m.sumInputs(ctx, c.gen, allreduce.Of(c.noisy))
}

// ReduceAlone is Reduce and Clear for a local step, which gets the whole noise.
func (c *Clipper) ReduceAlone() error {
	defer c.Clear()
	expected, _ := c.m.sampler.Expected(c.gen.rank)
	return c.addNoise(1, expected)
}

// NoisyComm returns the communicator for values that follow from noisy gradients alone, such as the weights after local
// steps. Call it in the reduce function of Commit, whose own communicator sends nothing.
func (c *Clipper) NoisyComm() *allreduce.Comm { return c.comm }

// roundingSlack covers the error of a norm that was computed in float32.
const roundingSlack = 1 + 1e-4

// addNoise rounds the sum to integers, and adds a share of the variance of the noise.
func (c *Clipper) addNoise(share, expected float64) error {
	if c.isRepeated {
		return incompatible{errors.New("elastic: private training allows only one gradient for each sample: add up the sample's losses, and call Mean or Step once in each pass")}
	}

	s := &c.m.sampler
	clip := s.State.Samples.Private.Clip

	// The grid follows from public numbers alone. It leaves room for far more samples and noise than are likely.
	mostSamples := expected + 10*math.Sqrt(expected) + 10
	mostNoise := 12 * c.noise * math.Sqrt(float64(len(c.gen.view.Peers)))
	grid := clip * (mostSamples + mostNoise) / (1 << 30)
	c.unit = grid / expected

	clear(c.noisy)
	if s.Local.Count == 0 || s.Next.Dropped || c.m.spentStep == s.Steps+1 {
		return nil
	}

	// The noise is drawn while the record of the step goes to the disk.
	var drawing sync.WaitGroup
	drawing.Go(func() {
		for i, x := range c.sum {
			c.noisy[i] = int32(int64(math.RoundToEven(x / grid)))
		}
		sensitivity := roundingSlack*clip/grid + math.Sqrt(float64(len(c.sum))) // a sample can change each rounding by 1
		privacy.AddNoise(c.noisy, c.noise*sensitivity*math.Sqrt(share))
	})
	err := c.charge()
	drawing.Wait()

	if err != nil {
		clear(c.noisy)
	}
	return err
}

// Store writes the noisy mean, times a factor, to a gradient.
func (c *Clipper) Store(gradient []allreduce.Vector, factor float64) {
	noisy := c.noisy
	for _, x := range gradient {
		clear(x.Bytes())
		if x.Type() == allreduce.Float32 {
			addScaled(allreduce.Elements[float32](x), noisy[:x.Len()], c.unit*factor)
		} else {
			addScaled(allreduce.Elements[float64](x), noisy[:x.Len()], c.unit*factor)
		}
		noisy = noisy[x.Len():]
	}
}

// Clear forgets the gradients of the step.
func (c *Clipper) Clear() { clear(c.sum) }

func addScaled[To float32 | float64, From float32 | float64 | int32](to []To, from []From, factor float64) {
	to = to[:len(from)]
	for i, x := range from {
		to[i] += To(float64(x) * factor)
	}
}

// privateMean is Mean with Samples.Private.
func privateMean[T float32 | float64](ctx context.Context, g *Group, gradient []T, update func(mean []T) error) error {
	vectors := []allreduce.Vector{allreduce.Of(gradient)}
	defer clear(gradient)

	g.clipper.Add(vectors)
	if g.Accumulating() {
		return nil
	}

	defer g.clipper.Clear()
	reduce := func(*allreduce.Comm, Weights) error { return g.clipper.Reduce(ctx) }
	_, err := g.Commit(ctx, reduce, func() error {
		g.clipper.Store(vectors, 1)
		return update(gradient)
	})
	return err
}
