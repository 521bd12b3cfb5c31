package bridge

import (
	"fmt"
	"math"
	"strings"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	ours "github.com/ringrun/ringrun/gorgonia_bridge/solver"
)

// A linear model has the loss Σ w·x, so the gradient of its weights is x. The weights begin as 1 and 1.
type linear struct {
	w, x   *G.Node
	bridge *Bridge
	vm     G.VM
	solver G.Solver
}

func newLinear(t *testing.T, s G.Solver, opts ...G.VMOpt) *linear {
	building.Lock()
	defer building.Unlock()

	g := G.NewGraph()
	m := &linear{
		w: G.NodeFromAny(g, tensor.New(tensor.WithBacking([]float64{1, 1})), G.WithName("w")),
		x: G.NewVector(g, G.Float64, G.WithShape(2), G.WithName("x")),
	}
	_, err := G.Grad(G.Must(G.Sum(G.Must(G.HadamardProd(m.w, m.x)))), m.w)
	must(err)

	_, comms := newComms(t, 1)
	m.bridge, err = attach(&testGroup{comms: comms, weights: elastic.Weights{Mine: 1, Total: 1}}, G.Nodes{m.w})
	must(err)
	m.vm = G.NewTapeMachine(g, append(opts, m.bridge.VM())...)
	m.solver = m.bridge.Solver(s)
	return m
}

func (m *linear) run(x float64) error {
	must(G.Let(m.x, tensor.New(tensor.WithBacking([]float64{x, x}))))
	return m.vm.RunAll()
}

func (m *linear) step() error { return m.solver.Step(G.NodesToValueGrads(G.Nodes{m.w})) }

func (m *linear) train(inputs ...float64) error {
	for _, x := range inputs {
		must(m.run(x))
		if err := m.step(); err != nil {
			return err
		}
	}
	return nil
}

func (m *linear) expect(t *testing.T, want float64) {
	t.Helper()
	if got := m.w.Value().Data().([]float64)[0]; !(math.Abs(got-want) < 1e-12) {
		t.Errorf("the weight is %v, want %v", got, want)
	}
}

func TestLoopWithoutResetTrains(t *testing.T) {
	m := newLinear(t, G.NewVanillaSolver(G.WithLearnRate(0.1)))
	must(m.train(1, 2, 4))
	m.expect(t, 0.3)
}

func TestBrokenSolversAreRefused(t *testing.T) {
	for _, s := range []G.Solver{G.NewAdamW(), G.NewMomentum(G.WithL1Reg(0.5)), G.NewMomentum(G.WithL2Reg(0.5))} {
		if err := newLinear(t, s).train(0); !strings.Contains(fmt.Sprint(err), "ringrun's package solver") {
			t.Errorf("a %T has the error %v, want a refusal", s, err)
		}
	}

	advised := newLinear(t, ours.NewMomentum(ours.WithLearnRate(0.1), ours.WithL2Reg(0.5)))
	must(advised.train(0))
	advised.expect(t, 0.95)

	withoutDecay := newLinear(t, G.NewMomentum(G.WithLearnRate(0.1), G.WithL2Reg(0)))
	must(withoutDecay.train(1))
	withoutDecay.expect(t, 0.9)
}

func TestGradientsOfAFailedPassAreRefused(t *testing.T) {
	m := newLinear(t, G.NewVanillaSolver(G.WithLearnRate(0.1)), G.WithInfWatch())
	if m.run(math.Inf(1)) == nil {
		t.Fatal("the machine has not noticed the infinity")
	}
	m.vm.Reset()
	if err := m.train(2); !strings.Contains(fmt.Sprint(err), "call Forget") {
		t.Fatalf("Step has the error %v, want a refusal", err)
	}

	m.bridge.Forget()
	m.vm.Reset()
	must(m.train(2))
	m.expect(t, 0.8)
}

func TestPassMayFailBeforeAnyGradient(t *testing.T) {
	m := newLinear(t, G.NewVanillaSolver(G.WithLearnRate(0.1)))
	if m.vm.RunAll() == nil {
		t.Fatal("the machine has run without an input")
	}
	m.vm.Reset()
	must(m.train(2))
	m.expect(t, 0.8)
}
