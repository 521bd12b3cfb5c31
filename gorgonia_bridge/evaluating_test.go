package bridge_test

import (
	"math"
	"math/rand"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

// A regression has batch norm and dropout. Its inputs are far from 0, so it is useless without its running statistics.
type regression struct {
	x, y   *gorgonia.Node
	params gorgonia.Nodes
	norm   *gorgonia.BatchNormOp
	cost   *gorgonia.Node
	loss   gorgonia.Value
}

const regressionUnits = 16

func newRegression(t *testing.T, g *gorgonia.ExprGraph, rows int, params gorgonia.Nodes) *regression {
	r := &regression{params: params}
	r.x = gorgonia.NewMatrix(g, tensor.Float64, gorgonia.WithShape(rows, 2), gorgonia.WithName("x"), gorgonia.WithInit(gorgonia.Zeroes()))
	r.y = gorgonia.NewMatrix(g, tensor.Float64, gorgonia.WithShape(rows, 1), gorgonia.WithName("y"), gorgonia.WithInit(gorgonia.Zeroes()))

	hidden, _, _, norm, err := gorgonia.BatchNorm(gorgonia.Must(gorgonia.Mul(r.x, params[0])), params[1], params[2], 0.1, 1e-5)
	if err != nil {
		t.Fatal(err)
	}
	r.norm = norm
	prediction := gorgonia.Must(gorgonia.Mul(gorgonia.Must(gorgonia.Dropout(hidden, 0.5)), params[3]))
	r.cost = gorgonia.Must(gorgonia.Mean(gorgonia.Must(gorgonia.Square(gorgonia.Must(gorgonia.Sub(prediction, r.y))))))
	gorgonia.Read(r.cost, &r.loss)
	return r
}

func (r *regression) pass(t *testing.T, vm gorgonia.VM, random *rand.Rand) {
	x, y := r.x.Value().Data().([]float64), r.y.Value().Data().([]float64)
	for row := range y {
		x[2*row], x[2*row+1] = 50+random.NormFloat64(), 50+random.NormFloat64()
		y[row] = x[2*row] - x[2*row+1]
	}

	vm.Reset()
	if err := vm.RunAll(); err != nil {
		t.Fatal(err)
	}
}

// lossByHand evaluates the last inputs of another graph.
func (r *regression) lossByHand(of *regression) (loss float64) {
	numbers := func(v gorgonia.Value) []float64 { return v.Data().([]float64) }
	in, scale, bias, out := numbers(r.params[0].Value()), numbers(r.params[1].Value()), numbers(r.params[2].Value()), numbers(r.params[3].Value())
	means, variances := r.norm.Stats()
	x, y := numbers(of.x.Value()), numbers(of.y.Value())

	for row, wanted := range y {
		prediction := 0.0
		for u := range regressionUnits {
			hidden := x[2*row]*in[u] + x[2*row+1]*in[regressionUnits+u]
			normalized := (hidden - numbers(means)[u]) / math.Sqrt(numbers(variances)[u]+1e-5)
			prediction += (scale[u]*normalized + bias[u]) * out[u]
		}
		loss += (prediction - wanted) * (prediction - wanted) / float64(len(y))
	}
	return loss
}

// TestEvaluationOfTheManual has the lines of "A graph for evaluating" in docs/go/evaluating.md. Package docs checks that.
func TestEvaluationOfTheManual(t *testing.T) {
	defer gorgonia.Use(gorgonia.WhichBLAS())
	ring, err := bridge.JoinRing(t.Context(), bridge.PerStep(2))
	if err != nil {
		t.Fatal(err)
	}
	defer ring.Close()

	random := rand.New(rand.NewSource(1))
	g := gorgonia.NewGraph()
	var params gorgonia.Nodes
	for i, shape := range []tensor.Shape{{2, regressionUnits}, {1, regressionUnits}, {1, regressionUnits}, {regressionUnits, 1}} {
		value := tensor.New(tensor.WithShape(shape...), tensor.Of(tensor.Float64))
		for at := range value.Float64s() {
			value.Float64s()[at] = random.NormFloat64() / 2
		}
		params = append(params, gorgonia.NodeFromAny(g, value, gorgonia.WithName(string(rune('a'+i)))))
	}
	model := newRegression(t, g, ring.BatchSize(64), params)
	if _, err := gorgonia.Grad(model.cost, params...); err != nil {
		t.Fatal(err)
	}
	trainer := gorgonia.NewTapeMachine(g, ring.VM(params...))
	solver := ring.Solver(gorgonia.NewAdamSolver(gorgonia.WithLearnRate(0.01)))

	eval := gorgonia.NewGraph()
	var shared gorgonia.Nodes
	for _, p := range params {
		shared = append(shared, gorgonia.NodeFromAny(eval, p.Value(), gorgonia.WithName(p.Name())))
	}
	test := newRegression(t, eval, 200, shared)
	vm := gorgonia.NewTapeMachine(eval, ring.VM(), gorgonia.EvalMode())

	loss := 0.0
	for range ring.Epochs(2) {
		for range ring.Batches(300) {
			model.pass(t, trainer, ring.Rand())
			if err := solver.Step(gorgonia.NodesToValueGrads(params)); err != nil {
				t.Fatal(err)
			}
		}

		if err := bridge.CopyNorms(eval, g); err != nil {
			t.Fatal(err)
		}
		test.pass(t, vm, random)
		loss = test.loss.Data().(float64)
		if want := model.lossByHand(test); math.Abs(loss-want) > 1e-9 {
			t.Errorf("the evaluation has a loss of %v, want %v", loss, want)
		}
	}
	if loss > 1 {
		t.Errorf("the loss is %v, and that of a constant is 2", loss)
	}
}
