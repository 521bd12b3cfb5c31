package divide_test

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// A function is applied to a 4×4 matrix of positive numbers.
type function func(x *G.Node) (*G.Node, error)

func constantOf(x *G.Node, name string, backing any, shape ...int) *G.Node {
	return G.NodeFromAny(x.Graph(), tensor.New(tensor.WithShape(shape...), tensor.WithBacking(backing)), G.WithName(name))
}

func columnFor(x *G.Node) *G.Node { return constantOf(x, "column", []float64{1, 2, 3, 4}, 4, 1) }

// passThrough returns the function's results, and a loss: a scalar result, or else the sum of the squares. With trains it also
// returns the gradient.
func passThrough(f function, elements []float64, trains bool) (results []float64, loss float64, gradient []float64, err error) {
	x := G.NodeFromAny(G.NewGraph(), tensor.New(tensor.WithShape(4, 4), tensor.WithBacking(slices.Clone(elements))), G.WithName("x"))
	y := G.Must(f(x))
	var value G.Value
	G.Read(y, &value)

	cost := y
	if !y.IsScalar() {
		cost = G.Must(G.Sum(reshaped(G.Must(G.Square(y)), y.Shape().TotalSize())))
	}
	if trains {
		_, err := G.Grad(cost, x)
		check(err)
	}

	if err := G.NewTapeMachine(x.Graph(), new(countingHooks).option()).RunAll(); err != nil {
		return nil, 0, nil, err
	}
	if trains {
		gradient = elementsOf(x.Deriv().Value())
	}
	return elementsOf(value), elementsOf(cost.Value())[0], gradient, nil
}

var sixteen = []float64{1.5, 0.2, 0.9, 1.3, 0.4, 1.1, 0.6, 0.3, 0.8, 1.7, 0.5, 1.2, 0.7, 1.4, 1.9, 1.6}

func checkWithFiniteDifferences(t *testing.T, f function) {
	t.Helper()
	_, _, gradient, err := passThrough(f, sixteen, true)
	if err != nil {
		t.Fatal(err)
	}

	lossAt := func(i int, step float64) float64 {
		moved := slices.Clone(sixteen)
		moved[i] += step
		_, loss, _, err := passThrough(f, moved, false)
		check(err)
		return loss
	}
	for i, got := range gradient {
		const step = 1e-6
		if want := (lossAt(i, step) - lossAt(i, -step)) / (2 * step); !(math.Abs(got-want) < 1e-5*(1+math.Abs(want))) {
			t.Fatalf("element %d of the gradient is %v, want %v", i, got, want)
		}
	}
}

// widened returns the product of x with a constant matrix of positive numbers.
func widened(x *G.Node, columns int) *G.Node {
	numbers := make([]float64, 4*columns)
	for i := range numbers {
		numbers[i] = 0.1 * (1.5 + math.Sin(float64(i)))
	}
	return G.Must(G.Mul(x, constantOf(x, fmt.Sprint("wide", columns), numbers, 4, columns)))
}

func averageByConvolution(x *G.Node) (*G.Node, error) {
	filter := constantOf(x, "filter", []float64{0.5, 0.5}, 1, 1, 2, 1)
	return G.Conv2d(reshaped(x, 2, 1, 2, 4), filter, []int{2, 1}, zeros, ones, ones)
}

func TestWrongGradientsAreRefused(t *testing.T) {
	for name, tt := range map[string]struct {
		wrong, advised function
		culprit        string
	}{
		"OuterProd": {
			func(x *G.Node) (*G.Node, error) { return G.OuterProd(reshaped(x, 16), reshaped(G.Must(G.Neg(x)), 16)) },
			func(x *G.Node) (*G.Node, error) { return G.Mul(reshaped(x, 16, 1), reshaped(G.Must(G.Neg(x)), 1, 16)) },
			"gorgonia.OuterProd",
		},
		"AveragePool2D": {
			func(x *G.Node) (*G.Node, error) { return G.AveragePool2D(reshaped(x, 1, 1, 4, 4), twos, zeros, twos) },
			averageByConvolution,
			"gorgonia.AveragePool2D",
		},
		"the means of columns with a column": {
			func(x *G.Node) (*G.Node, error) { return G.Sub(G.Must(G.Mean(x, 0)), columnFor(x)) },
			func(x *G.Node) (*G.Node, error) { return G.Sub(reshaped(G.Must(G.Mean(x, 0)), 4, 1), columnFor(x)) },
			"a vector",
		},
		"Sparsemax with a column": {
			func(x *G.Node) (*G.Node, error) {
				return G.Sub(G.Must(G.Sparsemax(G.Must(G.Mean(x, 1)))), columnFor(x))
			},
			func(x *G.Node) (*G.Node, error) {
				return G.Sub(reshaped(G.Must(G.Sparsemax(G.Must(G.Mean(x, 1)))), 4, 1), columnFor(x))
			},
			"a vector",
		},
		"Concat of parts 256 apart": {
			func(x *G.Node) (*G.Node, error) { return G.Concat(1, widened(x, 256), G.Must(G.Sqrt(widened(x, 256)))) },
			func(x *G.Node) (*G.Node, error) {
				both := G.Must(G.Concat(1, reshaped(widened(x, 256), 4, 1, 256), reshaped(G.Must(G.Sqrt(widened(x, 256))), 4, 1, 256)))
				return reshaped(both, 4, 512), nil
			},
			"gorgonia.Concat",
		},
		"InverseSqrt, if the program also has the divisor of its gradient": {
			func(x *G.Node) (*G.Node, error) {
				return G.HadamardProd(G.NewConstant(2.0), G.Must(G.Cube(G.Must(G.InverseSqrt(x)))))
			},
			func(x *G.Node) (*G.Node, error) {
				return G.HadamardProd(G.NewConstant(2.0), G.Must(G.Cube(G.Must(G.Inverse(G.Must(G.Sqrt(x)))))))
			},
			"gorgonia.InverseSqrt",
		},
	} {
		t.Run(name, func(t *testing.T) {
			if _, _, _, err := passThrough(tt.wrong, sixteen, true); err == nil || !strings.Contains(err.Error(), "cannot train through "+tt.culprit) {
				t.Errorf("got the error %v, want a refusal", err)
			}
			if _, _, _, err := passThrough(tt.wrong, sixteen, false); err != nil {
				t.Errorf("without a gradient: %v", err)
			}
			checkWithFiniteDifferences(t, tt.advised)
		})
	}
}

func TestWrongAveragesAreRefused(t *testing.T) {
	pool := func(x *G.Node) (*G.Node, error) {
		return G.AveragePool2D(reshaped(x, 1, 2, 2, 4), []int{2, 1}, zeros, ones)
	}
	if _, _, _, err := passThrough(pool, sixteen, false); err == nil || !strings.Contains(err.Error(), "cannot compute gorgonia.AveragePool2D") {
		t.Errorf("got the error %v, want a refusal", err)
	}

	got, _, _, err := passThrough(averageByConvolution, sixteen, false)
	check(err)
	for i, average := range got {
		top := i/4*8 + i%4
		if want := (sixteen[top] + sixteen[top+4]) / 2; math.Abs(average-want) > 1e-12 {
			t.Errorf("the advised form has %v at %d, want %v", average, i, want)
		}
	}
}

func TestWrongVariancesAreRefused(t *testing.T) {
	const epsilon = 1e-12
	groupNorm := func(size int) function {
		return func(x *G.Node) (*G.Node, error) {
			scale, bias := constantOf(x, "scale", []float64{1}, 1, 1, 1, 1), constantOf(x, "bias", []float64{0}, 1, 1, 1, 1)
			return G.GroupNorm(reshaped(widened(x, size), 4, 1, 1, size), scale, bias, 1, 1, epsilon)
		}
	}
	advised := func(x *G.Node) (*G.Node, error) {
		groups := widened(x, 264)
		centered := G.Must(G.BroadcastSub(groups, G.Must(G.Mean(groups, 1)), nil, []byte{1}))
		variance := G.Must(G.Add(G.Must(G.Mean(G.Must(G.Square(centered)), 1)), G.NewConstant(epsilon)))
		return G.BroadcastHadamardProd(centered, G.Must(G.InverseSqrt(variance)), nil, []byte{1})
	}

	if _, _, _, err := passThrough(groupNorm(264), sixteen, false); err == nil || !strings.Contains(err.Error(), "cannot compute gorgonia.GroupNorm") {
		t.Errorf("got the error %v, want a refusal", err)
	}
	for size, f := range map[int]function{263: groupNorm(263), 264: advised} {
		if _, squares, _, err := passThrough(f, sixteen, false); err != nil || !(math.Abs(squares/float64(4*size)-1) < 1e-6) {
			t.Errorf("groups of %d have the variance %v and the error %v, want 1", size, squares/float64(4*size), err)
		}
	}
}

func TestScaleForEachRowIsRefused(t *testing.T) {
	for name, tt := range map[string]struct{ hasScale, hasBias, trains, isRefused bool }{
		"neither":          {trains: true, isRefused: true},
		"only a scale":     {hasScale: true, trains: true, isRefused: true},
		"only a bias":      {hasBias: true, trains: true, isRefused: true},
		"both":             {hasScale: true, hasBias: true, trains: true},
		"without training": {},
	} {
		t.Run(name, func(t *testing.T) {
			x := G.NodeFromAny(G.NewGraph(), tensor.New(tensor.WithShape(4, 4), tensor.WithBacking(slices.Clone(sixteen))), G.WithName("x"))
			var scale, bias *G.Node
			if tt.hasScale {
				scale = constantOf(x, "scale", []float64{1, 1, 1, 1}, 1, 4)
			}
			if tt.hasBias {
				bias = constantOf(x, "bias", []float64{0, 0, 0, 0}, 1, 4)
			}

			y, scale, bias, _, err := G.BatchNorm(G.Must(G.Tanh(x)), scale, bias, 0.9, 1e-5)
			check(err)
			if tt.trains {
				_, err := G.Grad(G.Must(G.Sum(G.Must(G.Square(y)))), scale, bias)
				check(err)
			}

			err = G.NewTapeMachine(x.Graph(), new(countingHooks).option()).RunAll()
			if isRefused := err != nil && strings.Contains(err.Error(), "each row"); isRefused != tt.isRefused || (err != nil && !isRefused) {
				t.Errorf("got the error %v, want a refusal: %v", err, tt.isRefused)
			}
		})
	}
}

func alignmentLoss(reduction G.Reduction, inputLengths ...int) function {
	return func(x *G.Node) (*G.Node, error) {
		scores := G.Must(G.LogSoftMax(reshaped(G.Must(G.Concat(0, x, G.Must(G.Sqrt(x)))), 4, 2, 4)))
		targets := constantOf(x, "targets", []int{1, 2, 3, 0}, 2, 2)
		return G.CTCLoss(scores, targets, constantOf(x, "inputs", inputLengths, 2), constantOf(x, "lengths", []int{2, 1}, 2), reduction)
	}
}

func selectionOn(axis int, shape ...int) function {
	return func(x *G.Node) (*G.Node, error) {
		return G.ByIndices(reshaped(x, shape...), constantOf(x, "at", []int{1, 1, 0}, 3), axis)
	}
}

// maxOfCopies has three copies of each element along an axis.
func maxOfCopies(axis int, along ...int) function {
	return func(x *G.Node) (*G.Node, error) { return G.Max(G.Must(G.Concat(axis, x, x, x)), along...) }
}

// The generated graphs have most of these ops too, in float32 and divided among peers.
func TestGradientsAreRight(t *testing.T) {
	for name, f := range map[string]function{
		"InverseSqrt":             G.InverseSqrt,
		"InverseSqrt of a scalar": func(x *G.Node) (*G.Node, error) { return G.InverseSqrt(G.Must(G.Sum(x))) },
		"Log2":                    G.Log2,
		"InverseSqrt plus Log2":   func(x *G.Node) (*G.Node, error) { return G.Add(G.Must(G.InverseSqrt(x)), G.Must(G.Log2(x))) },
		"RMS norm": func(x *G.Node) (*G.Node, error) {
			scale := G.Must(G.InverseSqrt(G.Must(G.Mean(G.Must(G.Square(x)), 1))))
			return G.Tanh(G.Must(G.BroadcastHadamardProd(x, scale, nil, []byte{1})))
		},
		"Max of equal elements in a row":       maxOfCopies(1, 1),
		"Max of equal elements in a column":    maxOfCopies(0, 0),
		"Max of all elements, with equal ones": maxOfCopies(1),
		"ByIndices of columns":                 selectionOn(1, 4, 4),
		"ByIndices on an inner axis":           selectionOn(1, 2, 4, 2),
		"the mean of CTCLoss":                  alignmentLoss(G.ReductionMean, 4, 4),
		"CTCLoss of a short input":             alignmentLoss(G.ReductionSum, 4, 3),
		"Concat of parts of two sizes":         func(x *G.Node) (*G.Node, error) { return G.Concat(1, widened(x, 256), widened(x, 512)) },
		"Concat with a constant 256 later": func(x *G.Node) (*G.Node, error) {
			return G.Concat(1, widened(x, 256), constantOf(x, "zeros", make([]float64, 4*256), 4, 256))
		},
		"the sums of rows with a column": func(x *G.Node) (*G.Node, error) {
			return G.Sub(G.Must(G.Sum(x, 1)), columnFor(x))
		},
		"the sums of columns with a row": func(x *G.Node) (*G.Node, error) {
			return G.Sub(G.Must(G.Sum(x, 0)), reshaped(columnFor(x), 1, 4))
		},
	} {
		t.Run(name, func(t *testing.T) { checkWithFiniteDifferences(t, f) })
	}
}

func TestByIndicesOnAnInnerAxis(t *testing.T) {
	got, _, _, err := passThrough(selectionOn(1, 2, 4, 2), sixteen, false)
	if want := []float64{0.9, 1.3, 0.9, 1.3, 1.5, 0.2, 0.5, 1.2, 0.5, 1.2, 0.8, 1.7}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v and the error %v, want %v", got, err, want)
	}

	if _, _, _, err := passThrough(selectionOn(1, 4, 1, 4), sixteen, false); err == nil || !strings.Contains(err.Error(), "the index 1") {
		t.Errorf("an index out of range has the error %v", err)
	}
}

func TestRunAllWithoutReset(t *testing.T) {
	g := G.NewGraph()
	w, x := G.NewScalar(g, G.Float64, G.WithName("w"), G.WithValue(3.0)), G.NewScalar(g, G.Float64, G.WithName("x"))
	y := G.Must(G.Mul(w, x))
	run := func(vm G.VM, input float64) {
		check(G.Let(x, input))
		check(vm.RunAll())
	}

	evaluating := G.NewTapeMachine(g, new(countingHooks).option())
	for _, input := range []float64{1, 2} {
		if run(evaluating, input); y.Value().Data() != 3*input {
			t.Errorf("3 times %v is %v", input, y.Value())
		}
	}

	_, err := G.Grad(y, w)
	check(err)
	training, solver := G.NewTapeMachine(g, new(countingHooks).option(w)), G.NewVanillaSolver(G.WithLearnRate(0.25))
	for _, input := range []float64{1, 2} {
		run(training, input)
		if err := training.RunAll(); err == nil || !strings.Contains(err.Error(), "without Reset") {
			t.Errorf("a second pass before the update has the error %v, want a refusal", err)
		}
		check(solver.Step(G.NodesToValueGrads(G.Nodes{w})))
	}
	if got := w.Value().Data(); got != 2.25 {
		t.Errorf("the weight is %v after the gradients 1 and 2, want 2.25", got)
	}
}
