package allreduce

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"
	"math"

	"github.com/ringrun/ringrun/allreduce/internal/cut"
	"github.com/ringrun/ringrun/allreduce/internal/simd"
	"github.com/ringrun/ringrun/ring"
)

// Tensor fusion: many small vectors are copied into one buffer, all-reduced together, and copied back.
// AllReduceAll does that in one call; the deprecated Plan leaves the steps to its caller. StartWith
// does it without changing the rounding of the larger vector.

// AllReduceAll all-reduces many vectors of one type as if they were one, by copying
// them together and back. For small vectors that is much faster, because it takes the
// steps of one collective. Their number and lengths must be the same on all peers.
//
// The order in which an element is summed depends on its chunk of the joint vector, so
// rounding may differ from that of separate all-reduces. All peers get the same result.
func (c *Comm) AllReduceAll(ctx context.Context, xs []Vector, op Op) error {
	w, err := newFused(c, xs, op)
	return c.runIf(ctx, w, err)
}

// StartAll is the non-blocking form of AllReduceAll; see Start. The vectors hold the
// results when the Work is done.
func (c *Comm) StartAll(xs []Vector, op Op) *Work {
	return c.startIf(newFused(c, xs, op))
}

func newFused(c *Comm, xs []Vector, op Op) (*allReduce, error) {
	if len(xs) == 0 {
		xs = []Vector{Of([]float32(nil))}
	}
	typ, n, lengths := xs[0].typ, 0, make([]int, len(xs))
	for i, x := range xs {
		if x.typ != typ {
			return nil, fmt.Errorf("%w: one all-reduce cannot combine vectors of %v and %v", ErrType, typ, x.typ)
		}
		lengths[i] = x.len
		n += x.len
	}
	if err := checkOp("all-reduce", xs[0], op); err != nil {
		return nil, err
	}
	memory := c.buffers.Get(n * typ.Size())
	pack(memory, xs)
	w := c.allReduce(over(memory, typ, n), op)
	w.head.Root = cut.Form(lengths...)
	w.after = func() {
		unpack(xs, memory)
		c.buffers.Put(memory)
	}
	return w, nil
}

func pack(memory []byte, xs []Vector) {
	for _, x := range xs {
		memory = memory[copy(memory, x.Bytes()):]
	}
}

func unpack(xs []Vector, memory []byte) {
	for _, x := range xs {
		memory = memory[copy(x.Bytes(), memory):]
	}
}

// mostCarrying is the size of the largest vector that StartWith copies in order to save a collective.
const mostCarrying = 256 << 10

// StartWith begins the sum s, with the result of StartSum bit for bit, and the sums of a few small vectors of float32,
// which no codec rounds. These must have a By of 1, and their order of additions is not defined. Where the number of
// messages matters, one such vector travels inside s. The caller waits for all works.
func StartWith(c *Comm, s Into, small []Into) []*Work {
	if len(small) == 1 {
		if w := newCarrying(c, s, small[0]); w != nil {
			return []*Work{c.startIf(w, nil)}
		}
	}
	works := make([]*Work, 0, 1+len(small))
	for _, t := range small {
		works = append(works, c.With(nil).StartSum(t))
	}
	return append(works, c.StartSum(s))
}

// newCarrying returns an all-reduce of s and small in one vector, or nil if that does not pay or would change the
// result. Each chunk of s is followed by equally many elements of small, so every element of s stays in the chunk of
// the same rank, which decides the order of its additions.
func newCarrying(c *Comm, s, small Into) *allReduce {
	typ, each := s.To.typ, (small.To.len+c.size-1)/c.size
	if typ != Float32 && typ != Float64 || s.From.typ != typ || s.From.len != s.To.len || s.Rest.len > 0 ||
		len(s.To.Bytes()) > mostCarrying || c.codecFor(typ) != nil {
		return nil
	}
	n := s.To.len + each*c.size
	memory := c.buffers.Get(n * typ.Size())
	joint := over(memory, typ, n)
	if c.Choice(s.To) == TwoLevel || c.Choice(joint) == TwoLevel { // its chunks are others
		c.buffers.Put(memory)
		return nil
	}
	w := c.allReduce(joint, Sum)
	w.head.Root = cut.Form(s.To.len, small.To.len, int(math.Float64bits(s.By)))
	var split func()
	if typ == Float32 {
		split = interleave(&simd.Float32, Elements[float32](joint), s, small, c.size)
	} else {
		split = interleave(&simd.Float64, Elements[float64](joint), s, small, c.size)
	}
	w.after = func() {
		split()
		c.buffers.Put(memory)
	}
	return w
}

// interleave fills joint with the inputs of s and small, and returns a function that writes their results from it.
func interleave[T float32 | float64](k *simd.Kernels[T], joint []T, s, small Into, size int) (split func()) {
	n, each := s.To.len, (len(joint)-s.To.len)/size
	place := func(j int) *T {
		_, hi := ring.Chunk(n, size, j/each)
		return &joint[hi+j]
	}
	for i := range size {
		lo, hi := ring.Chunk(n, size, i)
		copy(joint[lo+i*each:], Elements[T](s.From)[lo:hi])
		clear(joint[hi+i*each:][:each])
	}
	for j, v := range Elements[float32](small.From) {
		*place(j) = T(v)
	}
	return func() {
		to, few := Elements[T](s.To), Elements[float32](small.To)
		for i := range size {
			lo, hi := ring.Chunk(n, size, i)
			copy(to[lo:hi], joint[lo+i*each:])
		}
		if s.By != 1 {
			k.Scale(to, T(s.By))
		}
		for j := range few {
			few[j] = float32(*place(j))
		}
	}
}

// Spec describes one tensor of a plan.
//
// Deprecated: see Plan.
type Spec struct {
	Name string
	Type Type
	Len  int
}

// Plan assigns tensors to buckets. It depends only on the arguments of NewPlan,
// so all peers compute the same plan.
//
// Deprecated: AllReduceAll reduces many vectors as if they were one.
type Plan struct {
	buckets []*Bucket
	hash    uint64
}

// NewPlan puts consecutive tensors into buckets, each of one type and of
// at most bucketBytes unless one tensor alone is larger. The first bucket has at
// most firstBytes.
//
// Deprecated: see Plan.
func NewPlan(specs []Spec, firstBytes, bucketBytes int) (*Plan, error) {
	p, seen := &Plan{}, make(map[string]int)
	limit, bytes := firstBytes, 0
	var b *Bucket
	for i, s := range specs {
		if j, ok := seen[s.Name]; ok {
			return nil, fmt.Errorf("allreduce: tensors %d and %d have the same name %q", j, i, s.Name)
		}
		seen[s.Name] = i
		if !s.Type.valid() {
			return nil, fmt.Errorf("allreduce: tensor %q of %v: the element type is not supported", s.Name, s.Type)
		}
		if s.Len < 0 {
			return nil, fmt.Errorf("allreduce: tensor %q has %d elements", s.Name, s.Len)
		}
		size := s.Len * s.Type.Size()
		if b == nil || b.vector.typ != s.Type || bytes+size > limit {
			if b != nil {
				limit = bucketBytes
			}
			b, bytes = &Bucket{vector: Vector{typ: s.Type}}, 0
			p.buckets = append(p.buckets, b)
		}
		b.specs, b.lengths = append(b.specs, i), append(b.lengths, s.Len)
		b.vector.len += s.Len
		bytes += size
	}
	h := fnv.New64a()
	word := func(n int) { h.Write(binary.LittleEndian.AppendUint64(nil, uint64(n))) }
	for _, b := range p.buckets {
		b.vector = newVector(b.vector.typ, b.vector.len)
		word(len(b.specs))
		for _, i := range b.specs {
			word(len(specs[i].Name))
			io.WriteString(h, specs[i].Name)
			word(int(specs[i].Type))
			word(specs[i].Len)
		}
	}
	p.hash = h.Sum64()
	return p, nil
}

// Hash is equal on two peers if their plans are: the same names, types and
// lengths in the same buckets.
func (p *Plan) Hash() uint64 { return p.hash }

// Buckets returns the buckets in the order of their tensors.
func (p *Plan) Buckets() []*Bucket { return p.buckets }

// Bucket is one vector that holds several tensors.
//
// Deprecated: see Plan.
type Bucket struct {
	specs, lengths []int // of the tensors
	vector         Vector
}

// Specs returns the indices of the plan's specs that are in the bucket.
func (b *Bucket) Specs() []int { return b.specs }

// Vector returns the memory of the bucket, the same at every call.
func (b *Bucket) Vector() Vector { return b.vector }

// Pack copies the tensors into the bucket. It calls at with the index of each tensor's
// spec, and panics if the returned vector does not match the spec.
func (b *Bucket) Pack(at func(i int) Vector) { pack(b.vector.Bytes(), b.tensors(at)) }

// Unpack copies the bucket's content back into the tensors.
func (b *Bucket) Unpack(at func(i int) Vector) { unpack(b.tensors(at), b.vector.Bytes()) }

func (b *Bucket) tensors(at func(i int) Vector) (all []Vector) {
	for k, i := range b.specs {
		x := at(i)
		if x.typ != b.vector.typ || x.len != b.lengths[k] {
			panic(fmt.Sprintf("allreduce: tensor %d is %d %v, but its spec declares %d %v", i, x.len, x.typ, b.lengths[k], b.vector.typ))
		}
		all = append(all, x)
	}
	return all
}
