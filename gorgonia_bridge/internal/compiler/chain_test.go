package compiler

import (
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/blocking"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels/kernelstest"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

func (r *trial) constant(x float64) *gorgonia.Node {
	if r.dtype == tensor.Float32 {
		return gorgonia.NewConstant(float32(x))
	}
	return gorgonia.NewConstant(x)
}

// A recorder has each node that a program has built.
type recorder struct {
	*trial
	built gorgonia.Nodes
}

func (r *recorder) add(n *gorgonia.Node, err error) *gorgonia.Node {
	r.built = append(r.built, must(n, err))
	return n
}

func (r *recorder) layerNorm(x *gorgonia.Node) *gorgonia.Node {
	_, means, err := gorgonia.Broadcast(x, r.add(gorgonia.Mean(x, 1)), gorgonia.NewBroadcastPattern(nil, []byte{1}))
	centered := r.add(gorgonia.Sub(x, r.add(means, err)))
	variance := r.add(gorgonia.Mean(r.add(gorgonia.Square(centered)), 1))
	deviation := r.add(gorgonia.Sqrt(r.add(gorgonia.Add(variance, r.constant(0.01)))))

	y := r.add(gorgonia.BroadcastHadamardDiv(centered, deviation, nil, []byte{1}))
	y = r.add(gorgonia.BroadcastHadamardProd(y, r.input(1, x.Shape()[1]), nil, []byte{0}))
	return r.add(gorgonia.BroadcastSub(y, r.input(1, x.Shape()[1]), nil, []byte{0}))
}

func (r *recorder) gelu(x *gorgonia.Node) *gorgonia.Node {
	cubic := r.add(gorgonia.Mul(r.add(gorgonia.Pow(x, r.constant(3))), r.constant(0.04)))
	gate := r.add(gorgonia.Add(r.add(gorgonia.Tanh(r.add(gorgonia.Add(x, cubic)))), r.constant(1)))
	return r.add(gorgonia.HadamardProd(r.add(gorgonia.Mul(x, r.constant(0.5))), gate))
}

func (r *recorder) linear(x *gorgonia.Node, width int) *gorgonia.Node {
	product := r.add(gorgonia.Mul(x, r.input(x.Shape()[1], width)))
	return r.add(gorgonia.Mul(product, r.constant(1/float64(x.Shape()[1]))))
}

// transformer is one layer. Its sizes leave a short last block and a short last task.
func (r *recorder) transformer() *gorgonia.Node {
	const sequences, tokens, heads, depth = 11, 37, 3, 17
	x := r.layerNorm(r.input(sequences*tokens, heads*depth))
	byHeads := func() *gorgonia.Node {
		y := r.add(gorgonia.Reshape(r.linear(x, heads*depth), tensor.Shape{sequences, tokens, heads, depth}))
		return r.add(gorgonia.Reshape(r.add(gorgonia.Transpose(y, 0, 2, 1, 3)), tensor.Shape{sequences * heads, tokens, depth}))
	}

	scores := r.add(gorgonia.BatchedMatMul(byHeads(), byHeads(), false, true))
	scores = r.add(gorgonia.BroadcastAdd(scores, r.input(1, tokens, tokens), nil, []byte{0}))
	y := r.add(gorgonia.BatchedMatMul(r.add(gorgonia.SoftMax(scores)), byHeads()))
	y = r.add(gorgonia.Transpose(r.add(gorgonia.Reshape(y, tensor.Shape{sequences, heads, tokens, depth})), 0, 2, 1, 3))
	y = r.add(gorgonia.Add(x, r.add(gorgonia.Reshape(y, x.Shape()))))
	return r.linear(r.gelu(r.linear(r.layerNorm(y), 130)), 5)
}

func transformer(r *trial) *gorgonia.Node { return (&recorder{trial: r}).transformer() }

// streamingAlways has the usual blocks, and stores every result past the cache in some passes.
func streamingAlways() blocking.Sizes {
	sizes := blocking.Current
	sizes.LargePass, sizes.Soon = 0, 0
	return sizes
}

// The program can read each node that it names with Read, also a gradient. A machine that traces keeps a copy of each.
func TestNodesOfChainsStayReadable(t *testing.T) {
	defer blocking.Use(streamingAlways())()

	start := func(options ...gorgonia.VMOpt) *recorder {
		rec := new(recorder)
		r, err := buildTrial(tensor.Float64, func(r *trial) *gorgonia.Node {
			rec.trial = r
			return rec.transformer()
		})
		noError(t, err)
		for _, n := range rec.built {
			rec.built = append(rec.built, n.Deriv())
		}
		for _, n := range rec.built {
			gorgonia.Read(n, new(gorgonia.Value))
		}
		r.vm = gorgonia.NewTapeMachine(r.graph, append(options, gorgonia.BindDualValues(r.inputs...))...)
		return rec
	}
	traced, refitted := start(gorgonia.TraceExec()), start()
	noError(t, Refit(refitted.vm, nil))

	isNear := func(x, y float64) bool { return math.Abs(x-y) <= 1e-9*(1e-3+math.Abs(y)) }
	for pass := range 4 {
		traced.pass(t)
		refitted.pass(t)

		for i, n := range refitted.built {
			got, want := floats(n.Value()), floats(traced.built[i].Value())
			if !slices.EqualFunc(got, want, isNear) {
				t.Fatalf("pass %d: node %d, %v, has another value than without ringrun", pass, n.ID(), n.Op())
			}
		}
	}
}

// fastOps returns those of a machine, in their order.
func (r *trial) fastOps(t testing.TB) (all []*fastOp) {
	r.eachOp(t, func(op gorgonia.Op) {
		if fast, ok := op.(*fastOp); ok {
			all = append(all, fast)
		}
	})
	return all
}

func TestTransformerRunsInChains(t *testing.T) {
	r := newTrial(t, tensor.Float32, transformer, true)
	r.eachOp(t, func(op gorgonia.Op) {
		if _, isFast := op.(*fastOp); !isFast && op != nil && unexported.Kind(op) != "constantScalar" && unexported.Kind(op) != "elemBinOp" {
			t.Errorf("%v is left to Gorgonia", op)
		}
	})

	chains, locals := 0, 0
	for _, op := range r.fastOps(t) {
		if op.partition != nil && op.link == nil && op.shape.TotalSize() > 10_000 {
			t.Errorf("%v of the shape %v is in no chain", op.Op, op.shape)
		}
		if op.String() == "ln" {
			t.Error("the gradient of a constant exponent is computed")
		}
		if op.link != nil && op.link.isFirst {
			chains++
		}
		if op.isLocal {
			locals++
		}
	}

	// Chains end only at the products, of which the forward pass has five and the backward pass twice as many. Without
	// assembly they also end at unary functions.
	if (chains > 12 && loops32.Functions != nil) || locals == 0 {
		t.Errorf("%d chains with %d local results, want at most 12 with some", chains, locals)
	}
}

// In a deep network, the results that no chain can hold need the memory of one layer, unless the backward pass reads them.
func TestHiddenResultsShareMemory(t *testing.T) {
	defer blocking.Use(blocking.Sizes{Smallest: math.MaxInt})()

	memory := func(layers int) (results, slabs int) {
		r := newTrial(t, tensor.Float32, func(r *trial) *gorgonia.Node {
			x := r.input(20, 30)
			for range layers {
				x = must(gorgonia.Sub(must(gorgonia.Mul(x, r.constant(0.5))), must(gorgonia.Neg(x))))
			}
			return x
		}, true)

		addresses := map[uintptr]bool{}
		for _, op := range r.fastOps(t) {
			if op.shared != nil {
				addresses[op.shared.Uintptr()] = true
				results++
			}
		}
		return results, len(addresses)
	}

	few, fewSlabs := memory(2)
	many, manySlabs := memory(8)
	if few == 0 || many < 3*few || manySlabs != fewSlabs {
		t.Errorf("2 layers have %d hidden results in %d slabs, and 8 layers have %d in %d", few, fewSlabs, many, manySlabs)
	}
}

// seededPasses returns the results of some passes, in which the random ops get the same seeds in each call.
func seededPasses(t *testing.T, build func(r *trial) *gorgonia.Node) (all []float64) {
	r, err := buildTrial(tensor.Float32, build)
	if err != nil {
		t.Fatal(err)
	}
	r.vm = gorgonia.NewTapeMachine(r.graph, gorgonia.BindDualValues(r.inputs...), gorgonia.WithEngine(engine.Engine{}))
	defer r.vm.Close()
	refitWith(t, r.vm, new(counter).next)

	for range 4 {
		all = append(all, r.pass(t)...)
	}
	return all
}

func TestChainsAreTheSameForAnyThreadsAndStores(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	defer gorgonia.Use(gorgonia.WhichBLAS())
	gorgonia.Use(FastBLAS)
	want := seededPasses(t, transformer)

	defer blocking.Use(streamingAlways())()
	for _, threads := range []int{1, 2, 5} {
		runtime.GOMAXPROCS(threads)
		if !slices.Equal(seededPasses(t, transformer), want) {
			t.Errorf("%d threads with streaming stores give other results than one without", threads)
		}
	}
}

// A resumed run and a newcomer rely on random numbers that follow from the seed alone.
func TestChainsKeepTheRandomNumbers(t *testing.T) {
	build := func(r *trial) *gorgonia.Node {
		x := must(gorgonia.Dropout(must(gorgonia.Tanh(r.input(333, 41))), 0.5))
		small := must(gorgonia.Dropout(r.input(3, 5), 0.5))
		noise := gorgonia.GaussianRandomNode(r.graph, r.dtype, 0, 1, 333, 41)
		x = must(gorgonia.Dropout(must(gorgonia.Add(must(gorgonia.Dropout(x, 0.25)), noise)), 0.5))
		return must(gorgonia.Add(r.weighted(x), r.weighted(small)))
	}
	got := seededPasses(t, build)

	defer blocking.Use(blocking.Sizes{Smallest: math.MaxInt})()
	if !slices.Equal(got, seededPasses(t, build)) {
		t.Error("the results differ from those without chains")
	}
}

// UnsafeLet can give a slice another length than the graph has. The chain after it then declines.
func TestChainWithAnotherShape(t *testing.T) {
	var results [2][]float64
	for i := range results {
		r := &trial{graph: gorgonia.NewGraph(), dtype: tensor.Float64, rng: rand.New(rand.NewPCG(1, 2))}
		rows := must(gorgonia.Slice(r.input(400, 50), gorgonia.S(0, 300)))
		out := must(gorgonia.Mean(must(gorgonia.Square(must(gorgonia.Tanh(rows))))))
		vm := gorgonia.NewTapeMachine(r.graph)
		defer vm.Close()
		if i == 1 {
			noError(t, Refit(vm, nil))
		}

		for _, end := range []int{300, 300, 300, 120, 300} {
			noError(t, gorgonia.UnsafeLet(rows, gorgonia.S(0, end)))
			noError(t, vm.RunAll())
			results[i] = append(results[i], floats(out.Value())...)
			vm.Reset()
		}
	}
	kernelstest.CheckClose(t, "the means", results[1], results[0], 100)
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestPassesAreTheSameForAnyNumberOfThreads(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	defer gorgonia.Use(gorgonia.WhichBLAS())
	gorgonia.Use(FastBLAS)

	ones := []int{1, 1}
	build := func(r *trial) *gorgonia.Node {
		x := must(gorgonia.Conv2d(r.input(37, 2, 20, 22), r.input(9, 2, 3, 3), tensor.Shape{3, 3}, ones, ones, ones))
		x = must(gorgonia.Dropout(must(gorgonia.Sqrt(must(gorgonia.Rectify(x)))), 0.3))
		x = must(gorgonia.MaxPool2D(x, tensor.Shape{2, 2}, []int{0, 0}, []int{2, 2}))
		return dense(r, must(gorgonia.Reshape(x, tensor.Shape{37, 990})), 101)
	}

	var want []float64
	for _, threads := range []int{1, 2, 3, 7} {
		runtime.GOMAXPROCS(threads)
		r, err := buildTrial(tensor.Float32, build)
		if err != nil {
			t.Fatal(err)
		}
		r.vm = gorgonia.NewTapeMachine(r.graph, gorgonia.BindDualValues(r.inputs...), gorgonia.WithEngine(engine.Engine{}))
		refitWith(t, r.vm, new(counter).next)

		got := r.pass(t)
		if want == nil {
			want = got
		}
		if !slices.Equal(got, want) {
			t.Errorf("%d threads give other results than one", threads)
		}
	}
}

func TestLongElementwiseOps(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(3))
	likeGorgonia(t, "70001 elements", func(r *trial) *gorgonia.Node {
		x := r.input(70001)
		first := must(gorgonia.Slice(x, gorgonia.S(0)))
		y := must(gorgonia.Sub(first, must(gorgonia.Tanh(must(gorgonia.HadamardProd(x, first))))))
		r.watch(must(gorgonia.Rectify(y)))
		return first
	})
}
