// Package methods trains one small model by each method of distributed training, on a simulated cluster. The
// gradients are real; the time is that of package sim, in which the small model stands for one of any size.
//
// A method is a type with the function train, in a file with its kin, and a row of the table in this file. run.go has
// what they build on, task.go the model and its data, and advice.go compares the results.
package methods

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/membership/input"
)

// A method starts the processes that train the workers of a run.
type method interface{ train(r *run) }

// A row describes a method and its control: the same method without its idea. TestBars holds each method to what
// its authors claim, and checks that the control fails that.
type row struct {
	name            string // with a colon and the default of its parameter N, if it has one
	about           string
	options         string // of ringrun; "": ringrun does not train this way
	method, control method
	without         string // what the control lacks
}

// table lists the methods, for a parameter of n. Of those that ringrun has, the simpler ones come first.
func table(n int) []row {
	return []row{
		{"ring", "all-reduce during the backward pass; shares follow speed", "no option", ringSGD{bySpeed: true}, ringSGD{plain: true}, "overlap and shares"},
		{"one-peer", "only the fastest peer trains", "-n 1", alone{}, nil, ""},
		{"even", "like ring, but every peer gets the same number of samples", "-shares even", ringSGD{}, ringSGD{plain: true}, "overlap"},
		{"local:16", "N local steps, then the mean of the weights", "-local N", localSGD{steps: n}, localSGD{steps: n, apart: true}, "the mean"},
		{"diloco:50", "N local steps of AdamW, then an outer step", "-local N -outer nesterov", localSGD{steps: n, adam: true, outer: true}, localSGD{steps: n, adam: true}, "outer momentum"},
		{"diloco-int8:50", "like diloco, but sent in 8 bits", "-local N -outer nesterov -codec int8", localSGD{steps: n, adam: true, outer: true, codec: "int8"}, nil, ""},
		{"backup:1", "a step drops its N slowest peers", "", backup{n}, backup{0}, "dropping"},
		{"delayed", "gradients are applied one step late", "", delayed{}, ringSGD{}, "the delay"},
		{"adasum", "orthogonal updates add, parallel ones are averaged", "", adasum{}, adasum{average: true}, "adding"},
		{"tree", "all-reduce by two binary trees", "", trees{}, trees{single: true}, "the second tree"},
		{"server", "one parameter server, on the first peer's host", "", server{}, nil, ""},
		{"sharded", "a shard of the server on every host", "", server{sharded: true}, server{}, "shards"},
		{"downpour", "asynchronous pushes to a server with AdaGrad", "", downpour{}, downpour{bounded: true}, "asynchrony"},
		{"ssp:3", "the same; no peer is more than N steps ahead", "", downpour{bounded: true, ahead: n}, downpour{}, "the bound"},
		{"easgd:4", "an elastic pull to a centre, every N passes", "", elastic{period: n}, elastic{period: n, slack: true}, "the pull"},
		{"groups:4", "rings of peers of like speed, with easgd between them", "", elastic{period: n, grouped: true}, ringSGD{}, "grouping"},
		{"push-sum", "each peer pushes half of its weights to another (SGP)", "", pushSum{}, pushSum{unweighted: true}, "its mass"},
		{"gossip", "random pairs average their weights (AD-PSGD)", "", pairwise{}, pairwise{apart: true}, "averaging"},
		{"netmax", "a peer pulls weights, mostly over its fast links", "", netMax{}, netMax{uniform: true}, "preferring them"},
	}
}

// codecs are those that Names lists; Parse takes any.
var codecs = []string{"half", "int8", "int4", "powersgd:4", "onebit", "topk:0.01,warmup=60"}

// A Method is a method with its parameter.
type Method struct {
	Name    string
	Options string // with which ringrun trains this way, if it can
	Control *Method

	method method
}

// Names returns the names of the methods of a full comparison.
func Names() (names []string) {
	for _, r := range table(0) {
		names = append(names, r.name)
	}
	return slices.Insert(names, 2, codecs...)
}

// Help describes the methods, one on a line.
func Help() string {
	var b strings.Builder
	for _, r := range table(0) {
		fmt.Fprintf(&b, "  %-16s%s\n", r.name, r.about)
	}
	return b.String() + "  int8, topk, …   the ring, with any -codec of ringrun"
}

// Parse returns the method of a name, which a colon and its parameter may follow, or that of a codec.
func Parse(text string) (Method, error) {
	name, parameter, given := strings.Cut(strings.ToLower(input.Trim(text)), ":")
	i := slices.IndexFunc(table(0), func(r row) bool { return strings.Split(r.name, ":")[0] == name })
	if i < 0 {
		return parseCodec(text, name)
	}
	_, usual, takes := strings.Cut(table(0)[i].name, ":")
	n, err := input.Int(cmp.Or(parameter, usual, "1"))
	if given && !takes {
		return Method{}, fmt.Errorf("%q: %s has no parameter", text, name)
	} else if err != nil || n < 1 || n > 10000 {
		return Method{}, fmt.Errorf("%q: expected 1 to 10000 after the colon", text)
	}
	r := table(n)[i]
	m := Method{Name: strings.Replace(r.name, ":"+usual, fmt.Sprint(":", n), 1), Options: strings.ReplaceAll(r.options, "N", fmt.Sprint(n)), method: r.method}
	if r.control != nil {
		m.Control = &Method{Name: m.Name + " without " + r.without, method: r.control}
	}
	return m, nil
}

func parseCodec(text, name string) (Method, error) {
	if !slices.ContainsFunc(compress.Choices(), func(c string) bool { return strings.Split(c, ":")[0] == name && c != compress.Auto }) {
		return Method{}, fmt.Errorf("no method %q; there are %s", text, strings.Join(Names(), ", "))
	}
	codec, err := compress.Read(text)
	if err != nil {
		return Method{}, fmt.Errorf("%q: %w", text, err)
	}
	m := Method{Name: codec, Options: "-codec " + codec, method: compressed{codec: codec}}
	if _, feedback, _ := compress.Choose(codec); feedback != nil {
		m.Control = &Method{Name: name + " without residuals", method: compressed{codec: codec, forget: true}}
	}
	return m, nil
}
