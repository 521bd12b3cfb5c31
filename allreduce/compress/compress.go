// Package compress sums gradients approximately, sending far fewer bytes than their size. It uses
// error feedback: the residual, the part that one step leaves out, is added to the next step.
//
// This package serves ringrun itself, and programs and adapters that sum gradients themselves.
//
// A typical use:
//
//	m, err := compress.ByName("topk:0.001")
//	err = m.Sum(ctx, comm, compress.Step{Number: steps, By: 1 / total}, gradients)
//	… update parameters by the To of each tensor …
//	m.Keep()
//
// Each method is a compressor and a row of methods: top-k in sparse.go, PowerSGD in powersgd.go, and
// lossy codecs in feedback.go, which also keeps the residuals for all. A Choice picks the method or
// codec of each step.
package compress

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
)

// A Tensor is a gradient, or another update that all peers sum.
type Tensor struct {
	Name  string
	Shape []int
	To    []float32 // receives the sum, bitwise equal on all peers
	From  []float32 // this peer's input; it is not changed, unless it is To
}

// AsMatrix presents slices as a nearly square matrix and a remainder, since compression methods do not
// compress vectors.
func AsMatrix(to, from []float32) []Tensor {
	rows := max(1, int(math.Sqrt(float64(len(to)))))
	cols := len(to) / rows
	n := rows * cols
	return []Tensor{
		{Name: "gradient", Shape: []int{rows, cols}, To: to[:n], From: from[:n]},
		{Name: "rest of the gradient", Shape: []int{len(to) - n}, To: to[n:], From: from[n:]},
	}
}

// A Step holds the parameters of one call of Method.Sum.
type Step struct {
	Number uint64  // steps completed before this one; the same on all peers
	By     float64 // factor for From; for a mean, one over the total weight of all peers
	Whole  bool    // send everything uncompressed, including the residuals
}

// A Method is a compression method, with the residuals of one peer. All peers must use the
// same method, with the same tensors in the same order.
//
// If any peer's input has an infinity or NaN, so has the sum on all peers. Such a step
// leaves the residuals as they were before it.
type Method interface {
	// Name returns the method's name with its parameters, such as "topk:0.001".
	Name() string
	// Sum sums the tensors over all peers. If it fails because a peer is lost, call it
	// again for the same step with the next communicator; it starts over. So it does if all
	// peers call it again before Keep.
	Sum(ctx context.Context, c *allreduce.Comm, s Step, tensors []Tensor) error
	// Keep commits the step: the residuals of the last Sum will be added to the next one.
	// After a Whole step they are zero, and the methods of all peers have the same state.
	Keep()
	// Missed is Keep for a peer whose Sum has failed although the other peers got the sum,
	// which includes this peer's contribution, and have completed the step.
	Missed()
	// Forget drops the residuals, for a peer that receives the state of the others.
	Forget()
}

// methods are all that ByName knows.
var methods = append([]method{
	{"topk", newTopK},
	{"powersgd", newPowerSGD},
}, throughCodecs()...)

type method struct {
	name string
	make func(*parameters) Method
}

// coarse are the codecs that round so much that a model learns well only with error feedback. The
// others round less, or without bias, and are used as plain codecs.
var coarse = []string{"int4", "onebit"}

// Names returns the names that ByName knows, with their usual parameters.
func Names() (names []string) {
	for _, m := range methods {
		names = append(names, m.make(&parameters{method: m.name}).Name())
	}
	return names
}

// ByName returns a new method for one of Names. The name may have a different first parameter,
// and further ones after commas, as in "topk:0.01,momentum=0.9".
func ByName(name string) (Method, error) {
	method, given, _ := strings.Cut(name, ":")
	for _, m := range methods {
		if m.name != method {
			continue
		}
		p := &parameters{method: method}
		if given != "" {
			p.given = strings.Split(given, ",")
		}
		made := m.make(p)
		return made, p.check()
	}
	return nil, fmt.Errorf("%w %q, there are %s", errName, name, strings.Join(Names(), ", "))
}

var errName = errors.New("compress: no method")

// Choose resolves one of Choices, except Auto. It returns the codec with which to open the
// communicator, and the method, which is nil if a plain all-reduce sums the gradients.
func Choose(name string) (allreduce.Codec, Method, error) {
	if c, err := codec.ByName(name); err == nil && !slices.Contains(coarse, name) {
		return c, nil, nil
	}
	m, err := ByName(name)
	if err != nil {
		return nil, nil, err
	}
	return allreduce.Raw, m, nil
}

// Choices returns the names of package codec, then those that only this package has, and Auto.
func Choices() []string {
	all := codec.Names()
	for _, name := range Names() {
		if !slices.Contains(all, name) {
			all = append(all, name)
		}
	}
	return append(all, Auto)
}

// Read validates a choice that a user has written, and returns its canonical form, which peers can
// compare. The text of an error is meant to follow the name of the setting.
func Read(text string) (string, error) {
	name := strings.ToLower(strings.TrimSpace(text))
	if name == Auto {
		return name, nil
	}
	_, m, err := Choose(name)
	switch {
	case errors.Is(err, errName):
		return "", fmt.Errorf("expected %s", strings.Join(Choices(), ", "))
	case err != nil:
		return "", fmt.Errorf("%q is wrong: %s", text, strings.TrimPrefix(err.Error(), "compress: "))
	case m != nil:
		return m.Name(), nil
	}
	return name, nil
}

// parameters parses the list after a method's name: the first may be a bare value, the others
// are name=value.
type parameters struct {
	method string
	given  []string
	known  []string // names that the method has asked for
	used   []string // the first, and those that differ from their defaults, as a user writes them
	err    error
}

// number returns the value of a parameter, between least and most, or usual if it is not given.
// The first call reads the parameter that may be given without a name.
func (p *parameters) number(name string, usual, least, most float64) float64 {
	first := len(p.known) == 0
	p.known = append(p.known, name)
	value, seen := usual, false
	for i, g := range p.given {
		key, text, named := strings.Cut(g, "=")
		if !named && first && i == 0 {
			key, text = name, g
		}
		if key != name {
			continue
		}
		v, err := strconv.ParseFloat(text, 64)
		if err != nil || !(v >= least && v <= most) {
			p.fail("%s is %q, expected a number from %v to %v", name, text, least, most)
			return usual
		}
		if seen {
			p.fail("%s is given twice, as %v and %v", name, value, v)
		}
		value, seen, p.given[i] = v, true, name+"="
	}
	switch text := strconv.FormatFloat(value, 'g', -1, 64); {
	case first:
		p.used = append(p.used, text)
	case value != usual:
		p.used = append(p.used, name+"="+text)
	}
	return value
}

// integer is number for a parameter without a fraction.
func (p *parameters) integer(name string, usual, least, most int) int {
	v := p.number(name, float64(usual), float64(least), float64(most))
	if v != math.Trunc(v) {
		p.fail("%s is %v, expected a whole number", name, v)
	}
	return int(v)
}

// name returns the canonical name of the method, with its parameters.
func (p *parameters) name() string {
	if len(p.used) == 0 {
		return p.method
	}
	return p.method + ":" + strings.Join(p.used, ",")
}

func (p *parameters) fail(format string, args ...any) {
	if p.err == nil {
		p.err = fmt.Errorf("compress: "+p.method+": "+format, args...)
	}
}

// check returns an error if there is a parameter that the method does not have.
func (p *parameters) check() error {
	for _, g := range p.given {
		key, _, named := strings.Cut(g, "=")
		switch {
		case named && slices.Contains(p.known, key):
		case g == "" && len(p.given) > 1:
			p.fail("there is an extra comma")
		case len(p.known) == 0:
			p.fail("no parameter %q; this method takes none", g)
		default:
			p.fail("no parameter %q; the parameters are %s", g, strings.Join(p.known, ", "))
		}
	}
	return p.err
}
