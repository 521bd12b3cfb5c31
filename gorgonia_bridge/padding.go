package bridge

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	gonum "gonum.org/v1/gonum/graph"
	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/readable"
)

// This file finds padding that a model learns as if it were samples. It looks at the last dense layer.

// maxPaddedPasses limits that check. The first passes may not show padding: rows of zeros cause no error without a bias.
const maxPaddedPasses = 8

// checkPadding returns an error if the rows after the samples of a short shard are certain to change a weight. If they only
// have a gradient, it warns.
func (b *Bridge) checkPadding(shard elastic.Shard) error {
	m := &b.mistakes
	if len(shard.Samples) == shard.Rows || m.paddedPasses >= maxPaddedPasses {
		return nil
	}
	m.paddedPasses++

	product := lastProducts(b.model.params)[shard.Rows]
	if product == nil {
		return nil
	}
	gradient := product.Deriv().Value()
	if readable.IsStandIn(gradient) && b.hook.peeks[product.Deriv()] != nil {
		gradient = *b.hook.peeks[product.Deriv()]
	}
	if !hasNonzeroPadding(gradient, shard) {
		return nil
	}

	m.paddedPasses = maxPaddedPasses
	message := func(effect string) string {
		return fmt.Sprintf("bridge: a shard has %d samples for the graph's %d rows, and the padding rows have a gradient, so the model %s them as samples: "+
			"multiply the loss of each row by a mask that is 0 for padding, or use a number of samples that is a multiple of %[2]d", len(shard.Samples), shard.Rows, effect)
	}
	if b.learnsPadding(product, shard) {
		return errors.New(message("learns"))
	}
	b.group.Warn(message("may learn"))
	return nil
}

func hasNonzeroPadding(v gorgonia.Value, shard elastic.Shard) bool {
	x, err := graph.ElementsOf(v)
	return err == nil && !graph.IsZero(x.Part(x.Len()/shard.Rows*len(shard.Samples), x.Len()))
}

// learnsPadding reports whether the gradient of a product's padding rows is certain to reach a weight.
func (b *Bridge) learnsPadding(product *gorgonia.Node, shard elastic.Shard) bool {
	g := product.Graph()
	params := graph.NodesOf(b.model.params)
	operands := nodesOf(g.From(product.ID()))
	left, weights := operands[0], operands[1]

	// The number of rows alone could be a coincidence.
	isPaddedInput := func(n *gorgonia.Node) bool {
		if !n.IsVar() || slices.Contains(params, n) || n.Value() == nil || n.Dims() == 0 || n.Shape()[0] != shard.Rows {
			return false
		}
		all := graph.BytesOf(n.Value())
		return !slices.ContainsFunc(all[len(all)/shard.Rows*len(shard.Samples):], func(x byte) bool { return x != 0 })
	}
	if !slices.Contains(params, weights) || !reaches(left, g.From, isPaddedInput) {
		return false
	}

	// Batch norm gives a gradient to masked rows too. If the weights are used twice, as for a pair, the gradients may cancel.
	isNorm := func(n *gorgonia.Node) bool {
		_, is := n.Op().(*gorgonia.BatchNormOp)
		return is
	}
	isOtherUse := func(n *gorgonia.Node) bool { return n != product && n.Deriv() != nil }
	if reaches(product, g.To, isNorm) || slices.ContainsFunc(nodesOf(g.To(weights.ID())), isOtherUse) {
		return false
	}

	// The left operand may have zeros in those rows, which change no weight of the product. But they change its bias.
	return hasBias(product, params)
}

// hasBias reports whether one of the parameters is added to each row of a product.
func hasBias(product *gorgonia.Node, params gorgonia.Nodes) bool {
	g := product.Graph()
	for _, user := range nodesOf(g.To(product.ID())) {
		if !strings.HasPrefix(user.Op().String(), "+") {
			continue
		}

		// Broadcasting reshapes and repeats its first operand.
		for _, term := range nodesOf(g.From(user.ID())) {
			for term != product && !term.IsVar() && g.From(term.ID()).Len() > 0 {
				term = nodesOf(g.From(term.ID()))[0]
			}
			if slices.Contains(params, term) && term.Shape().TotalSize() == product.Shape().TotalSize()/product.Shape()[0] {
				return true
			}
		}
	}
	return false
}

// lastProducts returns, for each number of rows, the last node that multiplies such a matrix by a parameter.
func lastProducts(params []graph.Param) map[int]*gorgonia.Node {
	byRows := make(map[int]*gorgonia.Node)
	for _, p := range params {
		for users := p.Node.Graph().To(p.Node.ID()); users.Next(); {
			n := users.Node().(*gorgonia.Node)
			isProduct := fmt.Sprintf("%T", n.Op()) == "gorgonia.linAlgBinOp" && n.Deriv() != nil && n.Dims() > 0 && !p.Scalar()
			if !isProduct || !slices.Equal(n.Shape()[1:], p.Shape[1:]) {
				continue
			}
			if last := byRows[n.Shape()[0]]; last == nil || n.ID() > last.ID() {
				byRows[n.Shape()[0]] = n
			}
		}
	}
	return byRows
}

// reaches reports whether a node, or one that the edges lead to from there, is wanted.
func reaches(from *gorgonia.Node, edges func(id int64) gonum.Nodes, isWanted func(*gorgonia.Node) bool) bool {
	seen := map[*gorgonia.Node]bool{from: true}
	for todo := (gorgonia.Nodes{from}); len(todo) > 0; todo = todo[1:] {
		if isWanted(todo[0]) {
			return true
		}
		for _, n := range nodesOf(edges(todo[0].ID())) {
			if !seen[n] {
				seen[n] = true
				todo = append(todo, n)
			}
		}
	}
	return false
}

func nodesOf(all gonum.Nodes) (nodes gorgonia.Nodes) {
	for all.Next() {
		nodes = append(nodes, all.Node().(*gorgonia.Node))
	}
	return nodes
}
