package graphs

import (
	"fmt"
	"slices"
	"strings"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/blocking"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide/dividetest"
)

// A graph describes a Gorgonia graph and what a program does with it. Each machine builds nodes of its own from it.
type graph struct {
	dtype  tensor.Dtype
	values []*value // operands come before their readers
	loss   *value   // nil if the graph is not differentiated
	passes []pass

	// watchesInf gives the machine the option WithInfWatch, with which it runs each instruction by itself.
	watchesInf bool

	// startsEmpty leaves the inputs without a value until the first pass.
	startsEmpty bool

	// isAlsoRefitted adds a run on a machine to which blas.Refit is applied, as Bridge.VM does.
	isAlsoRefitted bool

	// isAlsoSet adds runs with gorgonia.Set in the graph, which all our machines must refuse. hasSet marks those.
	isAlsoSet, hasSet bool

	// peers is the size of the group that divides the passes.
	peers int

	// blocking has the sizes by which the compiler cuts chains.
	blocking blocking.Sizes
}

// A pass has what the program does around one call of RunAll.
type pass struct {
	// accumulates leaves the gradients of the previous pass in place. Otherwise the program zeroes them.
	accumulates bool

	// attempts are those of the group, of which only the last succeeds. Without any, each peer computes alone.
	attempts []dividetest.Attempt
}

// A value is a leaf of the graph, or the result of a call.
type value struct {
	name  string
	role  role
	shape []int
	want  []array // for each pass: the numbers of a leaf, or those that the reference computes

	// These fields are for a result.
	call
	op string // the entry of the table that has ended with this call, if any

	// isInspected is set if the program looks at the gradient of a result, and isGradientRead if it names that in gorgonia.Read.
	isInspected, isGradientRead bool

	// isRead is set if the graph copies the value with gorgonia.Read.
	isRead bool

	// feeds has an element for each pass, if the value is an input, a weight or indices.
	feeds []feed

	// gradient is how the program gets the gradient of a weight.
	gradient gradientKind
}

type role string

const (
	input    role = "input"
	weight   role = "weight"
	constant role = "constant"
	indices  role = "indices"
	result   role = "result"
)

type gradientKind string

const (
	noGradient gradientKind = ""
	unbound    gradientKind = "not given to the machine"
	bound      gradientKind = "given to the machine"
	supplied   gradientKind = "given to the machine, with WithGrad"
)

// A feed is how a leaf gets its numbers for a pass. Most are the layout of a new tensor, which the program gives to Let.
type feed string

const (
	whole      feed = "whole"
	rows       feed = "rows"       // a range of the first axis
	columns    feed = "columns"    // a range of the last axis
	stepped    feed = "stepped"    // every second index of the last axis
	transposed feed = "transposed" // after Dense.T, which moves no element
	inPlace    feed = "in place"   // no Let: the program overwrites the tensor of the previous pass
)

// A call applies one of Gorgonia's functions.
type call struct {
	function string
	operands []*value

	// options are the arguments that are no nodes. They are printed, and traps look at them.
	options []any

	// build adds the call to a Gorgonia graph, and eval is the reference.
	build func(m *machine, in gorgonia.Nodes) (*gorgonia.Node, error)
	eval  func(in []array) array

	// isFlat is set if no gradient passes through the call, as for a comparison.
	isFlat bool

	// hasWrongGradient is set if the gradient is wrong, or fails, on both machines. No weight is then trained through the call.
	hasWrongGradient bool

	// isElementwise is set if the call or its gradient may overwrite an operand.
	isElementwise bool

	// isDeadEnd is set if Gorgonia cannot differentiate a graph in which the loss depends on the call.
	isDeadEnd bool

	// isRandom is set if the call has random numbers. They depend on how many such calls come before it.
	isRandom bool

	// statistics is the reference for the running mean and variance of batch norm after a pass, or nil.
	statistics func(pass int) array
}

func (c call) String() string {
	var arguments []string
	for _, v := range c.operands {
		arguments = append(arguments, v.name)
	}
	for _, option := range c.options {
		arguments = append(arguments, fmt.Sprint(option))
	}
	return fmt.Sprintf("%s(%s)", c.function, strings.Join(arguments, ", "))
}

func (v *value) String() string {
	text := fmt.Sprintf("%-4s %-14s ", v.name, fmt.Sprint(v.shape))
	switch {
	case v.role == result:
		text += v.call.String()
	case v.role == constant:
		text += fmt.Sprintf("constant %.3g", v.want[0].data[:min(4, sizeOf(v.shape))])
	default:
		text += fmt.Sprintf("%s %q", v.role, v.feeds)
	}

	if v.gradient != noGradient {
		text += "; " + string(v.gradient)
	}
	if v.isRead {
		text += "; Read"
	}
	if v.isInspected {
		text += "; Grad"
	}
	if v.isGradientRead {
		text += " with Read"
	}
	return text
}

func (g *graph) String() string {
	lines := []string{fmt.Sprintf("%v, %d peers, passes %+v, WithInfWatch %t, %+v", g.dtype, g.peers, g.passes, g.watchesInf, g.blocking)}
	for _, v := range g.values {
		lines = append(lines, v.String())
	}
	if g.loss != nil {
		lines = append(lines, "the loss is "+g.loss.name)
	}
	return strings.Join(lines, "\n")
}

func (g *graph) hasFirstValue(v *value) bool {
	return isWeight(v) || (v.feeds != nil && !g.startsEmpty)
}

func (g *graph) readersOf(v *value) []*value {
	return where(g.values, func(r *value) bool { return slices.Contains(r.operands, v) })
}

// sourcesOf returns v and the values from which it is computed, through calls that satisfy passes.
func (g *graph) sourcesOf(v *value, passes func(*value) bool) map[*value]bool {
	sources := map[*value]bool{v: true}
	for _, r := range slices.Backward(g.values) {
		if !sources[r] || !passes(r) {
			continue
		}
		for _, operand := range r.operands {
			sources[operand] = true
		}
	}
	return sources
}

// anySource reports whether v, or a value from which it is computed through calls that satisfy passes, satisfies isWanted.
func (g *graph) anySource(v *value, passes, isWanted func(*value) bool) bool {
	sources := g.sourcesOf(v, passes)
	return slices.ContainsFunc(g.values, func(x *value) bool { return sources[x] && isWanted(x) })
}

// trainable returns the weights for which the loss has a gradient that is right.
func (g *graph) trainable() []*value {
	weights := g.sourcesOf(g.loss, hasSlope)
	for _, v := range where(g.values, func(v *value) bool { return weights[v] && v.hasWrongGradient }) {
		for source := range g.sourcesOf(v, hasSlope) {
			delete(weights, source)
		}
	}
	return where(g.values, func(v *value) bool { return weights[v] && isWeight(v) })
}

// isDifferentiated reports whether the backward pass computes the gradient of v.
func (g *graph) isDifferentiated(v *value) bool {
	return g.sourcesOf(g.loss, hasSlope)[v] && g.anySource(v, hasSlope, isTrained)
}

func isAny(*value) bool       { return true }
func hasSlope(v *value) bool  { return !v.isFlat }
func isResult(v *value) bool  { return v.role == result }
func isWeight(v *value) bool  { return v.role == weight }
func isTrained(v *value) bool { return v.gradient != noGradient }

func where[T any](all []T, isWanted func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(x T) bool { return !isWanted(x) })
}

// lossWith evaluates the loss of a pass with other numbers for one weight.
func (g *graph) lossWith(pass int, w *value, numbers array) float64 {
	changed := map[*value]array{w: numbers}
	for _, v := range g.values {
		if !slices.ContainsFunc(v.operands, func(x *value) bool { return changed[x].data != nil }) {
			continue
		}

		in := wantsOf(v.operands, pass)
		for i, x := range v.operands {
			if a, isChanged := changed[x]; isChanged {
				in[i] = a
			}
		}
		changed[v] = v.eval(in)
	}
	return changed[g.loss].data[0]
}

func wantsOf(values []*value, pass int) []array {
	var all []array
	for _, v := range values {
		all = append(all, v.want[pass])
	}
	return all
}
