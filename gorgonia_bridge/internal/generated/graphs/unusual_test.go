package graphs

import (
	"fmt"
	"hash"
	"math"
	"slices"

	"github.com/chewxy/hm"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The ops that have no gradient, and one that the program defines.

// deadEnd adds a call that no other reads. The program reads its operand too, since gorgonia.Grad refuses a node whose only reader has
// no gradient.
func (g *generator) deadEnd(name string, x *value, build func(m *machine, x *gorgonia.Node) (*gorgonia.Node, error), eval func(x array) array) *value {
	v := g.apply(call{
		function:  name,
		isDeadEnd: true,
		isFlat:    true,
		operands:  []*value{x},
		build:     func(m *machine, in gorgonia.Nodes) (*gorgonia.Node, error) { return build(m, in[0]) },
		eval:      func(in []array) array { return eval(in[0]) },
	})
	x.isRead = true
	return v
}

func globalAverage(g *generator, x *value) {
	build := func(_ *machine, x *gorgonia.Node) (*gorgonia.Node, error) { return gorgonia.GlobalAveragePool2D(x) }
	g.deadEnd("GlobalAveragePool2D", x, build, func(x array) array { return x.mean(2, 3) })
}

// truncate converts to integers and back.
func truncate(g *generator, x *value) {
	require(sizeOf(x.shape) > 1)
	requireAll(x, func(x float64) bool { return math.Round(x) == 0 || math.Abs(x-math.Round(x)) > margin })

	build := func(_ *machine, x *gorgonia.Node) (*gorgonia.Node, error) {
		return gorgonia.ConvType(gorgonia.Must(gorgonia.ConvType(x, g.dtype, tensor.Int)), tensor.Int, g.dtype)
	}
	g.deadEnd("ConvType", x, build, func(x array) array { return x.each(math.Trunc) })
}

// diagFlat is applied to the sums of the columns of a matrix, which are terms if that has rows, or to those of its rows.
func diagFlat(g *generator, x *value) {
	x = g.reduce(sum, x, []int{g.IntN(2)})
	n := x.shape[0]
	require(n > 1 && n*n <= g.maxSize)

	build := func(_ *machine, x *gorgonia.Node) (*gorgonia.Node, error) { return gorgonia.DiagFlat(x) }
	g.deadEnd("DiagFlat", x, build, func(x array) array {
		return tabulate([]int{n, n}, func(at []int) float64 { return oneIf(at[0] == at[1]) * x.data[at[0]] })
	})
}

// at is a sum on the other machines. Gorgonia's compiler takes At for a statement, and leaves it out.
func at(g *generator, x *value) {
	var place []int
	for _, n := range x.shape {
		place = append(place, g.IntN(n))
	}
	mask := tabulate(x.shape, func(at []int) float64 { return oneIf(slices.Equal(at, place)) })

	build := func(m *machine, x *gorgonia.Node) (*gorgonia.Node, error) {
		if m.kind == takenOver {
			return gorgonia.At(x, place...)
		}
		factors := gorgonia.NodeFromAny(x.Graph(), denseOf(g.dtype, mask), gorgonia.WithName(fmt.Sprint("mask of ", x.ID())))
		return gorgonia.Sum(gorgonia.Must(gorgonia.HadamardProd(factors, x)))
	}
	g.deadEnd("At", x, build, func(x array) array { return array{data: []float64{x.at(place...)}} })
}

func identity(g *generator, x *value) {
	build := func(_ *machine, x *gorgonia.Node) (*gorgonia.Node, error) { return gorgonia.ApplyOp(gorgonia.Iop{}, x) }
	g.deadEnd("Iop", x, build, func(x array) array { return x })
}

// reverse applies an op for which package divide has no rule, and in which each row needs another.
func reverse(g *generator, x *value) {
	require(sizeOf(x.shape) > 1)
	g.apply(call{
		function: "reverse",
		operands: []*value{x},
		build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			return gorgonia.ApplyOp(reverseOp{}, in[0])
		},
		eval: func(in []array) array { return reversed(in[0]) },
	})
}

func reversed(a array) array {
	data := slices.Clone(a.data)
	slices.Reverse(data)
	return array{a.shape, data}
}

// A reverseOp reverses the order of all elements.
type reverseOp struct{}

func (reverseOp) Arity() int               { return 1 }
func (reverseOp) Type() hm.Type            { return hm.NewFnType(hm.TypeVariable('a'), hm.TypeVariable('a')) }
func (reverseOp) ReturnsPtr() bool         { return false }
func (reverseOp) CallsExtern() bool        { return false }
func (reverseOp) OverwritesInput() int     { return -1 }
func (op reverseOp) WriteHash(h hash.Hash) { fmt.Fprint(h, op) }
func (reverseOp) Hashcode() uint32         { return 1 }
func (reverseOp) String() string           { return "reverse" }
func (reverseOp) DiffWRT(int) []bool       { return []bool{true} }

func (reverseOp) InferShape(in ...gorgonia.DimSizer) (tensor.Shape, error) {
	return in[0].(tensor.Shape).Clone(), nil
}

func (op reverseOp) SymDiff(_ gorgonia.Nodes, _, gradient *gorgonia.Node) (gorgonia.Nodes, error) {
	n, err := gorgonia.ApplyOp(op, gradient)
	return gorgonia.Nodes{n}, err
}

func (reverseOp) Do(in ...gorgonia.Value) (gorgonia.Value, error) {
	return denseOf(in[0].Dtype(), reversed(arrayOf(in[0]))), nil
}
