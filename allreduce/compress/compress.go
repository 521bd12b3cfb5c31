// Package compress sums gradients approximately, with far fewer bytes than they have. What
// a method leaves out of one step, the residual, it adds to the next.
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

// A Tensor is a gradient, or another difference that all peers sum.
type Tensor struct {
	Name  string
	Shape []int
	To    []float32 // gets the sum of all peers, the same bits on each
	From  []float32 // this peer's part, which stays as it is; it may be To
}

// A Step says how tensors are summed.
type Step struct {
	Number uint64  // steps that all peers have made before this one
	By     float64 // From counts so many times: for a mean, one over how much all peers have learned
	Whole  bool    // nothing is left out, and what was left out before comes, too
}

// A Method belongs to one peer, and remembers what it has left out. All peers use the
// same one, with the same tensors in the same order.
//
// Where a number of any peer is not finite, so are numbers of the sum on all peers. Such a
// step leaves out nothing new: what was left out before stays for the next one.
type Method interface {
	// Name is what a user calls it, with its parameter: "topk:0.001".
	Name() string
	// Sum sums tensors. When it fails because a peer is lost it is called again for
	// the same step, with the next communicator, and begins anew.
	Sum(ctx context.Context, c *allreduce.Comm, s Step, tensors []Tensor) error
	// Keep ends the step: what the last Sum has left out is added to the next one.
	// After a Whole step there is nothing, and all peers' methods are alike.
	Keep()
	// Missed is Keep for a peer whose Sum has failed because another was lost, when the rest had
	// the sum already and have ended the step: what this peer gave is in it.
	Missed()
	// Forget drops what was left out, for a peer that gets the state of the others.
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

// ByName returns a new method: one of Names, maybe with another parameter, and others after
// commas, as in "topk:0.01,momentum=0.9".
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

// Choose returns how gradients are summed, for one of Choices: with which codec a communicator
// is opened, and by which method, nil if it is an all-reduce.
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

// Read returns the canonical form of a choice that a user has written, which peers can compare. The
// text of an error is meant to follow the name of the setting.
func Read(text string) (string, error) {
	name := strings.ToLower(strings.TrimSpace(text))
	if name == Auto {
		return name, nil
	}
	_, m, err := Choose(name)
	switch {
	case errors.Is(err, errName):
		return "", fmt.Errorf("want %s", strings.Join(Choices(), ", "))
	case err != nil:
		return "", fmt.Errorf("%q is wrong: %s", text, strings.TrimPrefix(err.Error(), "compress: "))
	case m != nil:
		return m.Name(), nil
	}
	return name, nil
}

// parameters are what follows the name of a method: the first without a name, others as
// name=value.
type parameters struct {
	method string
	given  []string
	known  []string // what the method has asked for
	used   []string // the first, and those that differ from their defaults, as a user writes them
	err    error
}

// number returns a parameter, usual if it is not given. The first call is for the one without a
// name.
func (p *parameters) number(name string, usual, least, most float64) float64 {
	first := len(p.known) == 0
	p.known = append(p.known, name)
	value := usual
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
			p.fail("%s is %q, want a number from %v to %v", name, text, least, most)
			return usual
		}
		value, p.given[i] = v, name+"="
	}
	switch text := strconv.FormatFloat(value, 'g', -1, 64); {
	case first:
		p.used = append(p.used, text)
	case value != usual:
		p.used = append(p.used, name+"="+text)
	}
	return value
}

// whole is number for one without a fraction.
func (p *parameters) whole(name string, usual, least, most int) int {
	v := p.number(name, float64(usual), float64(least), float64(most))
	if v != math.Trunc(v) {
		p.fail("%s is %v, want a whole number", name, v)
	}
	return int(v)
}

// name returns what a user calls the method.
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
		case len(p.known) == 0:
			p.fail("no parameter %q, there are none", g)
		default:
			p.fail("no parameter %q, there are %s", g, strings.Join(p.known, ", "))
		}
	}
	return p.err
}
