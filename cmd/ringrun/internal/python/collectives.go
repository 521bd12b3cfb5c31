package python

import (
	"context"
	"errors"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/ring"
)

// This file has the collectives that a script asks for besides the averaging of gradients. Those within a step are not
// repeated if the ring breaks: the script repeats the step.

// comm returns the communicator of the current step, or nil if there is none.
func (p *peer) comm() *allreduce.Comm {
	if p.updating {
		return p.group.comm
	}
	return p.guide.Comm()
}

// outcome turns the error of such a collective into an answer, if the next generation deals with that error.
func outcome(err error) (answer, error) {
	mismatch := errors.Is(err, allreduce.ErrMismatch)
	if mismatch || errors.Is(err, ring.ErrBroken) {
		return answer{Failed: true, Mismatch: mismatch}, nil
	}
	return answer{}, err
}

// gather returns the bytes of all peers.
func (p *peer) gather(ctx context.Context) (answer, [][]byte, error) {
	mine, err := p.script.payload(&p.script.request)
	c := p.comm()
	if err != nil || c == nil || (p.isConfidential() && !p.script.request.Public) {
		return answer{Failed: true}, nil, err
	}

	if !p.updating { // fast peers wait for slow ones here: at the roll call of a round, or in batch norm
		defer p.guide.Waiting()()
	}

	all, err := guardedGather(ctx, c.Plain(), mine)
	a, err := outcome(err)
	a.Rank = c.Rank()
	a.Writes = p.guide.WritesResult() || p.guide.SavesCopy()
	return a, all, err
}

// guardedGather is Comm.Gather. A peer whose script has ended also gathers, and an empty all-reduce turns that into a mismatch.
func guardedGather(ctx context.Context, c *allreduce.Comm, mine []byte) ([][]byte, error) {
	guard := c.Start(allreduce.Of(make([]int32, 1)), allreduce.Min)
	all, err := c.Gather(ctx, mine)
	return all, errors.Join(err, guard.Wait(ctx))
}

// add sums regions of the shared memory over all peers, in place.
func (p *peer) add(ctx context.Context) (answer, error) {
	c := p.comm()
	if c == nil || !p.updating { // only the communicator of Commit masks its sums
		return answer{Failed: true}, nil
	}

	var sums []allreduce.Into
	for _, t := range p.script.request.Regions {
		v := vector(p.model.array(t))
		sums = append(sums, allreduce.Into{To: v, From: v, By: 1})
	}
	return outcome(c.With(nil).SumEach(ctx, sums))
}

// sum evaluates over the ring, between two steps. The answer has Failed if the run has gone on without this peer.
func (p *peer) sum(ctx context.Context) error {
	r := &p.script.request
	total, ok, err := elastic.SumNamed(ctx, p.group.Group, r.Name, r.Samples.elastic(), p.compute)
	if err != nil {
		return err
	}
	if !ok {
		return p.reply(ctx, answer{Failed: true})
	}

	p.admit()
	a := p.place()
	a.Shape = total.Shape
	a.Writes = p.guide.SavesCopy()
	return p.reply(ctx, a, allreduce.Of(total.Sums).Bytes())
}

// compute lets the script compute one batch of a sum.
func (p *peer) compute(from, to int) (elastic.Summand, error) {
	done, err := p.script.order(answer{Order: "compute", Range: []int{from, to}, Unstage: p.model.release()})
	if done.Error != "" {
		return elastic.Summand{}, p.guide.Failure(err, true, done.Final)
	}
	if err != nil {
		return elastic.Summand{}, err
	}

	sums, err := p.script.numbers(&done)
	if err != nil {
		return elastic.Summand{}, err
	}
	p.noteSaves(&done)
	return elastic.Summand{Sums: sums, Shape: done.Shape}, nil
}

// noteSaves has the files that the script has saved copied to another host.
func (p *peer) noteSaves(r *request) {
	for _, save := range r.Saves {
		elastic.NoteSave(p.group.Group, time.Unix(0, save[0]), time.Unix(0, save[1]))
	}
}
