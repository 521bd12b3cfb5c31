package solver

import (
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// pieces cuts a parameter in ranges at random, in random order.
func pieces(rng *rand.Rand, p *Pending, i int) [][2]int {
	if p.Whole() {
		return [][2]int{{0, p.Elements(i)}}
	}
	var out [][2]int
	for lo := 0; lo < p.Elements(i); {
		hi := min(lo+1+rng.IntN(700), p.Elements(i))
		out = append(out, [2]int{lo, hi})
		lo = hi
	}
	rng.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	return out
}

// However a step is cut, it ends with the bits of Step.
func TestPartsMakeTheStep(t *testing.T) {
	for name, newSolver := range solvers {
		for _, dt := range dtypes {
			rng := rand.New(rand.NewPCG(1, 1))
			opts := []Option{WithClipNorm(3), WithClip(0.5), WithBatchSize(2)}
			whole, parts := newModel(dt, 1), newModel(dt, 1)
			a, b := newSolver(opts...), newSolver(opts...)
			for step := range 10 {
				whole.train(t, a, step, step+1)
				parts.setGrads(step)
				p, err := b.Begin(parts.valueGrads())
				if err != nil {
					t.Fatal(err)
				}
				for _, i := range rng.Perm(p.Len()) {
					for _, r := range pieces(rng, p, i) {
						p.Update(i, r[0], r[1])
					}
				}
				p.End()
				if !slices.Equal(parts.weights(), whole.weights()) {
					t.Fatalf("%s, %v: after step %d the weights are others than those of Step", name, dt, step)
				}
			}
			if !sameState(a.State(), b.State()) || a.Steps() != b.Steps() {
				t.Errorf("%s, %v: other state than after Step", name, dt)
			}
		}
	}
}

// shared makes a step of which each of two peers sees and updates a half of every
// parameter, and gets the other half, with what is kept of it, from the other.
func shared(t *testing.T, models [2]model, steppers [2]Stepper) {
	t.Helper()
	var ps [2]*Pending
	for r, s := range steppers {
		p, err := s.Open(models[r].valueGrads())
		if err != nil {
			t.Fatal(err)
		}
		ps[r] = p
	}
	half := func(r, i int) (int, int) { n := ps[r].Elements(i); return r * n / 2, (r + 1) * n / 2 }
	var seen Seen
	for r, p := range ps {
		for i := range p.Len() {
			lo, hi := half(r, i)
			seen = seen.And(p.Look(i, lo, hi))
		}
	}
	for r, p := range ps {
		if err := p.Decide(seen); err != nil {
			t.Fatal(err)
		}
		for i := range p.Len() {
			lo, hi := half(r, i)
			p.Update(i, lo, hi)
		}
	}
	for r, p := range ps {
		for i := range p.Len() {
			lo, hi := half(1-r, i)
			theirs := ps[1-r]
			w, from := mustMemory(models[r][i].w), mustMemory(models[1-r][i].w)
			copyElements(Elements(w), Elements(from), lo, hi)
			for k, kept := range p.Kept(i) {
				copyElements(kept, theirs.Kept(i)[k], lo, hi)
			}
		}
	}
	for _, p := range ps {
		p.End()
	}
}

func copyElements(to, from Elements, lo, hi int) {
	if to.F32 != nil {
		copy(to.F32[lo:hi], from.F32[lo:hi])
	}
	if to.F64 != nil {
		copy(to.F64[lo:hi], from.F64[lo:hi])
	}
}

// Two peers that share the update end as one that does all of it.
func TestPeersShareTheStep(t *testing.T) {
	for name, newSolver := range solvers {
		if name == "LARS" || name == "LAMB" {
			continue // whole parameters only
		}
		for _, dt := range dtypes {
			alone, s := shortModel(dt, 1), newSolver(WithClip(0.5))
			models, both := [2]model{shortModel(dt, 1), shortModel(dt, 1)}, [2]Stepper{newSolver(WithClip(0.5)), newSolver(WithClip(0.5))}
			for step := range 6 {
				for r, m := range append(models[:], alone) {
					m.setGrads(step)
					if half := mustMemory(m[2].g).Len() / 2; step == 3 && r != 1 {
						mustMemory(m[2].g).Set(half-1, math.NaN()) // only the first peer sees it
					}
				}
				if err := s.Step(alone.valueGrads()); err != nil {
					t.Fatal(err)
				}
				shared(t, models, both)
			}
			for r, m := range models {
				if of := both[r].(*Solver); !slices.Equal(m.weights(), alone.weights()) || !sameState(of.State(), s.State()) || of.Skipped() != 1 {
					t.Errorf("%s, %v: peer %d ends otherwise than one alone; %d steps skipped", name, dt, r, of.Skipped())
				}
			}
		}
	}
}

// The norm of a gradient of which each peer sees a part limits it as ever.
func TestNormOfParts(t *testing.T) {
	for _, dt := range dtypes {
		alone, s := newModel(dt, 1), NewSGD(WithLearnRate(0.1), WithClipNorm(2))
		models, both := [2]model{newModel(dt, 1), newModel(dt, 1)}, [2]Stepper{NewSGD(WithLearnRate(0.1), WithClipNorm(2)), NewSGD(WithLearnRate(0.1), WithClipNorm(2))}
		for step := range 5 {
			for _, m := range append(models[:], alone) {
				m.setGrads(step)
			}
			if err := s.Step(alone.valueGrads()); err != nil {
				t.Fatal(err)
			}
			shared(t, models, both)
		}
		if !slices.Equal(models[0].weights(), models[1].weights()) {
			t.Errorf("%v: two peers differ", dt)
		}
		checkClose(t, "weights", models[0].weights(), alone.weights(), tolerance(dt))
	}
}

// A step that is dropped was none: nothing is counted and gradients stay.
func TestDroppedStep(t *testing.T) {
	m, s := newModel(tensor.Float32, 1), NewAdam()
	m.setGrads(0)
	before, grad := m.weights(), values(m[0].g)
	p, err := s.Begin(m.valueGrads())
	if err != nil {
		t.Fatal(err)
	}
	p.Drop()
	if s.Steps() != 0 || s.State()["w0"].Steps != 0 || !slices.Equal(m.weights(), before) || !slices.Equal(values(m[0].g), grad) {
		t.Errorf("a dropped step left %d steps, or other weights or gradients", s.Steps())
	}
	if err := s.Step(m.valueGrads()); err != nil || slices.Equal(m.weights(), before) {
		t.Errorf("the step after it: error %v", err)
	}
}

// Mistakes of the caller show at once.
func TestUpdateOutOfTurn(t *testing.T) {
	for name, f := range map[string]func(m []gorgonia.ValueGrad){
		"before Decide": func(m []gorgonia.ValueGrad) {
			p, err := NewSGD().Open(m)
			if err != nil {
				t.Fatal(err)
			}
			p.Update(0, 0, 1)
		},
		"a part for LAMB": func(m []gorgonia.ValueGrad) {
			p, err := NewLAMB().Begin(m)
			if err != nil {
				t.Fatal(err)
			}
			p.Update(0, 0, 1)
		},
	} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("%s: Update does not panic", name)
				}
			}()
			f(newModel(tensor.Float32, 1).valueGrads())
		}()
	}
}

// Too many steps in a row without a finite gradient are an error of Begin, too,
// and the gradients are gone, as after Step.
func TestBeginReportsNonFinite(t *testing.T) {
	m, s := newModel(tensor.Float64, 1), NewMomentum(WithMaxSkipped(0))
	setFirst(m[1].g, math.Inf(1))
	if _, err := s.Begin(m.valueGrads()); !errors.Is(err, ErrNonFinite) || values(m[1].g)[0] != 0 {
		t.Errorf("error %v, the gradient begins with %v", err, values(m[1].g)[0])
	}
	if s.Skipped() != 1 {
		t.Errorf("%d steps skipped, want 1", s.Skipped())
	}
}

// The adapters of Gorgonia's solvers make steps in parts, too, and show the state that is in use.
func TestAdaptersStepInParts(t *testing.T) {
	arrays := map[string]int{"Momentum": 1, "RMSProp": 1, "AdaGrad": 1, "Adam": 2}
	for _, s := range adapted {
		rng := rand.New(rand.NewPCG(1, 1))
		whole, parts := newModel(tensor.Float32, 1), newModel(tensor.Float32, 1)
		whole.train(t, StepperOf(s.make(s.opts...)), 0, 3)
		stepper := StepperOf(s.make(s.opts...))
		for step := range 3 {
			parts.setGrads(step)
			p, err := stepper.Begin(parts.valueGrads())
			if err != nil {
				t.Fatal(err)
			}
			for k, kept := range p.Kept(0) {
				if (kept.F32 != nil) != (k < arrays[s.name]) {
					t.Errorf("%s: array %d of the state has %d elements", s.name, k, len(kept.F32))
				}
			}
			for i := range p.Len() {
				for _, r := range pieces(rng, p, i) {
					p.Update(i, r[0], r[1])
				}
			}
			p.End()
		}
		if !slices.Equal(parts.weights(), whole.weights()) {
			t.Errorf("%s: the weights are others than those of Step", s.name)
		}
		parts[1].g = newParam("", tensor.Float32, 2).g
		if _, err := stepper.Open(parts.valueGrads()); !errors.Is(err, errOrder) {
			t.Errorf("%s: a gradient of another length: error %v", s.name, err)
		}
	}
}
