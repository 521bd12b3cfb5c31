package elastic

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// sitesOfTests are the sets of a federation: the first sample of each in the pooled data, and their number.
var sitesOfTests = map[string][2]int{"north": {0, 70}, "south": {70, 20}, "west": {90, 10}, "east": {100, 20}, "cloud": {0, 0}}

const pooledSamples = 120

// A federation is a cluster whose peers hold named sets. Its model counts how often each sample was in a step.
type federation struct {
	*cluster
	streams bool
	summed  func(p *peer, step, view uint64, sum []float64) // is called with each sum that a peer gets
	waits   chan string                                     // receives what the founder reports of absent sets

	mu       sync.Mutex
	records  bytes.Buffer // the audit, which only the founder writes
	lastLine string
}

// newFederation returns one whose sums are open.
func newFederation(t *testing.T, s Samples) *federation {
	s.Count = pooledSamples
	f := &federation{cluster: newCluster(t, s), waits: make(chan string, 100)}
	f.diverge = "stop"
	f.loop = f.count
	f.configure(func(*Config) {})

	f.heard = func(p *peer, e event.Event) {
		f.mu.Lock()
		defer f.mu.Unlock()
		switch {
		case p.index() > 0:
		case e.Kind == event.Audit:
			fmt.Fprintf(&f.records, "%s\n", e.Record)
		case e.Kind == event.Sets:
			f.lastLine = e.For
		case e.Kind == event.Absent:
			f.waits <- e.For
		}
	}
	return f
}

func (f *federation) configure(change func(cfg *Config)) {
	f.config = func(i int, cfg *Config) {
		if i == 0 {
			cfg.Audit = "founder"
		}
		cfg.Secure = SecureOff
		change(cfg)
	}
}

func (f *federation) add(size int, set string) *peer {
	return f.startAs(size, func(p *peer) {
		p.samples.Set = set
		p.samples.Count = sitesOfTests[set][1]
	})
}

func (f *federation) found(sets ...string) {
	for _, set := range sets {
		f.add(len(sets), set)
	}
}

// awaitNotice waits until the founder reports a text about absent sets.
func (f *federation) awaitNotice(text string) {
	f.t.Helper()
	for {
		select {
		case got := <-f.waits:
			if strings.Contains(got, text) {
				return
			}
		case <-f.ctx.Done():
			f.t.Fatalf("no notice has %q; the founder: %v", text, f.peers[0].err)
		}
	}
}

// killAt kills a peer before its first pass of a step.
func (f *federation) killAt(index int, step uint64) {
	f.at = func(p *peer, shard Shard) error {
		if p.index() != index || shard.Step != step {
			return nil
		}
		p.kill()
		return errKilled
	}
}

// killAtFrame kills peer 1 when it sends the nth frame of the second step, or later.
func (f *federation) killAtFrame(n int) {
	f.tap = new(tap)
	f.tap.see = func(p *peer, _ ring.Edge, h ring.Header, _ []byte) error {
		select {
		case <-p.began:
		default:
			return nil
		}
		if p.index() != 1 || h.Kind != ring.Data || p.g.monitor.Committed() < 1 {
			return nil
		}

		f.mu.Lock()
		defer f.mu.Unlock()
		if n--; n >= 0 {
			return nil
		}
		return f.tap.kill(p)
	}
}

func (f *federation) deal(ctx context.Context, g *Group, p *peer) iter.Seq2[Shard, error] {
	if !f.streams {
		return g.Shards(ctx, p.samples)
	}

	stream := Stream[int](func(int) iter.Seq2[int, error] {
		return func(yield func(int, error) bool) {
			for i := p.samples.Count - 1; i >= 0 && yield(i, nil); i-- {
			}
		}
	})
	return func(yield func(Shard, error) bool) {
		for shard, err := range stream.Shards(ctx, g, p.samples) {
			shard.Samples = shard.Values
			if !yield(shard.Shard, err) {
				return
			}
		}
	}
}

// count is the program of a peer.
func (f *federation) count(ctx context.Context, g *Group, p *peer) error {
	own, sum := make([]float64, pooledSamples), make([]float64, pooledSamples)
	reduce := func(c *allreduce.Comm, w Weights) error {
		copy(sum, own)
		if err := c.AllReduce(ctx, allreduce.Of(sum), allreduce.Sum); err != nil {
			return err
		}
		if f.summed != nil {
			f.summed(p, g.Steps(), c.Epoch(), sum)
		}
		if math.Abs(w.Mine/w.Total-totalOf(own)/totalOf(sum)) > 1e-12 {
			return fmt.Errorf("weights %+v for %v of %v samples", w, totalOf(own), totalOf(sum))
		}
		return nil
	}
	apply := func() error {
		for i, x := range sum {
			p.model.counts[i] += x
		}
		return nil
	}

	for shard, err := range f.deal(ctx, g, p) {
		if err == nil && f.at != nil {
			err = f.at(p, shard)
		}
		if err != nil {
			return err
		}

		for _, i := range shard.Samples {
			own[sitesOfTests[p.samples.Set][0]+i]++
		}
		if !shard.Last {
			continue
		}
		if _, err := g.Commit(ctx, reduce, apply); err != nil {
			return err
		}
		clear(own)
	}

	if f.end != nil {
		return f.end(ctx, g, p)
	}
	return nil
}

func totalOf(x []float64) (total float64) {
	for _, v := range x {
		total += v
	}
	return total
}

// verify waits for the end, checks the model against the audit and the last line, and returns the missed samples.
func (f *federation) verify(failing ...int) (missed int) {
	f.t.Helper()
	f.wait()
	model := f.peers[0].model.counts
	for i, p := range f.peers {
		if !slices.Contains(failing, i) && (p.err != nil || !slices.Equal(p.model.counts, model)) {
			f.t.Fatalf("%s ends with %v and %v, the founder with %v", p.id, p.err, p.model.counts, model)
		}
	}

	report, err := CheckAudit(&f.records)
	if err != nil || len(report.Problems) > 0 || report.Walks != f.samples.Epochs || len(report.Sets) == 0 {
		f.t.Fatalf("the audit: %+v, %v", report, err)
	}
	for _, set := range report.Sets {
		site := sitesOfTests[set.Name]
		uses := model[site[0]:][:site[1]]
		epochs := f.samples.Epochs - set.From
		if int(totalOf(uses)) != epochs*site[1]-set.Missed || int(slices.Max(uses)) > epochs {
			f.t.Errorf("the samples of %v were used %v times", set, uses)
		}
		if !strings.Contains(f.lastLine, set.String()) {
			f.t.Errorf("the last line has %q, and the audit %v", f.lastLine, set)
		}
		missed += set.Missed
	}
	return missed
}

// The peers are real, so that sets are also tested in shared memory.
func TestSetsCountByTheirSize(t *testing.T) {
	t.Parallel()
	f := newFederation(t, Samples{Batch: 20, Shard: 3, Epochs: 2})
	f.summed = func(_ *peer, step, _ uint64, sum []float64) {
		if got := []float64{totalOf(sum[:70]), totalOf(sum[70:90]), totalOf(sum[90:])}; !slices.Equal(got, []float64{14, 4, 2}) {
			t.Errorf("step %d has %v samples of the sets", step, got)
		}
	}

	f.found("cloud", "west", "north", "south", "north")
	if missed := f.verify(); missed > 0 {
		t.Errorf("%d samples were missed", missed)
	}
}

// The run waits for a set, whichever frame its only peer has sent last.
//
// Promise: every sample once.
func TestSetIsWaitedFor(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	for frame := range 8 {
		t.Run(fmt.Sprint(frame), func(t *testing.T) {
			t.Parallel()
			simulate(t, func(t *testing.T) {
				f := newFederation(t, Samples{Batch: 9, Shard: 2, Epochs: 3, Local: 1 + 2*(frame/2%2)})
				f.streams = frame >= 4
				f.killAtFrame(frame)

				f.found("north", "south", "west")
				f.awaitNotice("waits for set south")
				f.add(1, "south")
				if missed := f.verify(1); missed > 0 {
					t.Errorf("%d samples were missed", missed)
				}
			})
		})
	}
}

func TestSetOutlivesOneOfItsPeers(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		for _, streams := range []bool{false, true} {
			f := newFederation(t, Samples{Batch: 30, Epochs: 2})
			f.streams = streams
			f.killAt(1, 2)
			f.found("south", "north", "north")
			if missed := f.verify(1); missed > 0 || len(f.waits) > 0 {
				t.Errorf("streams %t: %d samples were missed, with %d notices", streams, missed, len(f.waits))
			}
		}
	})
}

func TestAbsentSetIsNamed(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		f := newFederation(t, Samples{Batch: 1, Epochs: 2}) // some steps have only a sample of the absent set
		f.minimum = 2
		f.killAt(1, 50)
		f.end = func(ctx context.Context, g *Group, p *peer) error { return evaluateSets(ctx, g, p, 80) }

		f.found("north", "south", "west")
		f.awaitNotice("goes on without set south")
		f.awaitNotice("the evaluation after step 200 lacks set south")
		if missed := f.verify(1); missed != 30 {
			t.Errorf("%d samples were missed, want 30", missed)
		}
	})
}

// evaluateSets returns an error unless a Sum over the sets has so many samples, and one without a set only this peer's.
func evaluateSets(ctx context.Context, g *Group, p *peer, want float64) error {
	count := func(samples []int, sums []float64) error {
		sums[0] = float64(len(samples))
		return nil
	}

	got := make([]float64, 2)
	err := errors.Join(
		g.Sum(ctx, Samples{Set: p.samples.Set, Count: p.samples.Count, Batch: 8}, got[:1], count),
		g.Sum(ctx, Samples{Count: p.samples.Count, Batch: 8}, got[1:], count))
	if err == nil && fmt.Sprint(got) != fmt.Sprint([]float64{want, float64(p.samples.Count)}) {
		return fmt.Errorf("the evaluations have %v samples", got)
	}
	return err
}

func TestWaitForSetEnds(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		f := newFederation(t, Samples{Batch: 20, Epochs: 2})
		f.configure(func(cfg *Config) { cfg.MinWait = time.Millisecond })
		f.killAt(1, 0)
		f.found("north", "south")
		f.wait()
		if err := f.peers[0].err; err == nil || !strings.Contains(err.Error(), "waited 1ms for set south") {
			t.Errorf("the founder ends with %v", err)
		}
	})
}

// TestSetsAreKnownBeforeTraining checks that MinSize counts sets, also if they come one by one.
func TestSetsAreKnownBeforeTraining(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		f := newFederation(t, Samples{Batch: 20, Epochs: 1})
		f.minimum = 3
		f.loop = func(ctx context.Context, g *Group, p *peer) error {
			sets, err := g.Sets(ctx, p.samples)
			if got := fmt.Sprint(sets); got != "[north (70 samples) south (20 samples) west (10 samples)]" {
				return fmt.Errorf("the sets are %s, %v", got, err)
			}
			return errors.Join(evaluateSets(ctx, g, p, 100), f.count(ctx, g, p))
		}

		for _, set := range []string{"west", "north", "north"} {
			f.add(1, set)
		}
		f.awaitNotice("waits for 3 sets (it has sets north, west)")
		f.add(1, "south")
		f.verify()
	})
}

func TestLateAndWrongSets(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		f := newFederation(t, Samples{Batch: 20, Epochs: 3})
		f.killAt(1, 2)
		f.found("north", "south", "west")
		f.awaitNotice("waits for set south")

		for want, change := range map[string]func(*peer){
			"has 20 samples in this run, and 120 on": func(p *peer) { p.samples.Set = "south" },
			"name the set of every peer":             func(*peer) {},
			"printable text":                         func(p *peer) { p.samples.Set = "south\r" },
		} {
			p := f.startAs(1, change)
			<-p.done
			if p.err == nil || !strings.Contains(p.err.Error(), want) {
				t.Errorf("got %v, want %q", p.err, want)
			}
		}

		f.add(1, "east")
		f.awaitNotice("takes part from epoch 2 on")
		f.add(1, "south")
		if missed := f.verify(1, 3, 4, 5); missed > 0 || !strings.Contains(f.lastLine, "east (20 samples, absent before epoch 2)") {
			t.Errorf("%d samples were missed: %s", missed, f.lastLine)
		}
	})
}
