package readable

import (
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// The predictions are the output of the last layer and what follows from it before the labels come in, if that has at most 64
// numbers for each row, or fewer numbers than the largest input.
//
// A layer is a matrix product or a convolution. In a model without one, the predictions have one number for each row.
//
// Peers exchange the predictions in each step. So the rule leaves out the reconstruction of an autoencoder and the scores of a
// language model, which are as large as their targets.

// mostColumns is the width up to which any layer yields predictions.
const mostColumns = 64

type predictionFacts struct {
	// These are set if the node depends on a variable with a gradient, and on a tensor without one.
	hasWeights, hasInputs bool
	// source is one of the variables on which it depends, and isMixed is set if there are several.
	source  *gorgonia.Node
	isMixed bool

	isLayer bool
	// feedsLayer is set if a layer depends on the node and leads to the cost. feedsBackward is set if the backward pass does.
	feedsLayer, feedsBackward bool

	// rows counts those of the last layer, if the node follows from that. hasLabels is set from the labels on.
	rows      int
	hasLabels bool
}

func (r Rule) markPredictions(nodes gorgonia.Nodes) {
	largestInput, hasLayers := 0, false
	for _, n := range nodes {
		f := r.findSources(n)
		hasLayers = hasLayers || f.isLayer
		if n.IsVar() && !f.isDifferentiated {
			largestInput = max(largestInput, n.DataSize())
		}
	}
	r.findReaders(nodes)

	for _, n := range nodes {
		f := r.facts[n]
		if f.isBackward || f.feedsLayer || f.kind == "readOp" || f.kind == "letOp" || f.kind == "sizeOp" {
			continue
		}
		r.follow(n)

		// A repeat is a part of a broadcast. What only the backward pass needs is a factor of a gradient.
		isBuilt := f.kind != "repeatOp" && (f.isDifferentiated || !f.feedsBackward)
		switch size := n.DataSize(); {
		case f.hasLabels || !isBuilt || n.Dims() == 0:
		case hasLayers:
			f.isReadable = f.isReadable || (f.rows > 0 && (size <= mostColumns*f.rows || size < largestInput))
		default:
			f.isReadable = f.isReadable || (f.hasWeights && f.hasInputs && size == n.Shape()[0])
		}
	}
}

// findSources notes on what a node depends, and whether it is a layer.
func (r Rule) findSources(n *gorgonia.Node) *facts {
	f := r.facts[n]
	switch {
	case f.kind == "sizeOp":
		return f
	case n.IsVar() || f.kind == "constantTensor" || f.kind == "randomOp":
		f.source = n
		f.hasWeights = f.isDifferentiated
		f.hasInputs = !f.isDifferentiated && !n.IsScalar()
	}

	for _, operand := range unexported.Operands(n) {
		x := r.facts[operand]
		f.hasWeights = f.hasWeights || x.hasWeights
		f.hasInputs = f.hasInputs || x.hasInputs
		if f.source == nil {
			f.source = x.source
		}
		f.isMixed = f.isMixed || x.isMixed || (x.source != nil && x.source != f.source)
	}

	// The product of a weight with itself is a penalty.
	f.isLayer = !f.isBackward && f.isMixed && endsLayer(n, f.kind)
	return f
}

func endsLayer(n *gorgonia.Node, kind string) bool {
	switch kind {
	case "linAlgBinOp", "tensordotOp":
		return !n.IsScalar() && !unexported.IsOfConvolution(n)
	case "transposeOp":
		return unexported.IsOfConvolution(n)
	}
	return kind == "convOp"
}

// findReaders notes what depends on each node.
func (r Rule) findReaders(nodes gorgonia.Nodes) {
	for _, n := range slices.Backward(nodes) {
		f := r.facts[n]
		if f.kind == "sizeOp" {
			continue
		}
		for _, operand := range unexported.Operands(n) {
			x := r.facts[operand]
			x.feedsLayer = x.feedsLayer || f.feedsLayer || (f.isLayer && f.isDifferentiated)
			x.feedsBackward = x.feedsBackward || f.feedsBackward || f.isBackward
		}
	}
}

// follow notes whether a node follows from the last layer, and whether the labels have come in.
func (r Rule) follow(n *gorgonia.Node) {
	f, operands := r.facts[n], unexported.Operands(n)
	if f.isLayer {
		f.rows = n.Shape()[0]
		if left := r.facts[operands[0]]; n.Dims() == 2 && left.hasWeights && !left.hasInputs && r.facts[operands[1]].hasInputs {
			f.rows = n.Shape()[1]
		}
		return
	}

	isOutput, meetsInput := false, false
	for _, operand := range operands {
		x := r.facts[operand]
		f.rows = max(f.rows, x.rows)
		f.hasLabels = f.hasLabels || x.hasLabels
		isOutput = isOutput || x.rows > 0 || (x.hasWeights && x.hasInputs)

		// A repeat is a frozen bias or the like.
		meetsInput = meetsInput || (x.hasInputs && !x.hasWeights && x.rows == 0 && x.kind != "repeatOp")
	}
	f.hasLabels = f.hasLabels || (isOutput && meetsInput)
}
