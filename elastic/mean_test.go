package elastic

import (
	"context"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/ringrun/ringrun/elastic/event"
)

// Mean is that over the samples of all peers, also of a short step at the end of an
// epoch, and in the step in which a peer dies; without Shards it is that over all peers.
//
// The peers are real, so that Mean is also tested in shared memory.
func TestMean(t *testing.T) {
	t.Parallel()
	c := newCluster(t, someSamples)
	c.loop = func(ctx context.Context, g *Group, p *peer) error {
		gradient := make([]float32, 2)
		for shard, err := range g.Shards(ctx, p.samples) {
			if err != nil {
				return err
			}
			if p.id == "p2-0" && shard.Step == 7 {
				p.kill()
				return errKilled
			}
			gradient[0] += float32(len(shard.Samples))
			err := Mean(ctx, g, gradient, func(mean []float32) error {
				if mean[0] < 0.999 || mean[0] > 1.001 || mean[1] != 0 {
					t.Errorf("%s, step %d: mean %v of samples that say 1 and 0", p.id, shard.Step, mean)
				}
				return nil
			})
			if err != nil {
				return err
			}
			if shard.Last && gradient[0] != 0 {
				t.Errorf("%s, step %d: the gradient is still %v", p.id, shard.Step, gradient)
			}
		}
		return nil
	}
	for range 3 {
		c.start(3)
	}
	c.wait()
	for _, p := range c.peers[:2] {
		if p.err != nil || !p.g.Complete() {
			t.Errorf("%s: %v, complete %t", p.id, p.err, p.g.Complete())
		}
	}

	c = newCluster(t, someSamples)
	c.loop = func(ctx context.Context, g *Group, p *peer) error {
		if err := g.Sync(ctx); err != nil {
			return err
		}
		for g.Steps() < 3 {
			err := Mean(ctx, g, []float64{float64(g.Rank())}, func(mean []float64) error {
				if mean[0] != 0.5 {
					t.Errorf("%s: mean %v of 0 and 1", p.id, mean)
				}
				return nil
			})
			if err != nil {
				return err
			}
		}
		return nil
	}
	c.start(2)
	c.start(2)
	c.wait()
	for _, p := range c.peers {
		if p.err != nil {
			t.Errorf("%s: %v", p.id, p.err)
		}
	}
}

// By a method that leaves something out peers come to the same parameters, though one dies, and
// what was left out comes later: but for what the dead one had.
func TestMeanByMethod(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		const length = 3000
		c := newCluster(t, someSamples)
		c.config = func(_ int, cfg *Config) { cfg.Codec = "topk:0.5,warmup=0" }
		learned := make([][]float32, 3)
		c.loop = func(ctx context.Context, g *Group, p *peer) error {
			if got, want := g.Method().Name(), "topk:0.5,warmup=0"; got != want {
				t.Errorf("%s uses %s, want %s", p.id, got, want)
			}
			gradient, sum := make([]float32, length), make([]float32, length)
			learned[p.id[1]-'0'] = sum
			for shard, err := range g.Shards(ctx, p.samples) {
				if err != nil {
					return err
				}
				if p.id == "p2-0" && shard.Step == 7 {
					p.kill()
					return errKilled
				}
				for i := range gradient {
					gradient[i] += float32(len(shard.Samples))
				}
				err := Mean(ctx, g, gradient, func(mean []float32) error {
					for i, v := range mean {
						sum[i] += v
					}
					return nil
				})
				if err != nil {
					return err
				}
			}
			p.steps = g.Steps()
			return nil
		}
		for range 3 {
			c.start(3)
		}
		c.wait()
		for i, p := range c.peers[:2] {
			if p.err != nil || !p.g.Complete() || !slices.Equal(learned[i], learned[0]) {
				t.Errorf("%s: %v, complete %t, or has learned something else than p0-0", p.id, p.err, p.g.Complete())
			}
		}
		least, most := slices.Min(learned[0]), slices.Max(learned[0])
		if steps := float32(c.peers[0].steps); least < steps-1 || least == most || most < steps-0.01 || most > steps+0.01 {
			t.Errorf("parameters have learned %v to %v in %v steps of 1, of which one peer can have lost a part", least, most, steps)
		}
	})
}

func TestCodecIsChecked(t *testing.T) {
	t.Parallel()
	for codec, want := range map[string]string{
		"topk:2":    `codec is "topk:2", which is wrong: topk: share is "2", expected a number from 1e-06 to 1`,
		"toppk:0.1": `codec is "toppk:0.1", expected raw, half, zstd, int8`,
		"half:2":    `codec is "half:2", which is wrong: half: no parameter "2"`,
	} {
		err := Run(t.Context(), Config{Codec: codec}, func(context.Context, *Group) error { return nil })
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %s", err, want)
		}
	}
}

// Where a codec makes zeros of most elements all peers leave it after the same step, and one of them
// says so.
func TestCodecThatLosesTooMuch(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		c.config = func(_ int, cfg *Config) { cfg.Codec, cfg.VerifyEvery = "int8", 1 }
		var said atomic.Int32
		c.heard = func(_ *peer, e event.Event) {
			if e.Kind == event.Travels {
				said.Add(1)
			}
		}
		var learned [3]float32
		c.loop = func(ctx context.Context, g *Group, p *peer) error {
			gradient := make([]float32, 3000)
			for shard, err := range g.Shards(ctx, p.samples) {
				if err != nil {
					return err
				}
				for i := range gradient {
					gradient[i] += float32(len(shard.Samples))
					if i%100 == 0 {
						gradient[i] *= 1e4
					}
				}
				err := Mean(ctx, g, gradient, func(mean []float32) error {
					learned[p.id[1]-'0'] += mean[1]
					return nil
				})
				if err != nil {
					return err
				}
			}
			p.steps = g.Steps()
			return nil
		}
		for range 3 {
			c.start(3)
		}
		c.wait()
		steps := float32(c.peers[0].steps)
		if learned[0] < steps/4 || learned[0] > steps*0.9 || learned[1] != learned[0] || learned[2] != learned[0] {
			t.Errorf("in %v steps of 1 peers have learned %v, want what comes after some of them", steps, learned)
		}
		if n := said.Load(); n != 1 {
			t.Errorf("said %d times, want once", n)
		}
	})
}

// A gradient that is not finite is told, with the peer that had it.
func TestMeanThatIsNotFinite(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, Samples{Count: 40, Batch: 20, Shard: 5, Epochs: 2, Seed: 1})
		said := make(chan string, 10)
		c.heard = func(p *peer, e event.Event) {
			if e.Kind == event.Spoiled {
				said <- e.For
			}
		}
		c.loop = func(ctx context.Context, g *Group, p *peer) error {
			gradient := make([]float32, 7)
			for shard, err := range g.Shards(ctx, p.samples) {
				if err != nil {
					return err
				}
				if p.id == "p1-0" && shard.Step == 2 {
					gradient[6] = float32(math.Inf(-1))
				}
				if err := Mean(ctx, g, gradient, func([]float32) error { return nil }); err != nil {
					return err
				}
			}
			return nil
		}
		for range 2 {
			c.start(2)
		}
		c.wait()
		for range 2 {
			select {
			case got := <-said:
				if want := "step 3: the gradient on p1-0 was not finite"; got != want {
					t.Errorf("said %q, want %q", got, want)
				}
			default:
				t.Error("not every peer says it")
			}
		}
	})
}

// Of a gradient that is mostly zero Mean sends the rest, also in the step that a death interrupts.
func TestMeanByRows(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		const length = 100003
		c := newCluster(t, someSamples)
		c.loop = func(ctx context.Context, g *Group, p *peer) error {
			gradient := make([]float32, length)
			for shard, err := range g.Shards(ctx, p.samples) {
				if err != nil {
					return err
				}
				if p.id == "p2-0" && shard.Step == 7 {
					p.kill()
					return errKilled
				}
				at := length - 1 - 1000*int(shard.Step%90)
				gradient[at] += float32(len(shard.Samples))
				err := Mean(ctx, g, gradient, func(mean []float32) error {
					if others := slices.Concat(mean[:at], mean[at+1:]); mean[at] < 0.999 || mean[at] > 1.001 || slices.Max(others) != 0 {
						t.Errorf("%s, step %d: means %v and up to %v of samples that say 1 and 0", p.id, shard.Step, mean[at], slices.Max(others))
					}
					return nil
				})
				if err != nil {
					return err
				}
			}
			if r := g.inspect().Rows; r == nil || r.Steps != g.Steps() || r.Of != length/16 || r.Width != 16 || r.Summed != 1 {
				t.Errorf("%s: rows %+v after %d steps", p.id, r, g.Steps())
			}
			return nil
		}
		for range 3 {
			c.start(3)
		}
		c.wait()
		for _, p := range c.peers[:2] {
			if p.err != nil || !p.g.Complete() {
				t.Errorf("%s: %v, complete %t", p.id, p.err, p.g.Complete())
			}
		}
	})
}
