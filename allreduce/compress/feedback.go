package compress

import (
	"context"
	"fmt"
	"math"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
)

// feedback makes a Method of a compressor. What the compressor leaves out of a step, the residual, is
// added to this peer's gradient in the next one. That is the error feedback of Seide et al., "1-Bit
// Stochastic Gradient Descent and its Application to Data-Parallel Distributed Training of Speech
// DNNs" (2014), and of Karimireddy et al., "Error Feedback Fixes SignSGD and other Gradient
// Compression Schemes" (2019). The residuals of earlier steps are not written to before Keep, so a
// step can be repeated.
type feedback struct {
	compressor
	name      string
	residuals []residual // of each tensor
	parts     []part     // of the last step
	by        float64    // its Step.By
	given     bool       // this peer has begun to send its part of the last step
	summed    bool       // the last step has succeeded, so Keep takes next

	comm *allreduce.Comm // of the last step
}

// A compressor sums tensors with few bytes, and leaves something out.
type compressor interface {
	// takes reports whether a tensor gets smaller. The others go as they are.
	takes(t Tensor) bool
	// sum writes the approximate sum of all peers' rest to the To of each part, and leaves the
	// residual in rest. It does so even when it fails, if another peer may have the sum.
	// Elements that are not finite are never left out.
	sum(ctx context.Context, c *allreduce.Comm, step uint64, parts []part) error
	// renew drops what it has from earlier sums, which all peers hold in common. It is
	// called with every new communicator, so that newcomers need nothing.
	renew()
}

// A part is a tensor that is compressed; rest is this peer's gradient plus its residual.
type part struct {
	Tensor
	index int
	rest  []float32
}

// A residual is what has been left out of a tensor: left after the last Keep, next after the last
// Sum. Both are nil for a tensor that is sent as it is.
type residual struct {
	length     int
	left, next []float32
}

// Name returns what a user calls the method.
func (f *feedback) Name() string { return f.name }

// Sum sums tensors by the compressor, or as they are: small ones in one vector.
func (f *feedback) Sum(ctx context.Context, c *allreduce.Comm, s Step, tensors []Tensor) error {
	f.summed, f.given, f.by = false, false, s.By
	if err := f.remember(tensors); err != nil {
		return err
	}
	if f.comm != c {
		f.comm = c
		f.renew()
	}
	c = c.With(nil)
	f.parts = f.parts[:0]
	var small []allreduce.Vector
	var works []*allreduce.Work
	for i, t := range tensors {
		m := &f.residuals[i]
		switch {
		case m.next == nil:
			put(t.To, t.From, s.By, nil)
			small = append(small, allreduce.Of(t.To))
		case s.Whole || c.Size() == 1:
			put(t.To, t.From, s.By, m.left)
			clear(m.next)
			works = append(works, c.Start(allreduce.Of(t.To), allreduce.Sum))
		default:
			put(m.next, t.From, s.By, m.left)
			f.parts = append(f.parts, part{Tensor: t, index: i, rest: m.next})
		}
	}
	if len(small) > 0 {
		works = append(works, c.StartAll(small, allreduce.Sum))
	}
	f.given = true
	var err error
	if len(f.parts) > 0 {
		err = f.sum(ctx, c, s.Number, f.parts)
	}
	if e := wait(ctx, works); err == nil {
		err = e
	}
	if err != nil {
		return err
	}
	f.summed = s.Whole || finite(tensors)
	if s.Whole || !f.summed {
		f.renew()
	}
	return nil
}

// wait waits for all works, whatever becomes of each: until then their memory belongs to the
// communicator.
func wait(ctx context.Context, works []*allreduce.Work) (err error) {
	for _, w := range works {
		if e := w.Wait(ctx); err == nil {
			err = e
		}
	}
	return err
}

// remember allocates the residuals in the first step, and later checks that the tensors are the same.
func (f *feedback) remember(tensors []Tensor) error {
	if f.residuals == nil {
		for _, t := range tensors {
			m := residual{length: len(t.To)}
			if f.takes(t) {
				m.left, m.next = make([]float32, m.length), make([]float32, m.length)
			}
			f.residuals = append(f.residuals, m)
		}
	}
	if len(tensors) != len(f.residuals) {
		return fmt.Errorf("compress: %d tensors, and %d in the step before", len(tensors), len(f.residuals))
	}
	for i, t := range tensors {
		if n := f.residuals[i].length; len(t.To) != n || len(t.From) != n {
			return fmt.Errorf("compress: tensor %s is of %d elements to sum and %d for the sum, and of %d in the first step", t.Name, len(t.From), len(t.To), n)
		}
	}
	return nil
}

// Keep ends the step.
func (f *feedback) Keep() {
	for i := range f.residuals {
		if m := &f.residuals[i]; f.summed {
			m.left, m.next = m.next, m.left
		}
	}
	f.summed, f.given = false, false
}

// Missed ends a step that others have ended.
func (f *feedback) Missed() {
	f.summed = f.gave()
	f.Keep()
}

// gave reports whether next is the residual of the last step, given that other peers have its sum
// and so all that this one has sent.
func (f *feedback) gave() bool {
	for _, p := range f.parts {
		if !finite([]Tensor{{To: p.rest}}) {
			return false
		}
	}
	return f.given
}

// Forget drops what was left out. What all peers hold in common stays.
func (f *feedback) Forget() {
	f.summed = false
	for _, m := range f.residuals {
		clear(m.left)
	}
}

// put sets x to by*from + left; left may be nil.
func put(x, from []float32, by float64, left []float32) {
	to := []allreduce.Vector{allreduce.Of(x)}
	allreduce.Combine(to, []allreduce.Vector{allreduce.Of(from)}, by)
	if left != nil {
		allreduce.Combine(to, []allreduce.Vector{to[0], allreduce.Of(left)}, 1)
	}
}

// finite reports whether all sums are numbers.
func finite(tensors []Tensor) bool {
	over := uint32(0) // its highest bit is set if an exponent was all ones
	for _, t := range tensors {
		for _, v := range t.To {
			over |= math.Float32bits(v)&0x7f800000 + 0x00800000
		}
	}
	return over>>31 == 0
}

// flat reports whether a tensor is a vector, or so small that there is little to gain.
func flat(t Tensor) bool {
	wide := 0
	for _, n := range t.Shape {
		if n > 1 {
			wide++
		}
	}
	return wide < 2 || len(t.To) < 1024
}

// blocks is the compressor that sums through a lossy codec; the residual is what that rounds off.
type blocks struct {
	codec allreduce.Codec
	// columns says that a block is to hold weights of one output, as Seide et al. have it: their
	// gradients are alike, and with one bit all have the same magnitude. In the weights of a
	// dense layer that is a column; those of a convolution have outputs first.
	columns bool

	transposed map[int][]float32 // such tensors, transposed, each followed by its residual
}

// throughCodecs returns a method for each lossy codec, by its name.
func throughCodecs() (all []method) {
	for _, name := range codec.Names() {
		if c, err := codec.ByName(name); err == nil && c.Lossy() {
			all = append(all, method{name, func(p *parameters) Method {
				return &feedback{compressor: &blocks{codec: c, columns: name == "onebit", transposed: map[int][]float32{}}, name: p.name()}
			}})
		}
	}
	return all
}

func (*blocks) takes(t Tensor) bool { return !flat(t) }

func (*blocks) renew() {}

func (b *blocks) sum(ctx context.Context, c *allreduce.Comm, _ uint64, parts []part) error {
	c = c.With(b.codec)
	var works []*allreduce.Work
	for _, p := range parts {
		to, rest := p.To, p.rest
		if b.transposes(p) {
			if b.transposed[p.index] == nil {
				b.transposed[p.index] = make([]float32, 2*len(to))
			}
			to, rest = b.transposed[p.index][:len(to)], b.transposed[p.index][len(to):]
			transpose(to, p.rest, p.Shape[0])
		} else {
			copy(to, rest)
		}
		x := allreduce.Of(to)
		works = append(works, c.StartSum(allreduce.Into{To: x, From: x, By: 1, Rest: allreduce.Of(rest)}))
	}
	err := wait(ctx, works)
	if ctx.Err() != nil { // they may not have ended
		return err
	}
	for _, p := range parts {
		if x, n := b.transposed[p.index], len(p.To); b.transposes(p) {
			transpose(p.To, x[:n], p.Shape[1])
			transpose(p.rest, x[n:], p.Shape[1])
		}
	}
	return err
}

func (b *blocks) transposes(p part) bool { return b.columns && len(p.Shape) == 2 }

// transpose transposes a matrix of so many rows.
func transpose(to, from []float32, rows int) {
	const lines = 16 // of the cache, that are read side by side
	cols := len(from) / rows
	for i := 0; i < rows; i += lines {
		for j := range cols {
			for k := i; k < min(i+lines, rows); k++ {
				to[j*rows+k] = from[k*cols+j]
			}
		}
	}
}
