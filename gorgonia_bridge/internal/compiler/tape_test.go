package compiler

import (
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// A trial is a graph with a machine.
type trial struct {
	graph   *gorgonia.ExprGraph
	dtype   tensor.Dtype
	rng     *rand.Rand
	inputs  gorgonia.Nodes // all of them are differentiated
	out     *gorgonia.Node
	read    gorgonia.Value // what the loss was
	vm      gorgonia.VM
	passes  int
	program func() *Program // nil unless the machine is refitted

	// The function that builds the graph may set these.
	beforePass func(pass int)
	watched    []func() []float64 // each pass also returns their results
	tolerance  float64            // a multiple of the usual one
}

// input adds a tensor of numbers around 1, so that they have logarithms.
func (r *trial) input(shape ...int) *gorgonia.Node {
	n := gorgonia.NewTensor(r.graph, r.dtype, len(shape), gorgonia.WithShape(shape...), gorgonia.WithName(fmt.Sprint("in", len(r.inputs))),
		gorgonia.WithInit(func(dt tensor.Dtype, s ...int) any { return r.numbers(tensor.Shape(s).TotalSize()) }))
	r.inputs = append(r.inputs, n)
	return n
}

func (r *trial) numbers(n int) any {
	x := make([]float64, n)
	for i := range x {
		x[i] = 0.2 + 1.6*r.rng.Float64()
	}
	if r.dtype == tensor.Float64 {
		return x
	}
	y := make([]float32, n)
	for i := range y {
		y[i] = float32(x[i])
	}
	return y
}

// buildTrial builds the graph and differentiates the sum of the squares of what it computes.
func buildTrial(dt tensor.Dtype, build func(r *trial) *gorgonia.Node) (*trial, error) {
	r := &trial{graph: gorgonia.NewGraph(), dtype: dt, rng: rand.New(rand.NewPCG(1, 2))}
	r.out = build(r)
	loss := r.out
	if loss.Shape().Dims() > 0 {
		loss = must(gorgonia.Sum(must(gorgonia.Square(loss))))
	}
	gorgonia.Read(loss, &r.read)
	_, err := gorgonia.Grad(loss, r.inputs...)
	return r, err
}

// newTrial is buildTrial with a machine.
func newTrial(t testing.TB, dt tensor.Dtype, build func(r *trial) *gorgonia.Node, refit bool) *trial {
	t.Helper()
	r, err := buildTrial(dt, build)
	if err != nil {
		t.Fatal(err)
	}
	r.vm = gorgonia.NewTapeMachine(r.graph, gorgonia.BindDualValues(r.inputs...), gorgonia.WithEngine(engine.Engine{}))
	if refit {
		r.program = refitWith(t, r.vm, rand.Uint64)
	}
	t.Cleanup(func() { r.vm.Close() })
	return r
}

// pass changes the inputs and returns the loss and all gradients, which it zeroes.
func (r *trial) pass(t testing.TB) []float64 {
	t.Helper()
	for _, n := range r.inputs {
		switch x := n.Value().Data().(type) {
		case []float32:
			copy(x, r.numbers(len(x)).([]float32))
		case []float64:
			copy(x, r.numbers(len(x)).([]float64))
		}
	}
	if r.beforePass != nil {
		r.beforePass(r.passes)
	}
	r.passes++
	if err := r.vm.RunAll(); err != nil {
		t.Fatal(err)
	}

	all := floats(r.read)
	for _, watched := range r.watched {
		all = append(all, watched()...)
	}
	for _, n := range r.inputs {
		g, err := n.Grad()
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, floats(g)...)
		g.(*tensor.Dense).Zero()
	}
	r.vm.Reset()
	return all
}

func floats(v gorgonia.Value) []float64 {
	switch x := v.Data().(type) {
	case float32:
		return []float64{float64(x)}
	case float64:
		return []float64{x}
	case []float64:
		return slices.Clone(x)
	case []float32:
		all := make([]float64, len(x))
		for i, v := range x {
			all[i] = float64(v)
		}
		return all
	}
	panic(fmt.Sprintf("a value of %T", v.Data()))
}

func norm(n, _, _ *gorgonia.Node, _ *gorgonia.BatchNormOp, err error) (*gorgonia.Node, error) {
	return n, err
}

func must(n *gorgonia.Node, err error) *gorgonia.Node { return gorgonia.Must(n, err) }

// dense is a layer of a perceptron.
func dense(r *trial, x *gorgonia.Node, width int) *gorgonia.Node {
	xw := must(gorgonia.Mul(x, r.input(x.Shape()[1], width)))
	return must(gorgonia.BroadcastAdd(xw, r.input(1, width), nil, []byte{0}))
}

func perceptron(rows int, last func(x *gorgonia.Node, axes ...int) (*gorgonia.Node, error)) func(r *trial) *gorgonia.Node {
	return func(r *trial) *gorgonia.Node {
		out := dense(r, r.input(rows, 20), 30)
		out = must(gorgonia.Rectify(must(gorgonia.Sub(out, r.input(rows, 30)))))
		return must(last(must(gorgonia.HadamardDiv(dense(r, out, 7), must(gorgonia.Sum(r.input(1, 300)))))))
	}
}

var graphs = map[string]func(r *trial) *gorgonia.Node{
	"perceptron with softmax":       perceptron(5, gorgonia.SoftMax),
	"perceptron with its logarithm": perceptron(5, gorgonia.LogSoftMax),
	"pairs": func(r *trial) *gorgonia.Node {
		x, y, z := r.input(4, 6), r.input(4, 6), r.input(4, 6)
		a := must(gorgonia.HadamardDiv(must(gorgonia.Sub(x, y)), z))
		b := must(gorgonia.Pow(must(gorgonia.HadamardProd(x, z)), y))
		return must(gorgonia.Add(a, b))
	},
	"scalars": func(r *trial) *gorgonia.Node {
		x, y := r.input(4, 6), r.input(4, 6)
		s := must(gorgonia.Sum(y))
		a := must(gorgonia.Sub(s, must(gorgonia.HadamardProd(x, s))))
		return must(gorgonia.HadamardDiv(must(gorgonia.Add(a, x)), s))
	},
	"functions": func(r *trial) *gorgonia.Node {
		x := r.input(3, 9)
		out := must(gorgonia.Add(must(gorgonia.Tanh(x)), must(gorgonia.Sigmoid(x))))
		out = must(gorgonia.Add(out, must(gorgonia.Sqrt(must(gorgonia.Exp(x))))))
		return must(gorgonia.Add(must(gorgonia.Log(x)), must(gorgonia.Neg(must(gorgonia.Square(out))))))
	},
	"sums": func(r *trial) *gorgonia.Node {
		x := r.input(3, 4, 5)
		a := must(gorgonia.Sum(must(gorgonia.Sum(x, 1)), 0))
		return must(gorgonia.Add(a, must(gorgonia.Mean(must(gorgonia.Max(x, 0)), 0))))
	},
	"convolution": func(r *trial) *gorgonia.Node {
		x := must(Conv2d(r.input(2, 3, 8, 8), r.input(4, 3, 3, 3), tensor.Shape{3, 3}, []int{1, 1}, []int{1, 1}, []int{1, 1}))
		x = must(gorgonia.Rectify(must(gorgonia.BroadcastAdd(x, r.input(1, 4, 1, 1), nil, []byte{0, 2, 3}))))
		x = must(MaxPool2D(x, tensor.Shape{2, 2}, []int{0, 0}, []int{2, 2}))
		return dense(r, must(gorgonia.Reshape(x, tensor.Shape{2, 64})), 5)
	},
	"Gorgonia's convolution": func(r *trial) *gorgonia.Node {
		x := must(gorgonia.Conv2d(r.input(2, 3, 9, 8), r.input(4, 3, 3, 2), tensor.Shape{3, 2}, []int{1, 0}, []int{2, 1}, []int{1, 2}))
		x = must(gorgonia.Rectify(must(gorgonia.BroadcastAdd(x, r.input(1, 4, 1, 1), nil, []byte{0, 2, 3}))))
		x = must(gorgonia.Conv2d(x, r.input(5, 4, 3, 3), tensor.Shape{3, 3}, []int{1, 1}, []int{1, 1}, []int{1, 1}))
		x = must(gorgonia.MaxPool2D(x, tensor.Shape{2, 2}, []int{0, 0}, []int{2, 2}))
		return dense(r, must(gorgonia.Reshape(x, tensor.Shape{2, x.Shape().TotalSize() / 2})), 5)
	},
	"batch norm": func(r *trial) *gorgonia.Node {
		scale, bias := r.input(1, 3, 1, 1), r.input(1, 3, 1, 1)
		return must(norm(gorgonia.BatchNorm(r.input(4, 3, 5, 5), scale, bias, 0.1, 1e-3)))
	},
	"an embedding": func(r *trial) *gorgonia.Node {
		numbers := tensor.New(tensor.WithShape(6), tensor.WithBacking([]int{3, 0, 3, 6, 1, 3}))
		x := must(gorgonia.ByIndices(r.input(7, 5), gorgonia.NodeFromAny(r.graph, numbers, gorgonia.WithName("numbers")), 0))
		return dense(r, must(gorgonia.Reshape(x, tensor.Shape{2, 15})), 4)
	},
	"slices and other products": func(r *trial) *gorgonia.Node {
		x, v := r.input(6, 4), r.input(4)
		a := must(gorgonia.Mul(must(gorgonia.Slice(x, gorgonia.S(1, 4))), v))
		b := must(gorgonia.BatchedMatMul(r.input(2, 3, 4), r.input(2, 4, 5)))
		s := must(gorgonia.Sum(must(gorgonia.Reshape(b, tensor.Shape{30}))))
		return must(gorgonia.HadamardProd(a, s))
	},
	"broadcasts": func(r *trial) *gorgonia.Node {
		x := must(gorgonia.BroadcastHadamardProd(r.input(3, 1), r.input(3, 4), []byte{1}, nil))
		x = must(gorgonia.BroadcastAdd(x, r.input(1, 4), nil, []byte{0}))
		y := must(gorgonia.BroadcastSub(r.input(2, 3, 300), r.input(2, 1, 300), nil, []byte{1}))
		y = must(gorgonia.BroadcastHadamardProd(y, r.input(1, 3, 1), nil, []byte{0, 2}))
		y = must(gorgonia.BroadcastAdd(y, r.input(2, 1, 1), nil, []byte{1, 2}))
		y = must(gorgonia.BroadcastAdd(y, r.input(2, 1, 300), nil, []byte{1}))
		return must(gorgonia.HadamardProd(x, must(gorgonia.Sum(y))))
	},
	"transposes": func(r *trial) *gorgonia.Node {
		x := must(gorgonia.Transpose(r.input(3, 4, 5), 2, 0, 1))
		x = must(gorgonia.Concat(0, must(gorgonia.Reshape(x, tensor.Shape{15, 4})), r.input(2, 4)))
		return must(gorgonia.Mul(x, must(gorgonia.Transpose(r.input(6, 4), 1, 0))))
	},
}

// A machine that was refitted computes what it did before, in every pass.
func TestRefit(t *testing.T) {
	for name, build := range graphs {
		likeGorgonia(t, name, build)
	}
}

// ops returns how many ops of each type a machine's program has, fastOps by the op that they replace.
func (r *trial) ops(t testing.TB) map[string]int {
	all := make(map[string]int)
	r.eachOp(t, func(op gorgonia.Op) {
		if fast, ok := op.(*fastOp); ok {
			op = fast.Op
		}
		all[unexported.Kind(op)]++
	})
	return all
}

// eachOp visits the ops of a machine's program, and nil for each input that it loads. It makes a pass, which compiles that.
func (r *trial) eachOp(t testing.TB, visit func(op gorgonia.Op)) {
	r.pass(t)
	for _, s := range r.program().steps {
		visit(s.op)
	}
}

// Gorgonia's convolutions and poolings are computed by our ops, of which there are
// three and two for each; the gradients of the first one's images, and of a
// perceptron's, are computed only if they are asked for.
func TestOpsOfRefittedMachines(t *testing.T) {
	ops := newTrial(t, tensor.Float32, graphs["Gorgonia's convolution"], true).ops(t)
	if ops["convOp"] != 6 || ops["poolOp"] != 2 || ops["im2colOp"]+ops["col2imOp"]+ops["transposeOp"]+ops["maxPoolOp"] > 0 {
		t.Errorf("the program has %v", ops)
	}
	for _, asked := range []bool{true, false} {
		r := newTrial(t, tensor.Float32, func(r *trial) *gorgonia.Node {
			out := perceptron(3, gorgonia.SoftMax)(r)
			if !asked {
				r.inputs = r.inputs[1:]
			}
			return out
		}, true)
		if got, want := r.ops(t)["linAlgBinOp"], map[bool]int{true: 6, false: 5}[asked]; got != want {
			t.Errorf("%d products where the gradient of the images is asked for: %t; want %d", got, asked, want)
		}
	}
}

// Dropout takes about as many as told, and scales up the others, in training only.
func TestDropout(t *testing.T) {
	r := newTrial(t, tensor.Float32, func(r *trial) *gorgonia.Node { return r.watch(must(gorgonia.Dropout(r.input(100, 100), 0.25))) }, true)
	dropout := r.out.Op().(gorgonia.TrainModeOp)
	for pass, training := range []bool{true, true, true, false, true} {
		if err := dropout.SetTraining(training); err != nil {
			t.Fatal(err)
		}
		r.pass(t)
		zeros, x := 0, floats(r.inputs[0].Value())
		for i, y := range floats(r.out.Value()) {
			switch want := x[i] / 0.75; {
			case y == 0:
				zeros++
			case !training && y != x[i], training && math.Abs(y-want) > 1e-6:
				t.Fatalf("pass %d: %v has become %v", pass, x[i], y)
			}
		}
		if training && (zeros < 2200 || zeros > 2800) || !training && zeros > 0 {
			t.Errorf("pass %d, training %t: %d of 10000 were taken", pass, training, zeros)
		}
	}
}

// Gorgonia lets an op that works in place write over what a reshaped tensor shares
// with another that is still needed. A refitted machine does not.
func TestReshapedTensorsAreNotOverwritten(t *testing.T) {
	probabilities := perceptron(5, gorgonia.SoftMax)
	direct := newTrial(t, tensor.Float64, probabilities, true)
	reshaped := newTrial(t, tensor.Float64, func(r *trial) *gorgonia.Node {
		return must(gorgonia.Reshape(probabilities(r), tensor.Shape{35}))
	}, true)
	for pass := range 5 {
		got, want := reshaped.pass(t), direct.pass(t)
		for i, w := range want {
			if math.Abs(got[i]-w) > 1e-12 {
				t.Fatalf("pass %d: number %d is %v, want %v", pass, i, got[i], w)
			}
		}
	}
}

// What a pass allocates does not depend on the size of the tensors.
func TestPassesKeepTheirMemory(t *testing.T) {
	if raceEnabled {
		t.Skip("the race detector makes pools forget")
	}
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // goroutines take memory, too
	defer gorgonia.Use(gorgonia.WhichBLAS())
	gorgonia.Use(FastBLAS)
	for _, name := range []string{"perceptron", "convolution"} {
		var bytes [2]uint64
		for i, rows := range []int{4, 400} {
			build := perceptron(rows, gorgonia.LogSoftMax)
			if name == "convolution" {
				build = func(r *trial) *gorgonia.Node {
					x := must(gorgonia.Conv2d(r.input(rows, 1, 8, 8), r.input(4, 1, 3, 3), tensor.Shape{3, 3}, []int{1, 1}, []int{1, 1}, []int{1, 1}))
					x = must(gorgonia.BroadcastAdd(x, r.input(1, 4, 1, 1), nil, []byte{0, 2, 3}))
					x = must(gorgonia.Dropout(x, 0.5))
					return must(gorgonia.MaxPool2D(must(gorgonia.Rectify(x)), tensor.Shape{2, 2}, []int{0, 0}, []int{2, 2}))
				}
			}

			// The predictions get new memory, so there is only one for each row.
			r := newTrial(t, tensor.Float32, func(r *trial) *gorgonia.Node {
				x := build(r)
				width := lengthOf(x) / rows
				return must(gorgonia.Mul(must(gorgonia.Reshape(x, tensor.Shape{rows, width})), r.input(width, 1)))
			}, true)
			run := func() {
				if err := r.vm.RunAll(); err != nil {
					t.Fatal(err)
				}
				r.vm.Reset()
			}
			for range 3 {
				run()
			}
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range 20 {
				run()
			}
			runtime.ReadMemStats(&after)
			bytes[i] = (after.TotalAlloc - before.TotalAlloc) / 20
		}
		if bytes[1] > bytes[0]+4096 {
			t.Errorf("%s: a pass allocates %d bytes with 4 rows, and %d with 400", name, bytes[0], bytes[1])
		}
	}
}

// A program that keeps what nodes had, all of it or that of the pass before, finds
// it unchanged; and after Reset a node still has its value.
func TestValuesThatAreKept(t *testing.T) {
	for _, history := range []bool{true, false} {
		r := newTrial(t, tensor.Float32, perceptron(50, gorgonia.SoftMax), true)
		var values []gorgonia.Value
		var copies [][]float64
		for pass := range 8 {
			r.pass(t)
			for i, v := range values {
				if !slices.Equal(floats(v), copies[i]) {
					t.Fatalf("history %t, pass %d: value %d has changed", history, pass, i)
				}
			}
			if !history {
				values, copies = nil, nil
			}
			values, copies = append(values, r.out.Value()), append(copies, floats(r.out.Value()))
		}
	}
}

// A machine that differs from what we know is left alone.
func TestRefitRefuses(t *testing.T) {
	r := newTrial(t, tensor.Float32, perceptron(3, gorgonia.SoftMax), false)
	if err := Refit(&struct{ gorgonia.VM }{r.vm}, nil); err == nil {
		t.Error("refitted a machine of another kind")
	}
	r.pass(t)
}
