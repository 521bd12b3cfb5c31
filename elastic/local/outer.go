package local

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/allreduce/sparse"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/internal/stability"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// An Outer is the outer optimizer of DiLoCo, for adapters; training programs use [Model]. It holds the
// global weights, from which every peer begins a round of local steps, and their velocity. At the end of a
// round, Reduce averages the differences between the global weights and each peer's own, and Apply updates
// the global weights with that mean. Call its methods on the training goroutine.
//
// Differences are sent as float32, even for float64 weights.
type Outer struct {
	asked   rule // by the program and the command line
	rule    rule // in force; a saved state or the guard may replace the default
	guard   guard
	carrier Carrier
	bound   *elastic.Bound
	median  median
	rows    rows
	tensors []tensor
	length  int // of all tensors together

	velocity []float32 // of the global weights
	sum      []float32 // this peer's term of the mean difference, and then that mean
	sent     []float32 // with Delay: this peer's differences when they were sent
	share    float32   // the weight of this peer in the mean, when it last had samples
	short    bool      // the round was cut short
	rounds   uint64

	inFlight inFlight
	began    time.Time // when the first all-reduce of the round started
	took     [2]time.Duration
}

type tensor struct {
	Tensor
	at     int // offset in velocity, sum and sent
	global globalWeights
}

// A Tensor is for adapters: it describes one parameter of the model to [NewOuter].
type Tensor struct {
	// Name identifies the tensor, for example in error messages.
	Name string

	// Shape lists the dimensions in memory order. Compression methods use it.
	Shape []int

	// Weights returns the current memory of the tensor's weights: float32 or float64, always the same length.
	Weights func() allreduce.Vector
}

// A Carrier, which only adapters use, is the part of an [elastic.Group] that an [Outer] needs.
type Carrier interface {
	// Alloc returns memory that all-reduces can read without a copy.
	Alloc(bytes int) []byte

	// Method returns the compression method for the differences, or nil. Group.Commit keeps its
	// residuals.
	Method() compress.Method
}

// NewOuter is for adapters: it returns an outer optimizer whose global weights are a copy of the tensors'
// current weights.
func NewOuter(c Carrier, tensors []Tensor, opts ...Option) (*Outer, error) {
	r, err := newRule(opts)
	if err != nil {
		return nil, err
	}
	o := &Outer{asked: r, rule: r, carrier: c, bound: new(elastic.Bound), rows: rows{summer: new(sparse.Summer)}}
	for _, t := range tensors {
		w := t.Weights()
		a := newGlobalWeights(w)
		if a == nil {
			return nil, fmt.Errorf("local: tensor %q has the element type %v, expected float32 or float64", t.Name, w.Type())
		}
		o.tensors = append(o.tensors, tensor{t, o.length, a})
		o.length += w.Len()
	}
	if o.length == 0 {
		return nil, errors.New("local: the model has no weights")
	}
	o.velocity = make([]float32, o.length)
	o.sum = allreduce.Elements[float32](allreduce.Over(c.Alloc(4*o.length), allreduce.Float32))
	if r.delay > 0 {
		o.sent = make([]float32, o.length)
	}
	o.inFlight.parts = r.cut(o.length, c.Method() != nil)
	return o, nil
}

// SetBound makes the Outer treat outsized differences as elastic.Config.Robust specifies. Call it before
// the first round. Without it, all differences are used unchanged.
func (o *Outer) SetBound(b *elastic.Bound) { o.bound = b }

// Advance starts the all-reduces that are due under the option Delay. Call it after each local step except
// the last of a round. left is the number of steps left in the round, and early is Group.EarlyRound.
func (o *Outer) Advance(left int, early func() (*allreduce.Comm, elastic.Weights, bool)) {
	if left > o.rule.delay || left < 1 || o.bound.Held() || o.bound.Median() {
		return
	}
	c, w, ok := early()
	if !ok || w.Whole || c.Size() == 1 || c.AtOnce() {
		return
	}
	if c != o.inFlight.comm {
		o.begin(c, w)
	}
	for k := len(o.inFlight.works); k < len(o.inFlight.parts) && left <= o.rule.delay-k*o.rule.delay/len(o.inFlight.parts); k++ {
		o.launch(k + 1)
		o.inFlight.early++
	}
}

// Reduce averages the differences of all peers. Group.Commit calls it, and again if the ring
// breaks; differences that were sent early are then computed again.
func (o *Outer) Reduce(ctx context.Context, c *allreduce.Comm, w elastic.Weights) error {
	if c != o.inFlight.comm {
		o.begin(c, w)
	}
	o.short = w.Short
	from := time.Now()
	defer func() { o.took = [2]time.Duration{time.Since(o.began), time.Since(from)} }()
	if o.bound.Median() {
		return o.reduceByMedian(ctx, c, w)
	}
	f := &o.inFlight
	o.launch(len(f.parts))
	if err := o.complete(ctx); err != nil {
		return err
	}
	by, again := o.bound.Judge()
	if !again {
		return nil
	}
	if o.sent == nil { // the sum has replaced the differences
		o.differ(part{0, o.length})
	}
	f.works = f.works[:0]
	for _, p := range f.parts {
		o.send(p, by)
	}
	return o.complete(ctx)
}

// Took returns how long the all-reduces of the last round took, including the wait for slower peers, and how
// much of that time came after the last local step.
func (o *Outer) Took() (all, exposed time.Duration) { return o.took[0], o.took[1] }

// begin prepares to send on c. All-reduces on an earlier communicator have ended or soon will, and
// are discarded.
func (o *Outer) begin(c *allreduce.Comm, w elastic.Weights) {
	_ = o.inFlight.wait(context.Background())
	parts := o.rule.cut(o.length, o.carrier.Method() != nil) // the method may have changed
	o.inFlight = inFlight{parts: parts, works: o.inFlight.works[:0], comm: c, whole: w.Whole, idle: w.Mine == 0}
	o.began = time.Now()
	o.rows.begin(o)
	if w.Mine > 0 {
		o.share = float32(w.Mine / w.Total)
	}
}

// launch starts the all-reduces of the first n parts, unless they have started. The norms go just before the last
// part, which completes them.
func (o *Outer) launch(n int) {
	f, by := &o.inFlight, 1.0
	parts := f.parts[len(f.works):n]
	for _, p := range parts {
		o.differ(p)
	}
	if len(parts) > 0 && n == len(f.parts) {
		by = o.measure()
	}
	for _, p := range parts {
		if p.hi == o.length {
			f.norms = o.bound.StartNorms(f.comm)
		}
		o.send(p, by)
	}
}

// differences returns the memory of this peer's differences, without its weight.
func (o *Outer) differences() []float32 {
	if o.sent != nil {
		return o.sent
	}
	return o.sum
}

// differ computes the differences in a part.
func (o *Outer) differ(p part) {
	to := o.differences()
	if o.inFlight.idle && o.sent == nil {
		array.Array{F32: to[p.lo:p.hi]}.Zero()
		return
	}
	o.each(p.lo, p.hi, func(t *tensor, lo, hi int) { t.global.difference(t.Weights(), lo, hi, to[t.at+lo:t.at+hi]) })
}

// measure gives the Bound the norm of the differences, and returns their factor. All peers take about as many steps,
// so the norm does not grow with a peer's share. Steps that are too large soon overflow, so differences that are not
// finite count as too large.
func (o *Outer) measure() (by float64) {
	f := &o.inFlight
	even := elastic.Weights{Mine: 1, Total: float64(f.comm.Size())}
	if f.idle {
		even.Mine = 0
	}
	return o.bound.Measure(f.comm, even, func() float64 {
		if n := allreduce.SquaredNorm(allreduce.Of(o.differences())); !math.IsNaN(n) {
			return n
		}
		return math.Inf(1)
	})
}

// weigh sets a part of o.sum to the differences times a factor; 0 makes zeros also of NaNs.
func (o *Outer) weigh(p part, by float64) {
	to, from := o.sum[p.lo:p.hi], o.differences()[p.lo:p.hi]
	if by == 0 {
		array.Array{F32: to}.Zero()
		return
	}
	allreduce.Combine([]allreduce.Vector{allreduce.Of(to)}, []allreduce.Vector{allreduce.Of(from)}, by)
}

// send starts the all-reduce of a part, with the factor of the Bound.
func (o *Outer) send(p part, by float64) {
	f := &o.inFlight
	o.weigh(p, by*float64(o.share))
	m := o.carrier.Method()
	switch {
	case m != nil:
		f.works = append(f.works, sumBy(m, f.comm, compress.Step{Number: o.rounds, By: 1, Whole: f.whole}, o.named()))
	case o.rows.holds(len(f.works)):
		f.works = append(f.works, func(context.Context) error { return nil }) // see complete
	default:
		f.works = append(f.works, f.comm.Start(allreduce.Of(o.sum[p.lo:p.hi]), allreduce.Sum).Wait)
	}
}

// named returns o.sum as the tensors that a compression method takes.
func (o *Outer) named() []compress.Tensor {
	all := make([]compress.Tensor, len(o.tensors))
	for i, t := range o.tensors {
		part := o.sum[t.at : t.at+t.global.vector().Len()]
		all[i] = compress.Tensor{Name: t.Name, Shape: t.Shape, To: part, From: part}
	}
	return all
}

// each calls f for every tensor that has elements between offsets lo and hi, with the range of
// these in the tensor.
func (o *Outer) each(lo, hi int, f func(t *tensor, from, to int)) {
	for i := range o.tensors {
		t := &o.tensors[i]
		from, to := max(lo-t.at, 0), min(hi-t.at, t.global.vector().Len())
		if from < to {
			f(t, from, to)
		}
	}
}

// Preview replaces Apply in a round that may not count. It sets this peer's weights to the plain mean that Reduce has
// computed, and leaves the global weights as they are. Reset or Rebase must follow.
func (o *Outer) Preview() {
	o.inFlight.end()
	for _, t := range o.tensors {
		mean := newGlobalWeights(t.global.vector())
		mean.step(&rule{rate: 1}, true, t.Weights(), 0, t.Weights().Len(), nil, o.sum[t.at:], nil)
	}
}

// Apply ends the round: it updates the global weights with the result of Reduce, and this peer's weights to match.
func (o *Outer) Apply() {
	o.checkStability()

	late := 0 // elements below this offset were sent early, and have changed since
	if o.inFlight.early > 0 {
		late = o.inFlight.parts[o.inFlight.early-1].hi
	}
	o.each(0, late, func(t *tensor, from, to int) {
		t.global.step(&o.rule, o.short, t.Weights(), from, to, o.velocity[t.at+from:], o.sum[t.at+from:], o.sent[t.at+from:])
	})
	o.each(late, o.length, func(t *tensor, from, to int) {
		t.global.step(&o.rule, o.short, t.Weights(), from, to, o.velocity[t.at+from:], o.sum[t.at+from:], nil)
	})
	o.rounds++
	o.bound.Keep()
	o.rows.summer.Keep()
	o.inFlight.end()
}

// Reset discards this peer's updates since the last round: it sets its weights to the global ones.
func (o *Outer) Reset() {
	_ = o.inFlight.wait(context.Background())
	o.inFlight.end()
	for _, t := range o.tensors {
		copyWeights(t.Weights(), t.global.vector())
	}
}

// Rebase makes this peer's weights the global ones. Call it between rounds, if the program may have changed them. A tensor
// that has changed loses its velocity, which belongs to the old values.
func (o *Outer) Rebase() {
	for _, t := range o.tensors {
		global := t.global.vector()
		if !bytes.Equal(global.Bytes(), t.Weights().Bytes()) {
			copyWeights(global, t.Weights())
			clear(o.velocity[t.at:][:global.Len()])
		}
	}
}

// Anchor returns the memory of the global weights of tensor i.
func (o *Outer) Anchor(i int) allreduce.Vector { return o.tensors[i].global.vector() }

// Sums returns the hashes of the global weights, for elastic.Check.
func (o *Outer) Sums() []elastic.Sum {
	sums := make([]elastic.Sum, len(o.tensors))
	for i, t := range o.tensors {
		sums[i] = elastic.Sum{Part: fmt.Sprintf("parameter %q", t.Name), Hash: t.global.vector().Hash()}
	}
	return sums
}

// Reduced returns the hash of what Reduce has summed, for elastic.Check.
func (o *Outer) Reduced() []elastic.Sum {
	return []elastic.Sum{{Part: "what was learned in the round", Hash: allreduce.Of(o.sum).Hash()}}
}

// leastPart is the least number of elements that is worth an all-reduce of its own.
const leastPart = 16 << 10

// inFlight holds the all-reduces of one round on one communicator.
type inFlight struct {
	parts []part // of the differences, in the order in which they start
	comm  *allreduce.Comm
	works []func(context.Context) error // each waits for a part that was started
	norms func(context.Context) error   // waits for those of the Bound; nil: they have not started
	early int                           // parts that were started before the end of the round
	whole bool                          // a compression method must send its residuals too
	idle  bool                          // this peer had no samples
}

type part struct{ lo, hi int }

// cut divides length elements into the parts that are reduced separately. A compression method needs one part.
func (r rule) cut(length int, method bool) []part {
	n := max(1, min(r.delay, length/leastPart))
	if method {
		n = 1
	}
	parts := make([]part, n)
	for k := range parts {
		parts[k] = part{k * length / n, (k + 1) * length / n}
	}
	return parts
}

// wait waits for all works, even after an error: until then the communicator uses their memory.
func (f *inFlight) wait(ctx context.Context) error {
	var first error
	if f.norms != nil {
		first = f.norms(ctx)
	}
	for _, wait := range f.works {
		if err := wait(ctx); err != nil && first == nil {
			first = err
		}
	}
	return first
}

func (f *inFlight) end() { f.comm, f.works, f.norms, f.early = nil, f.works[:0], nil, 0 }

// sumBy starts to sum with a compression method, and returns a function that waits for the result.
func sumBy(m compress.Method, c *allreduce.Comm, s compress.Step, tensors []compress.Tensor) func(context.Context) error {
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		err = m.Sum(context.Background(), c, s, tensors) // returns when the communicator is closed, at the latest
	}()
	return func(ctx context.Context) error {
		select {
		case <-done:
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// ErrState reports a saved state that is damaged or does not match these weights.
var ErrState = errors.New("local: the saved state is damaged or does not match these weights")

const (
	stateMagic   = "RRLO"
	stateVersion = 2
)

// A head precedes the velocity in a saved state. Integers are little-endian, float32 values as in memory.
type head struct {
	Magic    [4]byte
	Version  uint16
	_        uint16
	Elements uint64
	Rounds   uint64
}

// A tail follows the velocity, from version 2 on.
type tail struct {
	Rate, Momentum float32 // both zero for the default of release 8131332e, which the guard may replace
	History        stability.Rounds
}

// A saved is the content of a saved state.
type saved struct {
	head
	velocity []float32
	tail
}

// Save writes the number of rounds, the velocity and the rule in force. The caller saves the global weights.
func (o *Outer) Save(w io.Writer) error {
	h := head{Version: stateVersion, Elements: uint64(o.length), Rounds: o.rounds}
	copy(h.Magic[:], stateMagic)
	err := binary.Write(w, binary.LittleEndian, h)
	if err == nil {
		_, err = w.Write(allreduce.Of(o.velocity).Bytes())
	}
	if err != nil {
		return err
	}

	t := tail{History: o.guard.history}
	if !o.rule.usual || o.rule.momentum == 0 {
		t.Rate, t.Momentum = o.rule.rate, o.rule.momentum
	}
	return binary.Write(w, binary.LittleEndian, &t)
}

// Load reads what Save wrote. If that is valid, it calls weights, which loads the peer's weights; they become
// the global ones. If r is empty, as after a run without local steps, the velocity starts at zero. The saved rate and
// momentum apply unless this run has chosen its own.
func (o *Outer) Load(r io.Reader, weights func() error) error {
	s, err := o.read(r)
	if err == nil {
		err = weights()
	}
	if err != nil {
		return err
	}
	for _, t := range o.tensors {
		copyWeights(t.global.vector(), t.Weights())
	}
	o.velocity, o.rounds, o.share = s.velocity, s.Rounds, 0

	o.guard.history = s.History
	o.rule = o.asked
	switch {
	case !o.asked.usual:
	case s.Rate != 0:
		Nesterov(float64(s.Rate), float64(s.Momentum))(&o.rule)
	case s.Version != 0:
		o.rule.rate, o.rule.momentum = dilocoRate, dilocoMomentum
	}
	o.Reset()
	return nil
}

func (o *Outer) read(r io.Reader) (*saved, error) {
	s := &saved{velocity: make([]float32, o.length)}
	switch err := binary.Read(r, binary.LittleEndian, &s.head); {
	case errors.Is(err, io.EOF):
		return s, nil
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrState, err)
	case string(s.Magic[:]) != stateMagic || s.Version < 1 || s.Version > stateVersion:
		return nil, fmt.Errorf("%w: it begins with %q, version %d, expected %q, version 1 to %d", ErrState, s.Magic, s.Version, stateMagic, stateVersion)
	case s.Elements != uint64(o.length):
		return nil, fmt.Errorf("%w: it has %d elements, expected %d", ErrState, s.Elements, o.length)
	}
	if _, err := io.ReadFull(r, allreduce.Of(s.velocity).Bytes()); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrState, err)
	}

	if s.Version == 1 { // its default never switched to averaging
		s.Rate, s.Momentum = dilocoRate, dilocoMomentum
		return s, nil
	}
	if err := binary.Read(r, binary.LittleEndian, &s.tail); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrState, err)
	}
	if !(s.Rate >= 0 && s.Momentum >= 0 && s.Momentum < 1) {
		return nil, fmt.Errorf("%w: it has the rate %v and the momentum %v", ErrState, s.Rate, s.Momentum)
	}
	return s, nil
}
