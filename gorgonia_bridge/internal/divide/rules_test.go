package divide_test

import (
	"fmt"
	"hash"
	"io"
	"log"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/chewxy/hm"
	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
)

// batch is the number of rows in the tests of single ops. It is also the width of their layers.
const batch = 6

func (m *model) hidden() *G.Node { return m.layer(m.input(batch, 5), batch) }

func (m *model) images() *G.Node { return reshaped(m.layer(m.input(batch, 5), 4*4*4), batch, 4, 4, 4) }

// after returns a graph that applies an op to a hidden layer, and fits the result.
func after(op func(m *model, x *G.Node) (*G.Node, error)) builder {
	return func(m *model) *G.Node { return m.fit(G.Must(op(m, m.hidden()))) }
}

func onImages(op func(m *model, x *G.Node) (*G.Node, error)) builder {
	return func(m *model) *G.Node { return m.fit(G.Must(op(m, m.images()))) }
}

// beside returns a graph that trains a hidden layer, and reads what an op without a gradient makes of that.
func beside(op func(m *model, x *G.Node) (*G.Node, error)) builder {
	return func(m *model) *G.Node {
		x := m.hidden()
		m.read(G.Must(op(m, x)))
		return m.fit(m.dense(x, 2))
	}
}

func weightless(op func(m *model, x *G.Node) (*G.Node, error)) builder {
	return func(m *model) *G.Node { return m.fit(m.dense(flatten(G.Must(op(m, m.input(batch, 4, 4, 4)))), 3)) }
}

var (
	ones  = []int{1, 1}
	twos  = []int{2, 2}
	zeros = []int{0, 0}
)

// A ruleCase is a graph that needs the rules of some ops.
type ruleCase struct {
	build builder
	// waits is the number of collectives in Compute, and undivided the beginnings of the plan's sentences.
	waits     int
	undivided []string
	// differs is set if Gorgonia has other results: random numbers, or those of a trap.
	differs bool
}

var ruleCases = map[string]ruleCase{
	"MinBetween and MaxBetween": {build: after(func(m *model, x *G.Node) (*G.Node, error) {
		return G.MinBetween(G.Must(G.MaxBetween(x, m.input(batch, batch))), m.input(batch, batch))
	})},
	"a comparison that yields bools": {build: beside(func(m *model, x *G.Node) (*G.Node, error) {
		return G.Lt(x, m.input(batch, batch), false)
	})},
	"ConvType": {build: func(m *model) *G.Node {
		x := G.Must(G.ConvType(reshaped(m.indices(9, 2*batch), batch, 2), tensor.Int, m.dtype))
		y := m.dense(x, 3)
		m.read(G.Must(G.ConvType(G.Must(G.Mul(y, m.constant(10))), m.dtype, tensor.Int)))
		return m.fit(y)
	}},
	"Dropout": {differs: true, build: after(func(_ *model, x *G.Node) (*G.Node, error) { return G.Dropout(x, 0.3) })},
	"Dropout with the rows in columns": {differs: true, build: after(func(_ *model, x *G.Node) (*G.Node, error) {
		return G.Dropout(G.Must(G.Transpose(x)), 0.3)
	})},
	"Dropout of a weight": {differs: true, build: after(func(m *model, x *G.Node) (*G.Node, error) {
		return G.Mul(x, G.Must(G.Dropout(m.weight(batch, 3), 0.3)))
	})},
	"random nodes": {differs: true, build: after(func(m *model, x *G.Node) (*G.Node, error) {
		x = G.Must(G.Add(x, G.BinomialRandomNode(m.graph, m.dtype, 3, 0.5, batch, batch)))
		x = G.Must(G.Mul(x, G.UniformRandomNode(m.graph, m.dtype, 1, 2)))
		return G.Add(G.Must(G.Transpose(m.dense(x, 3))), G.GaussianRandomNode(m.graph, m.dtype, 0, 1, 3, batch))
	})},
	"Iop": {build: beside(func(_ *model, x *G.Node) (*G.Node, error) { return G.ApplyOp(G.Iop{}, x) })},

	"a matrix times a vector": {build: after(func(m *model, x *G.Node) (*G.Node, error) { return G.Mul(x, m.weight(batch)) })},
	"a vector times a matrix": {build: after(func(m *model, x *G.Node) (*G.Node, error) {
		return G.Mul(m.weight(batch), G.Must(G.Transpose(x)))
	})},
	"an inner product over the rows": {build: func(m *model) *G.Node {
		return G.Must(G.Mul(G.Must(G.Sum(m.hidden(), 1)), m.input(batch)))
	}},
	"BatchedMatMul": {build: onImages(func(m *model, x *G.Node) (*G.Node, error) {
		return G.BatchedMatMul(x, m.input(batch, 4, 4, 4), true, true)
	})},
	"Tensordot": {build: onImages(func(m *model, x *G.Node) (*G.Node, error) {
		return G.Tensordot([]int{2, 3}, []int{0, 1}, x, m.weight(4, 4, 3))
	})},
	"rows times rows": {waits: 2, undivided: []string{"a product needs all rows"}, build: after(func(_ *model, x *G.Node) (*G.Node, error) {
		return G.Mul(x, G.Must(G.Transpose(x)))
	})},

	"a sum of the rows within the loss": {waits: 1, build: func(m *model) *G.Node { return G.Must(G.Sqrt(m.fit(m.hidden()))) }},
	"the mean of the rows": {waits: 2, differs: true, build: after(func(_ *model, x *G.Node) (*G.Node, error) {
		return G.BroadcastSub(x, G.Must(G.Mean(x, 0)), nil, []byte{0})
	})},
	"a loss that is weighted by the inputs": {build: func(m *model) *G.Node {
		weights := G.Must(G.Square(m.input(batch, batch)))
		return G.Must(G.Div(G.Must(G.Sum(G.Must(G.HadamardProd(m.hidden(), weights)))), G.Must(G.Sum(weights))))
	}},
	"a penalty on the weights": {build: func(m *model) *G.Node {
		return G.Must(G.Add(m.fit(m.hidden()), G.Must(G.Sum(G.Must(G.Square(m.weights[0]))))))
	}},
	"a scalar weight": {build: after(func(m *model, x *G.Node) (*G.Node, error) { return G.Mul(x, m.weight()) })},
	"Max of each row": {build: after(func(_ *model, x *G.Node) (*G.Node, error) { return G.Max(x, 1) })},
	"Max over the rows": {waits: 2, undivided: []string{"the gradient of Max is computed whole"}, build: after(func(m *model, x *G.Node) (*G.Node, error) {
		return G.Max(m.layer(m.layer(x, 32), 2), 0) // without these layers, dividing the columns would be cheaper
	})},
	"Max over the rows, without a gradient": {waits: 1, build: beside(func(_ *model, x *G.Node) (*G.Node, error) { return G.Max(x, 0) })},
	"At":                                    {differs: true, build: beside(func(_ *model, x *G.Node) (*G.Node, error) { return G.At(x, 4, 1) })},
	"DiagFlat": {waits: 1, undivided: []string{"DiagFlat is computed whole"}, build: beside(func(_ *model, x *G.Node) (*G.Node, error) {
		sums := G.Must(G.Sum(x, 1))
		G.Must(G.Neg(sums))
		return G.DiagFlat(sums)
	})},

	"Slice and Concat of columns": {build: after(func(_ *model, x *G.Node) (*G.Node, error) {
		return G.Concat(1, G.Must(G.Slice(x, nil, G.S(3, 5))), G.Must(G.Slice(x, nil, G.S(0, 6, 2))))
	})},
	"Concat and Slice of whole batches": {build: after(func(m *model, x *G.Node) (*G.Node, error) {
		return G.Slice(m.layer(G.Must(G.Concat(0, x, m.hidden(), m.hidden())), 3), G.S(batch, 3*batch))
	})},
	"a Slice of some rows": {waits: 1, undivided: []string{"Slice is computed whole"}, build: func(m *model) *G.Node {
		return m.fit(G.Must(G.Slice(m.layer(m.layer(m.input(batch, 40), 40), 2), G.S(1, 6))))
	}},
	"ByIndices of columns": {build: beside(func(m *model, x *G.Node) (*G.Node, error) { return G.ByIndices(x, m.indices(batch, 4), 1) })},
	"ByIndices among the rows": {waits: 2, undivided: []string{"ByIndices needs all rows"}, build: after(func(m *model, x *G.Node) (*G.Node, error) {
		return m.layer(G.Must(G.ByIndices(x, m.indices(batch, batch), 0)), 20), nil
	})},

	"SoftMax across the rows": {waits: 2, undivided: []string{"SoftMax is computed whole"},
		build: after(func(m *model, x *G.Node) (*G.Node, error) { return m.layer(G.Must(G.SoftMax(x, 0)), 20), nil })},
	"Sparsemax": {build: after(func(_ *model, x *G.Node) (*G.Node, error) { return G.Sparsemax(x) })},
	"Im2Col":    {build: onImages(func(_ *model, x *G.Node) (*G.Node, error) { return G.Im2Col(x, twos, ones, ones, ones) })},
	"blas.Conv2d, blas.AddRectify and blas.MaxPool2D": {build: onImages(func(m *model, x *G.Node) (*G.Node, error) {
		x = G.Must(blas.Conv2d(x, m.weight(batch, 4, 2, 2), twos, ones, ones, ones))
		return blas.MaxPool2D(G.Must(blas.AddRectify(x, m.weight(1, batch, 1, 1))), twos, zeros, twos)
	})},
	"MaxPool2D that package blas leaves to Gorgonia": {build: weightless(func(_ *model, x *G.Node) (*G.Node, error) {
		return G.Tanh(G.Must(G.MaxPool2D(x, twos, twos, twos)))
	})},
	"AveragePool2D": {build: weightless(func(_ *model, x *G.Node) (*G.Node, error) { return G.AveragePool2D(x, twos, zeros, twos) })},
	"GlobalAveragePool2D": {build: beside(func(_ *model, x *G.Node) (*G.Node, error) {
		images := reshaped(x, batch, 1, 2, 3)
		G.Must(G.Neg(images)) // Grad refuses an op without a gradient as the only reader of a node
		return G.GlobalAveragePool2D(images)
	})},
	"Upsample2D": {build: onImages(func(_ *model, x *G.Node) (*G.Node, error) { return G.Upsample2D(x, 2) })},
	"GroupNorm": {build: onImages(func(m *model, x *G.Node) (*G.Node, error) {
		return G.GroupNorm(x, m.weight(1, 4, 1, 1), m.weight(1, 4, 1, 1), 2, 4, 1e-3)
	})},
	"BatchNorm with a scale of the batch's shape": {waits: 2, build: after(func(m *model, x *G.Node) (*G.Node, error) {
		y, _, _, op, err := G.BatchNorm(x, m.weight(batch, batch), m.weight(batch, batch), 0.1, 1e-3)
		m.norms = append(m.norms, op)
		return y, err
	})},
	"ghost batch norm": {waits: 4, build: func(m *model) *G.Node {
		x := m.layer(m.input(2*batch, 5), 4)
		first, second := G.Must(G.Slice(x, G.S(0, batch))), G.Must(G.Slice(x, G.S(batch, 2*batch)))
		return m.fit(G.Must(G.Concat(0, m.normalize(first), m.normalize(second))))
	}},
	"the mean of CTCLoss": {build: ctc(G.ReductionMean, batch, 2), differs: true},
	"the sum of CTCLoss":  {build: ctc(G.ReductionSum, batch, 2)},
	"CTCLoss of one vector of targets": {waits: 1, build: ctc(G.ReductionSum, 2*batch),
		undivided: []string{"CTCLoss is computed whole"}},

	"an op of the program": {waits: 2, undivided: []string{"divide_test.sumOp is computed whole"},
		build: after(func(m *model, x *G.Node) (*G.Node, error) { return m.layer(G.Must(G.ApplyOp(sumOp{}, x)), 20), nil })},
}

func ctc(reduction G.Reduction, targetShape ...int) builder {
	const time, labels = 5, 4
	return func(m *model) *G.Node {
		scores := reshaped(m.dense(reshaped(m.input(time, batch, 30), time*batch, 30), labels), time, batch, labels)
		targets := m.integers([]int{1, 2, 3, 1, 2, 2, 3, 3, 1, 3, 2, 1}, targetShape...)
		lengths, targetLengths := m.integers(slices.Repeat([]int{time}, batch), batch), m.integers([]int{2, 1, 2, 2, 1, 2}, batch)
		return G.Must(G.CTCLoss(G.Must(G.LogSoftMax(scores)), targets, lengths, targetLengths, reduction))
	}
}

func TestRules(t *testing.T) {
	log.SetOutput(io.Discard) // Gorgonia logs the gradient of GroupNorm
	defer log.SetOutput(os.Stderr)

	for name, c := range ruleCases {
		t.Run(name, func(t *testing.T) {
			g := checkDivided(t, c.build, batch, 2, 0, 1)
			if !c.differs {
				checkLikePlain(t, c.build)
			}

			if got := g.plan().Undivided; !slices.EqualFunc(got, c.undivided, strings.HasPrefix) {
				t.Errorf("the plan leaves out %q, want %q", got, c.undivided)
			}
			for rank, m := range g.models {
				if m.peer.Calls != c.waits {
					t.Errorf("rank %d has called the ring %d times, want %d", rank, m.peer.Calls, c.waits)
				}
			}
		})
	}
}

// A sumOp adds up the rows of a matrix cumulatively, from the top or from the bottom. It has the name of one of Gorgonia's ops.
type sumOp struct{ isBackward bool }

func (op sumOp) Arity() int            { return 1 }
func (op sumOp) Type() hm.Type         { return hm.NewFnType(hm.TypeVariable('a'), hm.TypeVariable('a')) }
func (op sumOp) ReturnsPtr() bool      { return false }
func (op sumOp) CallsExtern() bool     { return false }
func (op sumOp) OverwritesInput() int  { return -1 }
func (op sumOp) WriteHash(h hash.Hash) { fmt.Fprint(h, op) }
func (op sumOp) Hashcode() uint32      { return uint32(len(op.String())) }
func (op sumOp) String() string        { return fmt.Sprint("cumulative sum ", op.isBackward) }
func (op sumOp) DiffWRT(int) []bool    { return []bool{true} }

func (op sumOp) InferShape(in ...G.DimSizer) (tensor.Shape, error) {
	return in[0].(tensor.Shape).Clone(), nil
}

func (op sumOp) SymDiff(_ G.Nodes, _, gradient *G.Node) (G.Nodes, error) {
	n, err := G.ApplyOp(sumOp{!op.isBackward}, gradient)
	return G.Nodes{n}, err
}

func (op sumOp) Do(in ...G.Value) (G.Value, error) {
	x, width := elementsOf(in[0]), in[0].Shape()[1]
	if op.isBackward {
		slices.Reverse(x)
		defer slices.Reverse(x)
	}
	for i := width; i < len(x); i++ {
		x[i] += x[i-width]
	}
	return tensor.New(tensor.WithShape(in[0].Shape()...), tensor.WithBacking(x)), nil
}

// twoResultsOp adds its operands, and its gradient writes that of the second into an Iop, as in Gorgonia's example.
type twoResultsOp struct{ sumOp }

func (op twoResultsOp) Arity() int         { return 2 }
func (op twoResultsOp) DiffWRT(int) []bool { return []bool{true, true} }

func (op twoResultsOp) Type() hm.Type {
	return hm.NewFnType(hm.TypeVariable('a'), hm.TypeVariable('a'), hm.TypeVariable('a'))
}

func (op twoResultsOp) SymDiff(in G.Nodes, _, gradient *G.Node) (G.Nodes, error) {
	second := G.Must(G.ApplyOp(G.Iop{}, in[1]))
	first, err := G.ApplyOp(twoResultsOp{sumOp{true}}, gradient, second)
	return G.Nodes{first, second}, err
}

func (op twoResultsOp) Do(in ...G.Value) (G.Value, error) {
	if !op.isBackward {
		return tensor.Add(in[0], in[1])
	}
	copy(in[1].Data().([]float64), elementsOf(in[0]))
	return G.CloneValue(in[0])
}

func TestOpMayWriteASecondResultIntoAnIop(t *testing.T) {
	adding := func(add func(x, y *G.Node) (*G.Node, error)) builder {
		return after(func(m *model, x *G.Node) (*G.Node, error) { return add(x, m.weight(batch, batch)) })
	}
	own := adding(func(x, y *G.Node) (*G.Node, error) { return G.ApplyOp(twoResultsOp{}, x, y) })
	checkDivided(t, own, batch, 1, 1)

	got, want := newModel(own).start(), newModel(adding(G.Add)).startPlain()
	for pass := range 2 {
		got.pass(t)
		want.pass(t)
		checkClose(t, fmt.Sprint("pass ", pass), got.results(), want.results(), 1e-12)
	}
}
