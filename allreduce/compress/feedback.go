package compress

import (
	"context"
	"fmt"
	"math"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
)

// feedback implements Method on top of a compressor, with error feedback: the residual, the part of a
// step that the compressor leaves out, is added to this peer's gradient in the next step. Sum does not
// change the committed residuals; only Keep does, so a failed step can be repeated. See Seide et al.,
// "1-Bit Stochastic Gradient Descent and its Application to Data-Parallel Distributed Training of Speech
// DNNs" (2014), and Karimireddy et al., "Error Feedback Fixes SignSGD and other Gradient Compression
// Schemes" (2019).
type feedback struct {
	compressor
	name      string
	residuals []residual // of each tensor
	parts     []part     // of the last step
	by        float64    // its Step.By
	given     bool       // this peer has begun to send its part of the last step
	summed    bool       // the last Sum has succeeded, so Keep commits its residuals

	comm *allreduce.Comm // of the last step
}

// A compressor sums tensors approximately, with few bytes.
type compressor interface {
	// compresses reports whether compression pays for a tensor. Others are summed exactly.
	compresses(t Tensor) bool
	// sum writes the approximate sum of all peers' rest to the To of each part, and leaves the
	// residual in rest. It sets the residual even when it fails, if another peer may have the
	// sum. Elements that are not finite are never left out.
	sum(ctx context.Context, c *allreduce.Comm, step uint64, parts []part) error
	// reset drops the state from earlier sums that all peers share. It is called for
	// every new communicator, so that joining peers need no such state, and when a sum is repeated.
	reset()
}

// A part is a tensor that is compressed; rest is this peer's gradient plus its residual.
type part struct {
	Tensor
	index int
	rest  []float32
}

// A residual holds the part of a tensor that has been left out: left as of the last Keep, next as of
// the last Sum. Both are nil for a tensor that is not compressed.
type residual struct {
	length     int
	left, next []float32
}

// Name implements Method.
func (f *feedback) Name() string { return f.name }

// Sum compresses the tensors for which that pays, and sums the others exactly, fused into one vector.
func (f *feedback) Sum(ctx context.Context, c *allreduce.Comm, s Step, tensors []Tensor) error {
	again := f.given
	f.summed, f.given, f.by = false, false, s.By
	if err := f.initResiduals(tensors); err != nil {
		return err
	}
	if f.comm != c || again {
		f.comm = c
		f.reset()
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
		f.reset()
	}
	return nil
}

// wait waits for all works, even after an error: until a work ends, its memory belongs to the
// communicator.
func wait(ctx context.Context, works []*allreduce.Work) (err error) {
	for _, w := range works {
		if e := w.Wait(ctx); err == nil {
			err = e
		}
	}
	return err
}

// initResiduals allocates the residuals in the first step, and later checks that the tensors are the same.
func (f *feedback) initResiduals(tensors []Tensor) error {
	if f.residuals == nil {
		for _, t := range tensors {
			m := residual{length: len(t.To)}
			if f.compresses(t) {
				m.left, m.next = make([]float32, m.length), make([]float32, m.length)
			}
			f.residuals = append(f.residuals, m)
		}
	}
	if len(tensors) != len(f.residuals) {
		return fmt.Errorf("compress: this step has %d tensors, but the previous step had %d", len(tensors), len(f.residuals))
	}
	for i, t := range tensors {
		if n := f.residuals[i].length; len(t.To) != n || len(t.From) != n {
			return fmt.Errorf("compress: tensor %s has %d input elements and %d output elements, but had %d in the first step", t.Name, len(t.From), len(t.To), n)
		}
	}
	return nil
}

// Keep commits the residuals of the last Sum, if it has succeeded.
func (f *feedback) Keep() {
	for i := range f.residuals {
		if m := &f.residuals[i]; f.summed {
			m.left, m.next = m.next, m.left
		}
	}
	f.summed, f.given = false, false
}

// Missed implements Method.
func (f *feedback) Missed() {
	f.summed = f.nextIsValid()
	f.Keep()
}

// nextIsValid reports whether next is the residual of the last step, assuming that other peers
// got that step's sum, and so everything that this peer has sent.
func (f *feedback) nextIsValid() bool {
	for _, p := range f.parts {
		if !finite([]Tensor{{To: p.rest}}) {
			return false
		}
	}
	return f.given
}

// Forget drops the residuals, but keeps the state that all peers share.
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

// finite reports whether no To has an infinity or NaN.
func finite(tensors []Tensor) bool {
	over := uint32(0) // its highest bit is set if an exponent was all ones
	for _, t := range tensors {
		for _, v := range t.To {
			over |= math.Float32bits(v)&0x7f800000 + 0x00800000
		}
	}
	return over>>31 == 0
}

// flat reports whether a tensor is not worth compressing: it is one-dimensional, or small.
func flat(t Tensor) bool {
	wide := 0
	for _, n := range t.Shape {
		if n > 1 {
			wide++
		}
	}
	return wide < 2 || len(t.To) < 1024
}

// codecCompressor is the compressor that sums through a lossy codec; the residual is its rounding error.
type codecCompressor struct {
	codec allreduce.Codec
	// columns makes each block hold the weights of one output, as in Seide et al.: their gradients
	// are similar, which matters because one bit gives them all the same magnitude. In a dense
	// layer these are a column, so it is transposed; a convolution already has outputs first.
	columns bool

	transposed map[int][]float32 // such tensors, transposed, each followed by its residual
}

// throughCodecs returns a method for each lossy codec, by its name.
func throughCodecs() (all []method) {
	for _, name := range codec.Names() {
		if c, err := codec.ByName(name); err == nil && c.Lossy() {
			all = append(all, method{name, func(p *parameters) Method {
				return &feedback{compressor: &codecCompressor{codec: c, columns: name == "onebit", transposed: map[int][]float32{}}, name: p.name()}
			}})
		}
	}
	return all
}

func (*codecCompressor) compresses(t Tensor) bool { return !flat(t) }

func (*codecCompressor) reset() {}

func (b *codecCompressor) sum(ctx context.Context, c *allreduce.Comm, _ uint64, parts []part) error {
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
	if ctx.Err() != nil { // the works may still be running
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

func (b *codecCompressor) transposes(p part) bool { return b.columns && len(p.Shape) == 2 }

// transpose transposes a matrix of so many rows.
func transpose(to, from []float32, rows int) {
	const lines = 16 // rows (cache lines) that are read together
	cols := len(from) / rows
	for i := 0; i < rows; i += lines {
		for j := range cols {
			for k := i; k < min(i+lines, rows); k++ {
				to[j*rows+k] = from[k*cols+j]
			}
		}
	}
}
