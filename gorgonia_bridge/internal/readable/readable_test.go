package readable

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

const rows = 100

// A network has the nodes about which a test asks.
type network struct {
	graph         *G.ExprGraph
	weights       G.Nodes
	shown, hidden G.Nodes
}

func (n *network) input(shape ...int) *G.Node {
	return G.NewTensor(n.graph, G.Float64, len(shape), G.WithShape(shape...), G.WithName(fmt.Sprint("v", len(n.graph.AllNodes()))))
}

func (n *network) weight(shape ...int) *G.Node {
	n.weights = append(n.weights, n.input(shape...))
	return n.weights[len(n.weights)-1]
}

func (n *network) show(x *G.Node, err error) *G.Node {
	n.shown = append(n.shown, G.Must(x, err))
	return x
}

func (n *network) hide(x *G.Node, err error) *G.Node {
	n.hidden = append(n.hidden, G.Must(x, err))
	return x
}

func (n *network) dense(x *G.Node, width int) (*G.Node, error) {
	return G.BroadcastAdd(G.Must(G.Mul(x, n.weight(x.Shape()[1], width))), n.weight(1, width), nil, []byte{0})
}

func (n *network) layer(x *G.Node, width int) *G.Node {
	return n.hide(G.Tanh(n.hide(n.dense(x, width))))
}

func (n *network) compare(y, labels *G.Node) *G.Node {
	return n.show(G.Mean(n.hide(G.Square(n.hide(G.Sub(y, labels))))))
}

func (n *network) fit(y *G.Node) *G.Node { return n.compare(y, n.input(y.Shape()...)) }

func sorted(g *G.ExprGraph) G.Nodes {
	nodes, err := G.Sort(g)
	if err != nil {
		panic(err)
	}
	slices.Reverse(nodes)
	return nodes
}

func TestWhatATrainingPassLeavesReadable(t *testing.T) {
	for name, build := range map[string]func(n *network) *G.Node{
		"a classifier": func(n *network) *G.Node {
			scores := n.show(n.dense(n.layer(n.input(rows, 784), 8), 10))
			n.show(G.SoftMax(scores))
			n.show(G.Tanh(scores))
			return n.fit(n.show(G.Sigmoid(scores)))
		},
		"more classes than features": func(n *network) *G.Node { return n.fit(n.show(n.dense(n.layer(n.input(rows, 2), 5), 64))) },
		"a thousand classes":         func(n *network) *G.Node { return n.fit(n.show(n.dense(n.layer(n.input(rows, 3072), 5), 1000))) },
		"two heads": func(n *network) *G.Node {
			x := n.layer(n.input(rows, 4), 5)
			return n.show(G.Add(n.fit(n.show(n.dense(x, 3))), n.fit(n.show(G.Mul(x, n.weight(5))))))
		},
		"a frozen last layer": func(n *network) *G.Node {
			product := n.show(G.Mul(n.layer(n.input(rows, 4), 5), n.input(5, 3)))
			return n.fit(n.show(G.BroadcastAdd(product, n.input(1, 3), nil, []byte{0})))
		},
		"rows in columns": func(n *network) *G.Node {
			x := n.hide(G.Mul(n.weight(5, 2), n.input(2, rows)))
			return n.fit(n.show(G.Sigmoid(n.show(G.Mul(n.weight(3, 5), x)))))
		},
		"a convolution and a mean": func(n *network) *G.Node {
			ones := []int{1, 1}
			maps := n.hide(G.Conv2d(n.input(rows, 1, 12, 12), n.weight(10, 1, 3, 3), tensor.Shape{3, 3}, ones, ones, ones))
			return n.fit(n.show(G.Mean(maps, 2, 3)))
		},
		"a line": func(n *network) *G.Node {
			return n.fit(n.show(G.Add(G.Must(G.Mul(n.input(rows), n.weight())), n.weight())))
		},
		"a recommender": func(n *network) *G.Node {
			lookUp := func(name string) *G.Node {
				return n.hide(G.ByIndices(n.weight(500, 16), G.NewVector(n.graph, tensor.Int, G.WithShape(rows), G.WithName(name)), 0))
			}
			return n.fit(n.show(G.Sum(n.hide(G.HadamardProd(lookUp("users"), lookUp("items"))), 1)))
		},

		"an autoencoder": func(n *network) *G.Node {
			x := n.input(rows, 784)
			code := n.layer(x, 8)
			n.hide(G.Square(code))
			return n.compare(n.hide(G.Ravel(n.layer(code, 784))), G.Must(G.Ravel(x)))
		},
		"a language model": func(n *network) *G.Node {
			x := n.hide(G.ByIndices(n.weight(65, 128), G.NewVector(n.graph, tensor.Int, G.WithShape(rows*8), G.WithName("tokens")), 0))
			return n.fit(n.hide(G.LogSoftMax(n.hide(n.dense(x, 65)))))
		},
		"a penalty": func(n *network) *G.Node {
			cost := n.fit(n.show(n.dense(n.input(rows, 4), 3)))
			return n.show(G.Add(cost, n.show(G.Sum(n.hide(G.Mul(G.Must(G.Transpose(n.weights[0])), n.weights[0]))))))
		},
		"Read": func(n *network) *G.Node {
			x := n.show(n.dense(n.input(rows, 4), 300))
			G.Read(x, new(G.Value))
			return n.fit(n.layer(x, 300))
		},
	} {
		n := &network{graph: G.NewGraph()}
		gradients, err := G.Grad(build(n), n.weights...)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		norm := n.show(G.Sqrt(n.show(G.Sum(n.hide(G.Square(gradients[0]))))))
		if n.weights[0].IsScalar() {
			n.hidden = n.hidden[:len(n.hidden)-1]
		}

		rule := For(sorted(n.graph))
		for _, x := range slices.Concat(n.shown, n.weights, gradients, G.Nodes{norm}) {
			if !rule.IsReadable(x) {
				t.Errorf("%s: %v of the shape %v is hidden", name, x, x.Shape())
			}
		}
		for _, x := range n.hidden {
			if rule.IsReadable(x) {
				t.Errorf("%s: %v of the shape %v is readable", name, x, x.Shape())
			}
		}
	}
}

// Gorgonia differentiates by a constant factor too, which would cost a product and a sum of the whole tensor.
func TestScalarsThatNoProgramReachesAreHidden(t *testing.T) {
	n := &network{graph: G.NewGraph()}
	cost := n.fit(G.Must(G.Mul(n.layer(n.input(rows, 4), 300), G.NewConstant(0.5))))
	built := len(n.graph.AllNodes())
	if _, err := G.Grad(cost, n.weights...); err != nil {
		t.Fatal(err)
	}

	rule, sums := For(sorted(n.graph)), 0
	for _, x := range n.graph.AllNodes()[built:] {
		if x.IsScalar() && strings.HasPrefix(x.Name(), "Σ") {
			if sums++; rule.IsReadable(x) {
				t.Errorf("%v is readable", x)
			}
		}
	}
	if sums != 1 {
		t.Errorf("Grad has added %d sums that are scalars, want 1", sums)
	}
}

func TestStandInRefusesWithTheRemedy(t *testing.T) {
	n := &network{graph: G.NewGraph()}
	x := n.layer(n.input(rows, 4), 5)
	G.WithName("codes")(x)
	if _, err := G.Grad(n.fit(x), n.weights...); err != nil {
		t.Fatal(err)
	}
	StandIn(x).Hide()
	StandIn(x.Deriv()).Hide()

	v := x.Value()
	if !v.Shape().Eq(tensor.Shape{rows, 5}) || v.Size() != rows*5 || v.Dtype() != G.Float64 {
		t.Errorf("it has the shape %v, the size %d and the type %v", v.Shape(), v.Size(), v.Dtype())
	}

	gradient, _ := x.Grad()
	for name, use := range map[string]func(){
		"Print":      func() { panic(fmt.Sprintf("%1.3f", v)) },
		"Data":       func() { v.Data() },
		"CloneValue": func() { _, _ = G.CloneValue(v) },
		"Copy":       func() { _, _ = G.Copy(tensor.Ones(G.Float64, rows, 5), v) },
		"Argmax":     func() { _, _ = tensor.Argmax(v.(tensor.Tensor), 1) },
		"Add":        func() { _, _ = tensor.Add(tensor.Ones(G.Float64, rows, 5), v) },
		"At":         func() { _, _ = v.(tensor.Tensor).At(0, 0) },
		"Slice":      func() { _, _ = v.(tensor.Tensor).Slice(G.S(0)) },
		"Grad":       func() { gradient.Data() },
	} {
		if got := panicOf(use); !strings.Contains(got, "codes") || !strings.Contains(got, "gorgonia.Read") {
			t.Errorf("%s: the message is %q, want the node and the remedy", name, got)
		}
	}

	if got := panicOf(func() { _ = v.(*tensor.Dense) }); !strings.Contains(got, "OnlyThroughGorgoniaRead") {
		t.Errorf("a type assertion fails with %q", got)
	}
}

func panicOf(f func()) (message string) {
	defer func() { message = fmt.Sprint(recover()) }()
	f()
	return ""
}
