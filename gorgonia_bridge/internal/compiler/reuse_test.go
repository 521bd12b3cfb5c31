package compiler

import (
	"slices"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
)

// A classifier has a penalty on its weights.
type classifier struct {
	*trial
	hidden, scores, penalty *gorgonia.Node
}

func newClassifier(t *testing.T) *classifier {
	c := new(classifier)
	r, err := buildTrial(tensor.Float64, func(r *trial) *gorgonia.Node {
		x, first, second := r.input(100, 4), r.input(4, 1000), r.input(1000, 3)
		c.hidden = must(gorgonia.Square(must(gorgonia.Mul(x, first))))
		c.scores = must(gorgonia.Mul(c.hidden, second))
		c.penalty = must(gorgonia.Cube(first))
		return must(gorgonia.Add(must(gorgonia.Mean(must(gorgonia.Cube(c.scores)))), must(gorgonia.Mean(c.penalty))))
	})
	if err != nil {
		t.Fatal(err)
	}

	c.trial = r
	r.vm = gorgonia.NewTapeMachine(r.graph, gorgonia.BindDualValues(r.inputs[1:]...), gorgonia.WithEngine(engine.Engine{}))
	if err := Refit(r.vm, nil); err != nil {
		t.Fatal(err)
	}
	return c
}

// overwrites keeps the value of a node through some passes, and reports whether it has changed.
func (c *classifier) overwrites(t *testing.T, n *gorgonia.Node) bool {
	c.pass(t)
	value := n.Value()
	before := floats(value)
	for range 4 {
		c.pass(t)
	}
	return !slices.Equal(floats(value), before)
}

func TestOutputsMayBeKeptFromAnyPass(t *testing.T) {
	c := newClassifier(t)
	for range 5 {
		c.pass(t)
	}

	if c.overwrites(t, c.scores) {
		t.Error("a later pass has overwritten the scores")
	}
	if !c.overwrites(t, c.hidden) {
		t.Error("the hidden layer has new memory in every pass")
	}
	for range 2 {
		before := c.penalty.Value().Uintptr()
		c.pass(t)
		if c.penalty.Value().Uintptr() != before {
			t.Error("the penalty has new memory in every pass")
		}
	}
}
