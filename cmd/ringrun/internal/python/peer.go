package python

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/ring"
)

// A peer runs the training loop for a script. Each function is entered with a request that waits for its answer,
// and returns with the next one. A batch of the script is a pass, and an epoch is a call of Group.Shards. The
// script's own code between backward and the next batch is the update, inside Group.Commit.
type peer struct {
	group   *group
	script  *script
	model   *model
	adapter *adapter.Adapter

	loss   *adapter.Mean
	used   []*adapter.Mean // by parameter: the share of the samples that have given it a gradient
	weight float64         // of the current pass
	series series
	spec   spec
	calls  int         // of Shards
	ready  atomic.Bool // the script has asked for samples of the current epoch, or a later one
	homed  bool        // the script knows the buffers for gradients
	mixed  bool        // see pass.Mixed
}

// A group is an elastic.Group that allocates in the script's memory, and remembers what the last step was reduced on.
type group struct {
	*elastic.Group
	model *model
	comm  *allreduce.Comm
	total float64
}

func (g *group) Alloc(bytes int) []byte { return g.model.alloc(bytes) }

func (g *group) Free([]byte) {}

func (g *group) Commit(ctx context.Context, reduce func(*allreduce.Comm, elastic.Weights) error, apply func() error) (bool, error) {
	return g.Group.Commit(ctx, func(c *allreduce.Comm, w elastic.Weights) error {
		g.comm, g.total = c, w.Total
		return reduce(c, w)
	}, apply)
}

var errState = errors.New("not a state of this script")

const inexact = "All had the same gradients, so the scripts use them in other ways: with other versions of torch, a fused optimizer on " +
	"another kind of processor, or numbers of each peer's own, such as its loss, a counter or random numbers. " +
	"Take the loss from ring.loss and the step from ring.steps, and give counters to ring.keep"

// newPeer connects the model in the script's first request to the group.
func newPeer(g *elastic.Group, s *script, mem []byte) (*peer, error) {
	l := s.request.Model
	m, c, err := newModel(s, mem, l)
	if err != nil {
		return nil, err
	}
	p := &peer{group: &group{Group: g, model: m}, script: s, model: m}
	p.loss = adapter.NewMean("loss", func() (float64, error) {
		loss := s.request.Loss
		s.request.Loss = 0
		return float64(loss), nil
	})
	for i, t := range l.Trained {
		p.used = append(p.used, adapter.NewMean(t.Name, func() (float64, error) {
			if _, unused := slices.BinarySearch(s.request.Unused, i); unused {
				return 0, nil
			}
			return p.weight, nil
		}))
	}
	c.Who, c.Bad, c.Of, c.Means = "ringrun", errState, g, append([]*adapter.Mean{p.loss}, p.used...)
	p.adapter = adapter.New(p.group, m, c)
	if m.adapter = p.adapter; m.buffers != nil {
		p.adapter.Ride(m.buffers)
	}
	g.SetState(p.adapter)
	g.SetCheck(elastic.Check{State: p.adapter.Sums, Inexact: inexact}) // a hash of the means would cost each step a pass over them
	d := digest{p.adapter.Digest(), l.Rounding}
	d.Averages, d.Order = nil, nil // both follow from the parameters
	g.SetDigest(adapter.Encode(d), p.compare)
	return p, nil
}

// A digest is what peers compare before they train.
type digest struct {
	adapter.Digest
	Rounding uint32
}

// compare checks that the peers have the same model, and notes whether they round alike.
func (p *peer) compare(ids []string, all [][]byte) error {
	p.mixed = false
	return adapter.CompareAll("ringrun", ids, all, func(d, e digest, a, b string) error {
		p.mixed = p.mixed || d.Rounding != e.Rounding
		return d.Compare(e.Digest, a, b)
	})
}

// serve answers the script until it leaves, or this peer is drained.
func (p *peer) serve(ctx context.Context) error {
	err := p.reply(ctx, answer{})
	for err == nil && !p.group.Drained() {
		switch op := p.script.request.Op; op {
		case "next":
			err = p.epoch(ctx)
		case "save":
			err = p.save(ctx)
		case "leave":
			return nil
		default:
			return fmt.Errorf("the script says %q between epochs: was it interrupted?", op)
		}
	}
	return err
}

// reply answers the script, and reads its next request. It serves those that may come at any time in a pass.
func (p *peer) reply(ctx context.Context, a answer) error {
	g, r := p.group, &p.script.request
	a.Rank, a.Size = p.place()
	a.Steps, a.Unstage = g.OwnSteps()+uint64(p.adapter.Own()-max(len(a.Passes)-1, 0)), p.model.staged
	p.model.staged = false
	p.model.dropGarbage()
	if err := p.script.write(a); err != nil {
		return err
	}
	for {
		if err := p.script.read(r); err != nil {
			return err
		}
		if r.Drain {
			g.Drain()
		}
		for _, i := range r.Ready {
			p.adapter.Ready(i)
		}
		switch r.Op {
		case "ready":
		case "ahead":
			return p.reply(ctx, answer{Ahead: elastic.UpcomingPasses(g.Group, r.Count)})
		default:
			return nil
		}
	}
}

// place returns the rank and the number of peers. It may be called from any goroutine. A newcomer must not ask
// the group for them before it is ready to train: that would get it admitted.
func (p *peer) place() (rank, size int) {
	if !p.ready.Load() {
		return 0, 1
	}
	return max(p.group.Rank(), 0), max(p.group.Size(), 1)
}

// epoch deals out samples until the script's epoch has ended. A script that is behind the group is only told
// so: a newcomer before it asks to be admitted. One that has left its loop early gets the rest of those samples
// in its next epoch.
func (p *peer) epoch(ctx context.Context) error {
	g, r := p.group, &p.script.request
	current := func() int { return elastic.CurrentCall(ctx, g.Group) - 1 }
	if e := current(); e > r.Epoch {
		return p.reply(ctx, answer{Epoch: e})
	}
	if r.Samples != nil {
		p.spec = *r.Samples
	}
	s := elastic.Samples{Count: p.spec.Count, Batch: p.spec.Batch, Shard: p.spec.Shard, Steps: p.spec.Steps, Seed: p.spec.Seed}
	if s.Steps == 0 {
		s.Epochs = 1
	}
	p.ready.Store(true)
	for p.calls <= r.Epoch {
		p.calls++
		for shard, err := range g.Shards(ctx, s) {
			if err != nil {
				return err
			}
			p.weight = float64(len(shard.Samples)) / float64(cmp.Or(s.Shard, s.Batch))
			if err := p.pass(ctx, shard, current()); err != nil || r.Op != "next" {
				return err
			}
		}
		if g.Drained() {
			return nil
		}
	}
	return p.reply(ctx, answer{Epoch: current()})
}

// pass follows the script through one pass, and through the update if one follows.
func (p *peer) pass(ctx context.Context, shard elastic.Shard, epoch int) error {
	r, plan := &p.script.request, p.plan(shard)
	if plan.Alone {
		return p.localStep(ctx, plan, epoch)
	}
	if err := p.reply(ctx, answer{Passes: []pass{plan}, Epoch: epoch}); err != nil || r.Op != "step" {
		return err
	}
	if p.model.addRows(r); !plan.More {
		p.zero(slices.DeleteFunc(slices.Clone(r.Unused), p.model.TakesRows), plan.Side)
	}
	updated := false
	p.model.side, p.model.rates = plan.Side, nil
	err := p.adapter.Pass(true, func() error {
		updated = true
		return p.update(ctx, plan)
	})
	if p.observe(); err != nil || updated {
		return err
	}
	return p.reply(ctx, answer{Side: 1 - p.adapter.Side()})
}

// A series is local steps that the script gets in one answer, so that it need not wake this process for each.
type series struct {
	passes []pass
	each   time.Duration // how long one took in the last series
}

// seriesTime is about how long a series may take: the round cannot be cut short in it.
const seriesTime = 100 * time.Millisecond

// localStep adds a local step to the series, and lets the script take that when it is long enough. The group
// estimates from the steps so far when the round will end, so the first series are short.
func (p *peer) localStep(ctx context.Context, plan pass, epoch int) error {
	r := &p.series
	r.passes = append(r.passes, plan)
	n := len(r.passes)
	if done := p.adapter.Own() - (n - 1); plan.Last || n >= 3*done || time.Duration(n)*r.each >= seriesTime {
		began := time.Now()
		if err := p.reply(ctx, answer{Passes: r.passes, Epoch: epoch}); err != nil || !p.script.request.Took {
			return err
		}
		r.passes, r.each = r.passes[:0], time.Since(began)/time.Duration(n)
		defer p.observe()
	}
	return p.adapter.Stepped()
}

// plan describes a pass to the script.
func (p *peer) plan(shard elastic.Shard) pass {
	g := p.group
	s := pass{
		Samples: shard.Samples, Weight: p.weight, Local: g.Local() > 1, Side: p.adapter.Side(),
		First: p.adapter.Between(), More: !shard.Last, Last: shard.Last,
	}
	if s.Local {
		s.More = s.More && g.OwnWeight() == 0
		s.Alone = p.spec.Shard == 0
	} else if s.Mixed = p.mixed; g.Method() == nil {
		c, _, ok := g.Early()
		s.Early = ok && c.Size() > 1 && !c.AtOnce()
	}
	if !s.Alone && !p.homed {
		s.Homes, p.homed = p.model.homes(), true
	}
	return s
}

// zero clears the gradients that the script has not written.
func (p *peer) zero(params []int, side int) {
	for _, i := range params {
		p.adapter.Homes(i)[side].Zero()
	}
}

// observe publishes the loss of the last step.
func (p *peer) observe() {
	if p.adapter.Stats().Steps > 0 {
		p.group.Observe("loss", p.loss.Last())
	}
}

// update lets the script use the means, until it wants its next batch.
func (p *peer) update(ctx context.Context, plan pass) error {
	m := &means{Loss: number(p.loss.Now()), Rates: p.model.rates, Rows: p.model.moveRows(), Peers: 1}
	if !plan.Local {
		m.Peers = p.group.comm.Size()
	}
	for i, used := range p.used {
		if used.Now() == 0 {
			m.Unused = append(m.Unused, i)
		}
	}
	if b := p.model.buffers; b != nil && !plan.Local {
		b.Commit() // the script needs them now, and the Adapter commits after the update
		clear(b.change)
	}
	err := p.reply(ctx, answer{Means: m, Side: p.model.side})
	if p.script.request.Op == "again" {
		defer p.model.zeroTables()
	}
	for err == nil && p.script.request.Op == "again" {
		m, err = p.again(ctx, 1-p.model.side)
		if errors.Is(err, ring.ErrBroken) || errors.Is(err, allreduce.ErrMismatch) { // the next generation deals with both
			m, err = nil, nil
		}
		if err == nil {
			err = p.reply(ctx, answer{Means: m})
		}
	}
	return err
}

// again averages the gradients of a further backward pass in the step, as of the generator of a GAN, where they
// lie. The step has been reduced, so this is not repeated if the ring breaks: the script then leaves out the rest
// of its updates for these samples.
func (p *peer) again(ctx context.Context, side int) (*means, error) {
	c, unused := p.group.comm, p.script.request.Unused
	used := slices.Repeat([]uint64{1}, len(p.used))
	for _, i := range unused {
		used[i] = 0
	}
	if err := c.AllReduce(ctx, allreduce.Of(used), allreduce.Max); err != nil {
		return nil, err
	}
	p.zero(slices.DeleteFunc(unused, func(i int) bool { return used[i] == 0 }), side)
	m, sums := &means{Peers: c.Size()}, []allreduce.Into(nil)
	for i := range used {
		if v := vector(p.adapter.Homes(i)[side]); used[i] > 0 {
			sums = append(sums, allreduce.Into{To: v, From: v, By: 1 / p.group.total})
		} else {
			m.Unused = append(m.Unused, i)
		}
	}
	return m, c.SumEach(ctx, sums)
}

// save lets one peer write the result of an epoch.
func (p *peer) save(ctx context.Context) error {
	var failed error
	err := p.group.Save(ctx, func() error {
		done, err := p.script.order("write")
		if err == nil && done.Error != "" {
			err = errors.New(done.Error)
		}
		failed = err
		return err
	})
	if err = cmp.Or(failed, err); err != nil {
		return err
	}
	return p.reply(ctx, answer{})
}
