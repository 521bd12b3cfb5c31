package loop

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
)

// The training loop of a Trainer. Shards and Steps yield one pass (forward and backward) after another. In
// each pass the program may call Ready, and must call Step, which hands the gradients to the Adapter. A
// step of the group is one or more passes on each peer, followed by one update.

// Shards yields this peer's samples, pass by pass, until s is exhausted, this peer is asked to leave,
// or an error occurs, which Close returns. Every sample is in exactly one step of each epoch, even if
// peers join and leave.
//
// Without Samples.Shard each peer makes one pass per step, over its whole share, whose size changes with
// the number and speed of the peers. Some of the first steps have two passes, to test whether gradients
// are sums over their samples; if they are not, the run is refused.
func (t *Trainer) Shards(s elastic.Samples) iter.Seq[elastic.Shard] {
	return Over(t, func(ctx context.Context, g *elastic.Group, s elastic.Samples) iter.Seq2[elastic.Shard, error] {
		return g.Shards(ctx, s)
	}, s)
}

// Over is like Trainer.Shards for another source of batches, such as package data, which reads the
// samples from files: loop.Over(t, set.Shards, samples).
func Over[B interface{ Dealt() elastic.Shard }](t *Trainer, deal func(context.Context, *elastic.Group, elastic.Samples) iter.Seq2[B, error], s elastic.Samples) iter.Seq[B] {
	isPrivate := s.Private != elastic.Privacy{}
	if isPrivate {
		s.Shard = cmp.Or(s.Shard, 1)
	}
	shard := cmp.Or(s.Shard, s.Batch)
	return func(yield func(B) bool) {
		if isPrivate && len(t.model.learners) > 0 {
			t.fail(errors.New("loop: private training needs gradients, but with Weights the framework updates the model from the samples directly: use Param"))
		}
		if !t.begin(shard) {
			return
		}
		for batch, err := range deal(t.ctx, t.group, s) {
			if t.fail(err); err != nil {
				return
			}
			samples := len(batch.Dealt().Samples)
			learnsAll := true
			for _, o := range t.nets {
				o.weigh(float64(samples), float64(shard))
				learnsAll = learnsAll && o.model.learnsAll()
			}
			pass := func() bool { return yield(batch) }
			if samples == 0 && learnsAll {
				pass = func() bool { // skip the loop body: a framework may reject an empty batch
					for _, o := range t.nets {
						o.Step()
					}
					return true
				}
			}
			if !t.runPass(pass) {
				return
			}
		}
		for _, o := range t.nets { // other peers may have made the last steps
			o.model.catchUp()
		}
	}
}

// Steps replaces Shards in loops that choose their own samples, for example from games, random batches or
// a stream. It yields the number of steps made so far, until that reaches n. The gradients of all peers
// have equal weight. A peer that joins later starts at the current step.
func (t *Trainer) Steps(n int) iter.Seq[int] {
	return func(yield func(int) bool) {
		if !t.begin(1) {
			return
		}
		t.fail(t.group.Sync(t.ctx))
		for t.err == nil {
			step := int(t.group.OwnSteps()) + t.adapter.Own()
			if step >= n && t.adapter.Own() == 0 { // a round of local steps is always completed
				return
			}
			t.scale, t.count = 1, 1
			if !t.runPass(func() bool { return yield(step) }) {
				return
			}
		}
	}
}

// begin connects the model to the group, before the first pass. It reports whether the loop may run.
func (t *Trainer) begin(shard int) bool {
	if t.closed() {
		t.fail(errors.New("loop: a training loop was started after Close"))
	}
	if t.err != nil || t.adapter != nil {
		return t.err == nil
	}
	for _, o := range t.nets {
		if len(o.model.params) == 0 {
			t.fail(errors.New("loop: no weights are attached: call Param before the first pass"))
			return false
		}
	}
	if len(t.nets) > 1 {
		t.fail(t.beginNets(shardSize(shard)))
		return t.err == nil
	}
	var g adapter.Group = t.group
	var cut func() bool
	if !t.options.means {
		g = bySamples{t.group, shardSize(shard)}
		if len(t.model.learners) == 0 {
			cut = elastic.CutPasses(t.group)
		}
	}
	t.adapter = t.model.adapt(g, t.group, cut)
	t.group.SetState(t.adapter)
	t.group.SetCheck(elastic.Check{Reduced: t.adapter.Reduced, State: t.adapter.Sums})
	if o := t.options; o.every > 0 {
		t.fail(t.adapter.SetLocal(o.every, o.rounds...))
	}
	d := t.model.digest(t.adapter, t.options.means)
	t.group.SetDigest(adapter.Encode(d), compare)
	return t.err == nil
}

// beginNets joins the models of several nets to the group.
func (t *Trainer) beginNets(shard shardSize) error {
	if t.options.every > 0 {
		return errors.New("loop: models that are updated alternately cannot take local steps: remove the option Local")
	}
	nets, err := adapter.NewNets(t.group, "loop", ErrState)
	if err != nil {
		return err
	}
	for _, o := range t.nets {
		net := nets.Add()
		var g adapter.Group = net
		if !o.options.means {
			g = netBySamples{net, shard}
		}
		o.adapter = o.model.adapt(g, t.group, nil)
		net.SetState(o.adapter)
		net.SetCheck(elastic.Check{Reduced: o.adapter.Reduced, State: o.adapter.Sums})
		net.SetDigest(adapter.Encode(o.model.digest(o.adapter, o.options.means)), compare)
	}
	return nil
}

// weigh sets the weight of the next pass. Sums count as they are, means by their share of a full
// pass.
func (t *Trainer) weigh(samples, shard float64) {
	t.scale, t.count = 1, samples
	if t.options.means {
		t.scale, t.count = samples/shard, samples/shard
	}
}

// runPass runs the body of the loop for one pass, and reports whether the loop continues.
func (t *Trainer) runPass(yield func() bool) bool {
	for _, o := range t.nets {
		o.model.catchUp()
		o.inPass = true
	}
	more := yield()
	t.finishCommit()
	stepped := false
	for _, o := range t.nets {
		stepped = stepped || !o.inPass
		o.inPass = false
	}
	if more && !stepped {
		t.fail(errors.New("loop: a pass ended without Step: call Step once in every iteration of the loop, even if gradients only accumulate"))
	}
	return more && t.err == nil && !t.closed()
}

// Ready marks a parameter's gradient as complete, during the backward pass, so that it can be sent while
// other gradients are computed. The program must not touch it again before Step. For the best overlap,
// attach last the parameters whose gradients are complete first.
func (t *Trainer) Ready(name string) {
	i, ok := t.model.index[name]
	switch {
	case !t.inPass:
		t.fail(errors.New("loop: Ready was called outside of a pass: call it in the loop, before Step"))
	case !ok:
		t.fail(fmt.Errorf("loop: Ready(%q): no parameter with this name was attached with Param", name))
	case t.model.learns(i):
		t.fail(fmt.Errorf("loop: Ready(%q) does not apply to a parameter attached with Weights, whose change is not computed until Step", name))
	case t.adapter.Times(i) > 0:
		t.fail(fmt.Errorf("loop: Ready(%q) was called twice in a pass", name))
	case t.err == nil:
		t.scaleGradient(i)
		t.adapter.Ready(i)
	}
}

// scaleGradient multiplies a complete gradient by the weight of the pass.
func (t *Trainer) scaleGradient(i int) {
	x := t.model.params[i].gradient
	switch rows := t.adapter.Rows(i).OfPass(x); t.scale {
	case 1:
	case 0: // the mean over no samples may be NaN
		rows.Zero(x.Bytes())
	default:
		rows.Scale(x.Bytes(), t.scale)
	}
}

// Step ends a pass, and must be called once after each pass. It returns true if the gradients are now the
// means over all peers. The loop must then update the weights, and the values given to Keep, before the
// next pass.
//
// Step returns false, and the loop must not update, in three cases: this peer has more passes in the step,
// so the gradients only accumulate; the other peers have made the step without this peer, which now has
// their weights; or an error has occurred, which Close returns.
func (t *Trainer) Step() bool {
	t.finishCommit() // the step of another net
	if !t.inPass {
		t.fail(errors.New("loop: Step was called without a pass: call it exactly once in each iteration over Shards or Steps"))
	}
	if t.inPass = false; t.err != nil {
		return false
	}
	for i := range t.model.params {
		if t.adapter.Times(i) == 0 {
			t.scaleGradient(i)
		}
	}
	t.model.scaleMeans(t.scale)
	if t.fail(t.model.diffLearners(t.count)); t.err != nil {
		return false
	}
	if t.count > 0 && elastic.ClipperOf(t.group) == nil {
		if text := t.model.unused.observe(&t.model); text != "" {
			t.group.Warn(text)
		}
	}
	if t.resume == nil {
		t.resume, t.stop = iter.Pull(t.passes)
	}
	t.updates, _ = t.resume()
	return t.updates
}

// passes is a coroutine that calls Adapter.Pass once for each Step. Pass takes the update as a callback,
// but the program updates after Step has returned. So the callback yields true in the middle of the
// commit, and finishCommit resumes it when the program has made its update.
func (t *Trainer) passes(yield func(updating bool) bool) {
	for next := true; next; next = yield(false) {
		t.fail(t.adapter.Pass(false, func() error {
			t.model.applyLearned()
			t.model.publish()
			t.model.setMeans()
			t.beginUpdate()
			yield(true)
			t.model.zeroMeans()
			return t.endUpdate()
		}))
		t.model.behind = t.model.behind || t.group.Local() > 1 // a round of local steps may have ended
		t.model.catchUp()

		if loss := t.model.loss; loss != nil && t == t.nets[0] { // a run has one metric of that name
			t.group.Observe(loss.Name, loss.Last())
		}
	}
}

// finishCommit completes the commit of any net for which Step has returned true.
func (r *run) finishCommit() {
	for _, t := range r.nets {
		if t.updates {
			t.updates = false
			t.resume()
		}
	}
}

// bySamples is a group whose weights count samples, not full passes. With it, gradients that are sums
// over samples become means over samples.
type bySamples struct {
	*elastic.Group
	shard shardSize
}

// A shardSize is the number of samples in a full pass.
type shardSize float64

func (n shardSize) inSamples(w elastic.Weights) elastic.Weights {
	w.Mine *= float64(n)
	w.Total *= float64(n)
	return w
}

func (g bySamples) OwnWeight() float64 { return g.Group.OwnWeight() * float64(g.shard) }

func (g bySamples) Early() (*allreduce.Comm, elastic.Weights, bool) {
	c, w, ok := g.Group.Early()
	return c, g.shard.inSamples(w), ok
}

func (g bySamples) EarlyRound() (*allreduce.Comm, elastic.Weights, bool) {
	c, w, ok := g.Group.EarlyRound()
	return c, g.shard.inSamples(w), ok
}

func (g bySamples) Commit(ctx context.Context, reduce func(*allreduce.Comm, elastic.Weights) error, apply func() error) (bool, error) {
	return g.Group.Commit(ctx, func(c *allreduce.Comm, w elastic.Weights) error { return reduce(c, g.shard.inSamples(w)) }, apply)
}

// netBySamples is bySamples for one of several nets.
type netBySamples struct {
	*adapter.Net
	shard shardSize
}

func (g netBySamples) Early() (*allreduce.Comm, elastic.Weights, bool) {
	c, w, ok := g.Net.Early()
	return c, g.shard.inSamples(w), ok
}

func (g netBySamples) Commit(ctx context.Context, reduce func(*allreduce.Comm, elastic.Weights) error, apply func() error) (bool, error) {
	return g.Net.Commit(ctx, func(c *allreduce.Comm, w elastic.Weights) error { return reduce(c, g.shard.inSamples(w)) }, apply)
}
