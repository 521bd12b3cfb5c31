package ranks

import (
	"context"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic/event"
)

// A bucket is a vector of gradients that the script sums in every step. Only buckets use the codec. Each has its own
// residuals, since a script may sum them in any order.
type bucket struct {
	choice *compress.Choice
	steps  uint64
	whole  bool      // the next step must send the residuals
	input  []float32 // the guard of the codec compares it with the sum
}

func (p *peer) hasCodec() bool { return p.cfg.Codec != "" && p.cfg.Codec != allreduce.Raw.Name() }

// mayEncode reports whether the codec applies to a request. It is used only if that holds on all ranks: one that has
// run out of data contributes zeros, which are no bucket.
func (p *peer) mayEncode(g *group, r *request) bool {
	return p.hasCodec() && r.tag > 0 && r.element == allreduce.Float32 && r.op == allreduce.Sum && len(g.ranks) > 1
}

// sumEncoded sums the bucket with a tag.
func (p *peer) sumEncoded(ctx context.Context, g *group, tag int64, x []float32) error {
	b := g.buckets[tag]
	if b == nil || len(b.input) != len(x) {
		choice, err := compress.NewChoice(p.cfg.Codec, func(text string) {
			p.ring.Emit(event.Event{Kind: event.Travels, For: text})
		})
		if err != nil {
			return err
		}
		b = &bucket{choice: choice}
		g.buckets[tag] = b
	}
	return b.sum(ctx, g.encoding, x)
}

func (b *bucket) sum(ctx context.Context, comm *allreduce.Comm, x []float32) error {
	began := time.Now()
	comm = b.choice.On(comm)
	step := compress.Step{Number: b.steps, By: 1, Whole: b.whole}
	b.input = append(b.input[:0], x...)
	tensors := compress.AsMatrix(x, b.input)

	var err error
	if method := b.choice.Method(); method != nil {
		err = method.Sum(ctx, comm, step, tensors)
	} else {
		err = comm.AllReduce(ctx, allreduce.Of(x), allreduce.Sum)
	}
	if err == nil && b.choice.Due() {
		err = b.choice.Look(ctx, step, tensors)
	}
	if err == nil {
		err = b.choice.Summed(ctx, time.Since(began))
	}
	if err != nil {
		return err
	}

	b.whole = b.choice.Keep(step.Whole)
	b.steps++
	return nil
}
