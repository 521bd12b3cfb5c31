package engine

import (
	"bytes"
	"math"
	"math/rand/v2"
	"runtime"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/native"
)

type parameter struct{ weights, gradient *tensor.Dense }

func (p parameter) Value() gorgonia.Value         { return p.weights }
func (p parameter) Grad() (gorgonia.Value, error) { return p.gradient, nil }

// adamRun is a solver with its parameters.
type adamRun struct {
	solver *gorgonia.AdamSolver
	model  []gorgonia.ValueGrad
	random *rand.Rand
}

func newAdamRun(dt tensor.Dtype, e tensor.Engine, options []gorgonia.SolverOpt) *adamRun {
	r := &adamRun{solver: gorgonia.NewAdamSolver(options...), random: rand.New(rand.NewPCG(1, 2))}
	for _, shape := range [][]int{{7}, {leastFused}, {301, 203}, {3, 40, 11}, {1, 5000}} {
		zeros := func() *tensor.Dense {
			return tensor.New(tensor.Of(dt), tensor.WithShape(shape...), tensor.WithEngine(e))
		}
		r.model = append(r.model, parameter{zeros(), zeros()})
	}
	return r
}

func (r *adamRun) moments(t *testing.T) []*[2]gorgonia.Value {
	fields, err := native.Open(r.solver)
	if err != nil {
		t.Fatal(err)
	}
	return *fields.Pairs
}

// step returns the bytes of the weights, the gradients and the moments afterwards.
func (r *adamRun) step(t *testing.T) (all []byte) {
	for _, p := range r.model {
		g := p.(parameter).gradient
		for i := range g.Size() {
			x := math.Floor(3*r.random.NormFloat64()) * r.random.Float64() // some are 0
			if g.Dtype() == tensor.Float32 {
				g.Set(i, float32(x))
			} else {
				g.Set(i, x)
			}
		}
	}
	if err := r.solver.Step(r.model); err != nil {
		t.Fatal(err)
	}

	for i, moments := range r.moments(t) {
		p := r.model[i].(parameter)
		for _, v := range []gorgonia.Value{p.weights, p.gradient, moments[0], moments[1]} {
			all = append(all, v.(*tensor.Dense).Raw...)
		}
	}
	return all
}

func (r *adamRun) fuse(t *testing.T) {
	for _, moments := range r.moments(t) {
		FuseAdam(moments)
	}
}

func TestFusedAdamHasTheSameBits(t *testing.T) {
	for name, options := range map[string][]gorgonia.SolverOpt{
		"defaults":   nil,
		"no epsilon": {gorgonia.WithEps(0)},
		"all":        {gorgonia.WithL1Reg(0.01), gorgonia.WithL2Reg(0.1), gorgonia.WithBatchSize(3), gorgonia.WithClip(0.5), gorgonia.WithBeta1(0.5)},
	} {
		for _, dt := range []tensor.Dtype{tensor.Float32, tensor.Float64} {
			plain, fused := newAdamRun(dt, Engine{}, options), newAdamRun(dt, Engine{}, options)
			for step := range 6 {
				if !bytes.Equal(fused.step(t), plain.step(t)) {
					t.Fatalf("%s, %v: step %d differs", name, dt, step)
				}
				if step%3 == 0 {
					fused.fuse(t)
				}

				gorgonia.WithLearnRate(0.1 / float64(1+step))(plain.solver)
				gorgonia.WithLearnRate(0.1 / float64(1+step))(fused.solver)
			}
		}
	}
}

func TestFusedAdamLeavesTheEnginesOfTheProgram(t *testing.T) {
	r := newAdamRun(tensor.Float64, tensor.StdEng{}, nil)
	r.step(t)
	r.fuse(t)
	r.step(t)

	for _, p := range r.model {
		if p := p.(parameter); p.weights.Engine() != (tensor.StdEng{}) || p.gradient.Engine() != (tensor.StdEng{}) {
			t.Errorf("the engines are a %T and a %T", p.weights.Engine(), p.gradient.Engine())
		}
	}
}

func TestFusedAdamClonesAGradientOnce(t *testing.T) {
	if kernels.Loops32.Functions == nil {
		t.Skip("needs assembly")
	}
	r := newAdamRun(tensor.Float32, Engine{}, nil)
	modelBytes := len(r.step(t)) / 4
	r.fuse(t)

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if err := r.solver.Step(r.model); err != nil {
		t.Fatal(err)
	}
	runtime.ReadMemStats(&after)
	if got := int(after.TotalAlloc - before.TotalAlloc); got > 3*modelBytes/2 {
		t.Errorf("a step has allocated %d bytes for a model of %d", got, modelBytes)
	}
}
