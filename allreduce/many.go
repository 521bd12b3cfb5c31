package allreduce

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"

	"github.com/ringrun/ringrun/allreduce/internal/cut"
)

// This file all-reduces many small vectors as one, by copying them together: AllReduceAll, and the
// deprecated Plan.

// AllReduceAll is AllReduce of many vectors of one type as if they were one. For
// small ones that is much faster: they cost the steps of one collective. They
// are copied together and back. Number and lengths must be alike on all peers.
//
// The chunks are those of the joint vector. The order in which an element is
// summed depends on its chunk, so that the bits may differ from those of an
// all-reduce of each vector alone; they are equal on all peers.
func (c *Comm) AllReduceAll(ctx context.Context, xs []Vector, op Op) error {
	w, err := newFused(c, xs, op)
	return c.runIf(ctx, w, err)
}

// StartAll begins what AllReduceAll does, as Start does for AllReduce. The
// vectors are written to before the Work is done.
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
			return nil, fmt.Errorf("%w: all-reduce of vectors of %v and %v in one", ErrType, typ, x.typ)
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

// Spec describes one tensor of a plan.
//
// Deprecated: see Plan.
type Spec struct {
	Name string
	Type Type
	Len  int
}

// Plan says which tensors travel together. It is a function of its arguments,
// so that all peers make the same one.
//
// Deprecated: AllReduceAll reduces many vectors as if they were one.
type Plan struct {
	buckets []*Bucket
	hash    uint64
}

// NewPlan puts tensors that follow each other into buckets: of one type, and of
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
			return nil, fmt.Errorf("allreduce: tensor %q of %v", s.Name, s.Type)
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

// Bucket is one vector in which tensors travel together.
//
// Deprecated: see Plan.
type Bucket struct {
	specs, lengths []int // of the tensors
	vector         Vector
}

// Specs returns which of the plan's specs are in the bucket.
func (b *Bucket) Specs() []int { return b.specs }

// Vector returns the memory of the bucket, the same at every call.
func (b *Bucket) Vector() Vector { return b.vector }

// Pack copies the tensors into the bucket. It asks at for each by the index of
// its spec, and panics if that vector is not what the spec said.
func (b *Bucket) Pack(at func(i int) Vector) { pack(b.vector.Bytes(), b.tensors(at)) }

// Unpack copies the bucket's content back into the tensors.
func (b *Bucket) Unpack(at func(i int) Vector) { unpack(b.tensors(at), b.vector.Bytes()) }

func (b *Bucket) tensors(at func(i int) Vector) (all []Vector) {
	for k, i := range b.specs {
		x := at(i)
		if x.typ != b.vector.typ || x.len != b.lengths[k] {
			panic(fmt.Sprintf("allreduce: tensor %d is %d %v, its spec said %d %v", i, x.len, x.typ, b.lengths[k], b.vector.typ))
		}
		all = append(all, x)
	}
	return all
}
