// Package loop lets any Go program train with others: weights and gradients are slices of its own,
// and its loop keeps its shape. Started by ringrun it is one peer of several, which may come and
// go; by itself it trains alone.
//
//	t, err := loop.Join(ctx)                                          // with the peers that ringrun starts
//	t.Param("w", w, dw)                                               // weights, and their gradients
//	for shard := range t.Shards(elastic.Samples{Count: 60000, Batch: 256, Epochs: 5}) {
//		backward(shard.Samples)                                   // adds to dw what these samples say
//		if t.Step() {                                             // dw is the mean over all samples of the batch
//			update()                                          // changes w: the same on all peers
//		}
//	}
//	err = t.Close()
//
// The batch is that of all peers together, however many there are, so the learning rate stays as
// it is. All peers end with the same bits. One that dies costs the others no step, and who comes
// later gets the weights of the others, and with Keep what else the program has: moments, counters.
//
// # Which mean
//
// By default the gradient of a pass is the sum over its samples, as a loop over them makes it, and
// Step leaves the mean over the samples of all peers. Frameworks have losses that are means over the
// samples of a pass already: say so with the option MeanLoss.
//
// Gradients may be written or added to: Step has taken what was in them, and they are zero when
// the next pass begins.
//
// # Faster
//
// Ready, called in the backward pass as soon as a gradient is complete, sends it on its way
// while others are computed. All else that elastic and ringrun offer is there, too: codecs, local
// steps for slow links (ringrun -local 50), checkpoints, the audit.
//
// # Inside
//
//	loop.go   a Trainer, and what is attached to it
//	pass.go   the loop: Shards, Ready and Step
//	model.go  the attached slices, as package adapter sees them; that package does the reducing
package loop

import (
	"context"
	"encoding"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"reflect"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/local"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// A Trainer connects a training loop over the program's own slices with the other peers. The
// program attaches its slices (Param, Keep, Average), ranges over Shards or Steps, and calls Step
// after each pass. All methods are for the goroutine of the loop; if that is locked to its thread,
// it must stay so from the first pass on.
type Trainer struct {
	*run
	options options
	model   model
	adapter *adapter.Adapter // nil before the first pass
	scale   float64          // what the gradients of this pass are multiplied by
	count   float64          // the weight of this pass, for what is attached by Weights
	open    bool             // a pass has begun, and Step has not been called
	updates bool             // Step has returned true, and the step is not committed yet

	take func() (updating, ok bool) // see passes; nil before the first
	stop func()
}

// A run is what the Trainers of one loop have in common.
type run struct {
	ctx   context.Context // of the loop, which ends with the run
	group *elastic.Group
	leave func(error) error
	err   error      // the first error, which ends the loop
	nets  []*Trainer // more than one: see Net

	hinted bool // see hint
}

// An Option changes how a Trainer works. All peers use the same ones, but for With.
type Option func(*options)

type options struct {
	cfg    *elastic.Config
	means  bool
	every  int
	rounds []local.Option
}

// With joins the group that cfg describes. Default: elastic.FromEnv, what the launcher says.
func With(cfg elastic.Config) Option { return func(o *options) { o.cfg = &cfg } }

// MeanLoss is for gradients of a loss that is the mean over the samples of a pass, as frameworks
// have it, not their sum. A pass with fewer samples than others counts for less.
func MeanLoss() Option { return func(o *options) { o.means = true } }

// Local lets each peer take so many steps alone before all average their weights, for slow links:
// see package local. ringrun -local and elastic.Samples override the number.
func Local(every int, opts ...local.Option) Option {
	return func(o *options) { o.every, o.rounds = every, opts }
}

// Join joins the group of peers that the launcher has started, or trains alone if there is none.
// The program calls Close at its end; a peer that ends without it is taken for one that has
// crashed, and the others go on.
func Join(ctx context.Context, opts ...Option) (*Trainer, error) {
	var o options
	for _, opt := range opts {
		opt(&o)
	}
	if o.cfg == nil {
		cfg, err := elastic.FromEnv()
		if err != nil {
			return nil, err
		}
		o.cfg = &cfg
	}
	ctx, g, leave, err := adapter.Join(ctx, *o.cfg)
	if err != nil {
		return nil, err
	}
	t := &Trainer{run: &run{ctx: ctx, group: g, leave: leave}, options: o, model: newModel()}
	t.nets = []*Trainer{t}
	return t, nil
}

// Net returns a Trainer for another net that steps in turns with this one, as the two of a GAN. It has
// Param, Keep, Average, Ready and Step of its own, within the passes that this one gets:
//
//	for shard := range critic.Shards(samples) {
//		judge(shard.Samples)
//		if critic.Step() {
//			improve(critic)
//		}
//		forge(shard.Samples) // with the critic as it is now
//		if generator.Step() {
//			improve(generator)
//		}
//	}
//
// What all nets do with the samples of a step is one step of the group. In some passes a net may rest, on all
// peers alike.
func (t *Trainer) Net() *Trainer {
	if t.adapter != nil {
		t.fail(errors.New("loop: Net after the first pass: call it before Shards"))
	}
	o := &Trainer{run: t.run, options: t.options, model: newModel()}
	t.nets = append(t.nets, o)
	return o
}

// Group returns the group, for Rank, Size, LearningRateScale, Complete and more.
func (t *Trainer) Group() *elastic.Group { return t.group }

// Param attaches weights and their gradient, before the first pass: all peers begin with the
// weights of one of them. The shape, rows first, is for codecs that find patterns in matrices; without
// it they see the most even one. Names are the program's own, and the same on all peers; without one
// it is the number of the parameter.
func (t *Trainer) Param(name string, weights, gradient []float32, shape ...int) {
	t.attach(param{name, shape, array.Array{F32: weights}, array.Array{F32: gradient}})
}

// Param64 is Param for float64.
func (t *Trainer) Param64(name string, weights, gradient []float64, shape ...int) {
	t.attach(param{name, shape, array.Array{F64: weights}, array.Array{F64: gradient}})
}

func (t *Trainer) attach(p param) {
	if t.adapter != nil {
		t.fail(fmt.Errorf("loop: Param(%q) after the first pass: attach all weights before Shards", p.name))
		return
	}
	t.fail(t.model.attach(p))
}

// Keep adds a value to the state that newcomers and checkpoints get: moments of the solver, a counter,
// a random generator. It must be equal on all peers after equal steps, and change only with the weights.
// what is a []float32, []float64 or *int, a pointer to what encoding/binary can write, an
// encoding.BinaryMarshaler that can also unmarshal, as *rand.PCG, or an elastic.State.
func (t *Trainer) Keep(name string, what any) {
	s, err := stateOf(what)
	switch {
	case err != nil:
		t.fail(fmt.Errorf("loop: Keep(%q): %w", name, err))
	case t.adapter != nil:
		t.fail(fmt.Errorf("loop: Keep(%q) after the first pass: call it before Shards", name))
	default:
		t.fail(t.model.items.Add(name, s))
	}
}

// Average treats a number, such as the loss, like a gradient: after each pass it is what this peer
// has found, and when Step returns true it is the mean over all peers; when the next pass begins it is
// zero again.
func (t *Trainer) Average(x *float64) {
	if t.adapter != nil {
		t.fail(errors.New("loop: Average after the first pass: call it before Shards"))
		return
	}
	t.fail(t.model.average(x))
}

// fail takes note of the first error.
func (r *run) fail(err error) {
	if r.err == nil {
		r.err = err
	}
}

func (r *run) closed() bool { return r.leave == nil }

// Close leaves the group, when all peers have finished the last step. It returns the first error
// of this Trainer: one that has ended the loop, or a mistake in what it was given. A peer that was
// drained returns nil; Group().Complete() says whether its weights are those of the end.
func (t *Trainer) Close() error {
	t.finish()
	if leave := t.leave; leave != nil {
		t.leave = nil
		for _, o := range t.nets {
			if o.open = false; o.stop != nil {
				o.stop()
			}
		}
		t.err = leave(t.err)
	}
	return t.err
}

// Fail is Close for an error of the program's own, which it returns: this peer ends with it, and
// the others go on.
func (t *Trainer) Fail(err error) error {
	t.fail(err)
	return t.Close()
}

// stateOf returns an elastic.State for an argument of Keep.
func stateOf(what any) (elastic.State, error) {
	switch x := what.(type) {
	case elastic.State:
		return x, nil
	case marshaler:
		return marshaled{x}, nil
	case *int:
		return integer{x}, nil
	case []float32, []float64:
		return fixed{x}, nil
	case nil:
		return nil, errors.New("of nothing")
	}
	if k := reflect.TypeOf(what).Kind(); binary.Size(what) <= 0 || k != reflect.Pointer && k != reflect.Slice {
		return nil, fmt.Errorf("%T cannot be written and read again: want a []float32, []float64 or *int, a pointer to numbers or a struct of them, or something with Save and Load, or MarshalBinary and UnmarshalBinary", what)
	}
	return fixed{what}, nil
}

// fixed is the State of a value of fixed size, as encoding/binary writes it.
type fixed struct{ at any }

func (f fixed) Save(w io.Writer) error { return binary.Write(w, binary.LittleEndian, f.at) }

// Load changes nothing if there are more bytes, or fewer.
func (f fixed) Load(r io.Reader) error {
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	if n := binary.Size(f.at); len(b) != n {
		return fmt.Errorf("%d bytes, want %d", len(b), n)
	}
	_, err = binary.Decode(b, binary.LittleEndian, f.at)
	return err
}

// An integer is an int, which binary does not take as its size varies.
type integer struct{ at *int }

func (i integer) Save(w io.Writer) error { return binary.Write(w, binary.LittleEndian, int64(*i.at)) }

func (i integer) Load(r io.Reader) error {
	var x int64
	err := fixed{&x}.Load(r)
	if err == nil {
		*i.at = int(x)
	}
	return err
}

type marshaler interface {
	encoding.BinaryMarshaler
	encoding.BinaryUnmarshaler
}

type marshaled struct{ marshaler }

func (m marshaled) Save(w io.Writer) error {
	b, err := m.MarshalBinary()
	if err == nil {
		_, err = w.Write(b)
	}
	return err
}

func (m marshaled) Load(r io.Reader) error {
	b, err := io.ReadAll(r)
	if err == nil {
		err = m.UnmarshalBinary(b)
	}
	return err
}
