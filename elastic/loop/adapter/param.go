package adapter

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// A Param describes a parameter of the model. All peers must have the same ones: they compare a
// Digest of them before they train, and hashes of their values (Sums) while they do.
type Param struct {
	Name     string
	Shape    []int // empty for a scalar
	Size     int   // bytes of an element: 4, a float32, or 8
	ColMajor bool  // column-major layout
	Flat     bool  // the shape is made up, and says nothing about rows
}

// Len returns the number of elements.
func (p Param) Len() int {
	n := 1
	for _, d := range p.Shape {
		n *= d
	}
	return n
}

func (p Param) scalar() bool { return len(p.Shape) == 0 }

// typeName is what Go calls the elements.
func (p Param) typeName() string {
	if p.Size == 4 {
		return "float32"
	}
	return "float64"
}

// tensor describes a gradient for a compression method, with its shape in memory order.
func (p Param) tensor(to, from array.Array) compress.Tensor {
	shape := slices.Clone(p.Shape)
	if p.ColMajor {
		slices.Reverse(shape)
	}
	return compress.Tensor{Name: p.Name, Shape: shape, To: to.F32, From: from.F32}
}

// all returns the trained parameters followed by the frozen ones.
func (a *Adapter) all() []Param { return append(slices.Clone(a.Params), a.Frozen...) }

// weights returns the memory of the first n parameters, in the order of all.
func (a *Adapter) weights(n int) (all []array.Array, err error) {
	all = make([]array.Array, n)
	for i := range all {
		if all[i], err = a.framework.Weights(i); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// Sums returns the hashes of the parameters, for elastic.Check. With local steps they are those of
// the global weights.
func (a *Adapter) Sums() []elastic.Sum {
	if l := &a.rounds; l.outer != nil {
		return l.outer.Sums()
	}
	var sums []elastic.Sum
	for i, p := range a.all() {
		if w, err := a.framework.Weights(i); err == nil { // else the next step fails
			sums = append(sums, elastic.Sum{Part: fmt.Sprintf("parameter %q", p.Name), Hash: vectorOf(w).Hash()})
		}
	}
	return sums
}

// vectorOf wraps an array as an allreduce.Vector, without copying.
func vectorOf(a array.Array) allreduce.Vector {
	if a.F64 != nil {
		return allreduce.Of(a.F64)
	}
	return allreduce.Of(a.F32)
}

// Add adds b to a, which has the same type and length, element by element.
func Add(a, b array.Array) {
	allreduce.Combine([]allreduce.Vector{vectorOf(a)}, []allreduce.Vector{vectorOf(b), vectorOf(a)}, 1)
}

// scale sets a to b times by. a and b have the same type and length.
func scale(a, b array.Array, by float64) {
	allreduce.Combine([]allreduce.Vector{vectorOf(a)}, []allreduce.Vector{vectorOf(b)}, by)
}

// Scale multiplies elements by a number.
func Scale(a array.Array, by float64) { scale(a, a, by) }

// A Digest describes the settings that must be equal on all peers before they can train together.
type Digest struct {
	Params   []ParamDigest
	Averages []string
	Order    []string `json:",omitempty"` // of the gradients, as they become ready
	Bucket   [2]int   // bucket sizes in bytes; zero if they are measured
	Rounds   string   `json:",omitempty"` // options of local steps
}

// A ParamDigest is the entry of one parameter in a Digest.
type ParamDigest struct {
	Name     string
	Shape    []int
	Type     string
	ColMajor bool `json:",omitempty"`
}

// String returns the shape, the type, and the memory order if it is column-major: "(784, 128) float32".
func (p ParamDigest) String() string {
	s := dims(p.Shape) + " " + p.Type
	if p.ColMajor {
		s += " in column order"
	}
	return s
}

// dims formats a shape as "(784, 128)".
func dims(shape []int) string {
	each := make([]string, len(shape))
	for i, d := range shape {
		each[i] = fmt.Sprint(d)
	}
	return "(" + strings.Join(each, ", ") + ")"
}

// Digest returns this peer's Digest.
func (a *Adapter) Digest() Digest {
	d := DigestOf(a.all())
	d.Rounds = a.rounds.described
	for _, m := range a.Means {
		d.Averages = append(d.Averages, m.Name)
	}
	for _, i := range a.Order() {
		d.Order = append(d.Order, a.Params[i].Name)
	}
	if p := a.reducer.planner; !p.Measured {
		d.Bucket = [2]int{p.plan().first, p.plan().others}
	}
	return d
}

// DigestOf returns a Digest that describes only the parameters.
func DigestOf(params []Param) (d Digest) {
	for _, p := range params {
		d.Params = append(d.Params, ParamDigest{p.Name, slices.Clone(p.Shape), p.typeName(), p.ColMajor})
	}
	return d
}

// Encode returns a Digest, or a struct that embeds one, as JSON for elastic.Group.SetDigest.
func Encode(digest any) []byte {
	b, err := json.Marshal(digest)
	if err != nil {
		panic(fmt.Sprintf("adapter: digest %+v: %v", digest, err)) // it is strings and numbers
	}
	return b
}

// CompareAll decodes the digests of all peers, and compares each with that of rank 0. It returns
// the first difference, with who as a prefix. All peers call it with the same arguments, so all
// return the same error.
func CompareAll[D any](who string, ids []string, all [][]byte, compare func(d, e D, a, b string) error) error {
	var first D
	for i, b := range all {
		if i > 0 && bytes.Equal(b, all[0]) {
			continue
		}
		var d D
		if err := json.Unmarshal(b, &d); err != nil {
			return fmt.Errorf("%s: decode the model description from %s: %w", who, ids[i], err)
		}
		if i == 0 {
			first = d
		}
		if err := compare(first, d, ids[0], ids[i]); err != nil {
			return fmt.Errorf("%s: %w; all peers must train the same model: start them with the same program and options, and seed any random choice of hyperparameters", who, err)
		}
	}
	return nil
}

// Compare returns the first difference between d, the digest of peer a, and e, that of peer b.
func (d Digest) Compare(e Digest, a, b string) error {
	if err := d.compareParams(e, a, b); err != nil {
		return err
	}
	if !slices.Equal(d.Averages, e.Averages) {
		return fmt.Errorf("the averaged metrics are %q on %s but %q on %s", d.Averages, a, e.Averages, b)
	}
	if !slices.Equal(d.Order, e.Order) {
		return fmt.Errorf("gradients become ready in the order %q on %s but %q on %s: build the graph in the same way on all peers and, with Gorgonia, use Bridge.VM on all peers or on none", d.Order, a, e.Order, b)
	}
	if d.Rounds != e.Rounds {
		return fmt.Errorf("the options of local steps are %q on %s but %q on %s", d.Rounds, a, e.Rounds, b)
	}
	if d.Bucket != e.Bucket {
		return fmt.Errorf("the gradient buckets have %v bytes on %s but %v on %s", d.Bucket, a, e.Bucket, b)
	}
	return nil
}

func (d Digest) compareParams(e Digest, a, b string) error {
	for i := range max(len(d.Params), len(e.Params)) {
		switch {
		case i >= len(d.Params):
			return fmt.Errorf("parameter %q %v is on %s but not on %s", e.Params[i].Name, e.Params[i], b, a)
		case i >= len(e.Params):
			return fmt.Errorf("parameter %q %v is on %s but not on %s", d.Params[i].Name, d.Params[i], a, b)
		}
		p, q := d.Params[i], e.Params[i]
		if p.Name != q.Name {
			return fmt.Errorf("parameter %d is %q %v on %s but %q %v on %s", i, p.Name, p, a, q.Name, q, b)
		}
		if !slices.Equal(p.Shape, q.Shape) || p.Type != q.Type || p.ColMajor != q.ColMajor {
			return fmt.Errorf("parameter %q is %v on %s but %v on %s", p.Name, p, a, q, b)
		}
	}
	return nil
}
