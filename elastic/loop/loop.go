package loop

import (
	"context"
	"errors"
	"fmt"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/local"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// A Trainer connects a training loop to the other peers. The program attaches its memory with Param, Keep
// and Average, ranges over Shards or Steps, and calls Step after each pass. The first error of any method
// ends the loop, and Close returns it.
//
// Call all methods on the goroutine of the loop. If that goroutine is locked to its thread, it must stay
// locked from the first pass on.
type Trainer struct {
	*run
	options options
	model   model
	adapter *adapter.Adapter // nil before the first pass
	scale   float64          // what the gradients of this pass are multiplied by
	count   float64          // the weight of this pass, for what is attached by Weights
	inPass  bool             // a pass has begun, and Step has not been called
	probe   updateProbe
	updates bool // Step has returned true, and the step is not committed yet

	resume func() (updating, ok bool) // resumes the coroutine passes; nil before the first Step
	stop   func()
}

// A run is the state that the Trainers of one loop share.
type run struct {
	ctx   context.Context // of the loop, which ends with the run
	group *elastic.Group
	leave func(error) error
	err   error      // the first error, which ends the loop
	nets  []*Trainer // more than one: see Net

	hinted bool // an update has been checked for a lost state; see endUpdate
}

// An Option changes how a Trainer works. All peers must use the same options, except for With.
type Option func(*options)

type options struct {
	cfg    *elastic.Config
	means  bool
	every  int
	rounds []local.Option
}

// With makes Join use the group that cfg describes. By default Join calls [elastic.FromEnv], which reads
// the environment variables that the launcher sets.
func With(cfg elastic.Config) Option { return func(o *options) { o.cfg = &cfg } }

// MeanLoss declares that the loss is the mean over the samples of a pass, as in most frameworks, and not
// their sum. Each pass is then weighted by its number of samples.
func MeanLoss() Option { return func(o *options) { o.means = true } }

// Local enables local steps, for slow network links: each peer takes the given number of steps alone, and
// then all peers average their weights; see package local. The flag ringrun -local and
// elastic.Samples.Local override the number.
func Local(every int, opts ...local.Option) Option {
	return func(o *options) { o.every, o.rounds = every, opts }
}

// Join joins the group of peers that the launcher has started, or trains alone if there is none.
// The program must call Close at its end; a peer that exits without it counts as crashed, and the
// others continue.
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

// Net returns a Trainer for another model that is updated alternately with this one, as in a GAN. It has
// its own Param, Keep, Average, Ready and Step, which are used within the passes of this Trainer:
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
// The updates of all models with the samples of one step form one step of the group. A model may skip
// some passes, if it skips them on all peers.
func (t *Trainer) Net() *Trainer {
	if t.adapter != nil {
		t.fail(errors.New("loop: Net was called after the first pass: call it before Shards"))
	}
	o := &Trainer{run: t.run, options: t.options, model: newModel()}
	t.nets = append(t.nets, o)
	return o
}

// Group returns the group of peers, which has methods such as Rank, Size, EpochEnded, LearningRateScale
// and Complete.
func (t *Trainer) Group() *elastic.Group { return t.group }

// Param attaches a slice of weights and the slice for their gradient. Call it before the first pass. All
// peers start with the weights of one peer.
//
// The name must be the same on all peers. If it is empty, the parameter is named after its index.
//
// The shape is optional and row-major. [Trainer.Rows] needs it. Codecs that compress matrices also use it,
// and without it assume the matrix that is closest to a square.
func (t *Trainer) Param(name string, weights, gradient []float32, shape ...int) {
	t.attach(param{name: name, shape: shape, weights: array.Array{F32: weights}, gradient: array.Array{F32: gradient}})
}

// Param64 is like [Trainer.Param], for float64 weights.
func (t *Trainer) Param64(name string, weights, gradient []float64, shape ...int) {
	t.attach(param{name: name, shape: shape, weights: array.Array{F64: weights}, gradient: array.Array{F64: gradient}})
}

func (t *Trainer) attach(p param) {
	if t.adapter != nil {
		t.fail(fmt.Errorf("loop: Param(%q) was called after the first pass: attach all weights before Shards", p.name))
		return
	}
	t.fail(t.model.attach(p))
}

// Keep adds a value to the state that is saved in checkpoints and sent to joining peers, such as optimizer
// moments, a counter or a random generator. Call it before the first pass.
//
// The value must be equal on all peers after the same step, and change only along with the weights. It may
// also change between two calls of Shards, for example to record the best result so far. Such a change
// must be idempotent, because a peer may receive the changed value and then make the change again.
//
// The value is a []float32, []float64, []int or *int, a pointer to a value that encoding/binary can write, an
// encoding.BinaryMarshaler that can also unmarshal, such as *rand.PCG, or an [elastic.State].
func (t *Trainer) Keep(name string, what any) {
	s, err := adapter.StateOf(what)
	switch {
	case err != nil:
		t.fail(fmt.Errorf("loop: Keep(%q): %w", name, err))
	case t.adapter != nil:
		t.fail(fmt.Errorf("loop: Keep(%q) was called after the first pass: call it before Shards", name))
	default:
		t.fail(t.model.items.Add(name, s))
	}
}

// Average averages a number, such as the loss, like a gradient. The program sets or adds to *x in each
// pass. When Step returns true, *x is the mean over all peers; when the next pass begins, it is zero.
// With local steps it is the mean over this peer's samples only. So it is with Samples.Private, where it is never sent.
func (t *Trainer) Average(x *float64) {
	if t.adapter != nil {
		t.fail(errors.New("loop: Average was called after the first pass: call it before Shards"))
		return
	}
	t.fail(t.model.average(x))
}

// Loss is [Trainer.Average] for the training loss. It also publishes the mean, as Group.Observe does, and lets
// ringrun notice when local steps or a codec make training diverge.
func (t *Trainer) Loss(x *float64) {
	if t.adapter != nil || t.model.loss != nil {
		t.fail(errors.New("loop: Loss was called twice, or after the first pass: call it once, before Shards"))
		return
	}

	t.Average(x)
	if t.err == nil {
		t.model.loss = t.model.means[len(t.model.means)-1]
		t.model.loss.Name = "loss"
	}
}

// fail records the first error.
func (r *run) fail(err error) {
	if r.err == nil {
		r.err = err
	}
}

func (r *run) closed() bool { return r.leave == nil }

// Close leaves the group, after all peers have finished the last step. It returns the Trainer's first
// error: one that ended the loop, or an invalid call. On a peer that was drained (asked to leave early)
// it returns nil; Group().Complete() reports whether the weights are the final ones.
func (t *Trainer) Close() error {
	t.finishCommit()
	if leave := t.leave; leave != nil {
		t.leave = nil
		for _, o := range t.nets {
			if o.inPass = false; o.stop != nil {
				o.stop()
			}
		}
		t.err = leave(t.err)
	}
	return t.err
}

// Fail leaves the group because the program has failed with err. The other peers continue. Like Close, it
// returns the Trainer's first error, which is err unless there was an earlier one.
func (t *Trainer) Fail(err error) error {
	t.fail(err)
	return t.Close()
}
