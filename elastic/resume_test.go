package elastic

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"go.uber.org/zap"
)

// with changes what the peers of a restart are configured with.
func (r *restart) with(change func(cfg *Config)) *restart {
	before := r.config
	r.config = func(i int, cfg *Config) {
		before(i, cfg)
		change(cfg)
	}
	return r
}

// A run that cannot go on from the checkpoints that are there fails on all peers, and
// names the difference. Told to, it begins anew and leaves them; what goes on after
// that is the training begun last, though the other got further.
//
// Promise: resumption.
func TestResumeOrAnew(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		same := func(int) string { return dir }
		newRestart(t, same, 5).killAll(2, 23)

		other := newRestart(t, same, 5)
		other.samples.Seed = 2
		for range 2 {
			other.start(2)
		}
		other.wait()
		for _, p := range other.peers {
			if p.err == nil || !strings.Contains(p.err.Error(), "with seed 1, but this run has 500 with seed 2") || !strings.Contains(p.err.Error(), "000020.ckpt") {
				t.Errorf("%s: %v, want an error that names the file and both seeds", p.id, p.err)
			}
		}

		anew := newRestart(t, same, 5).with(func(cfg *Config) { cfg.Checkpoint.Anew = true })
		anew.killAll(2, 8)
		got := stepsIn(t, dir)
		slices.Sort(got)
		if want := []string{"10", "15", "20", "5"}; !slices.Equal(got, want) {
			t.Errorf("checkpoints %v, want %v", got, want)
		}
		if first := newRestart(t, same, 5).finish(3); first != 5 {
			t.Errorf("went on at step %d, want 5, of the training begun last", first)
		}
	})
}

// What was typed otherwise than when the checkpoint was written is named as it was typed.
func TestResumedWithOtherOptions(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		same := func(int) string { return dir }
		first := newRestart(t, same, 5)
		first.at = func(p *peer, _ Shard) error {
			p.g.disk.Told = startedWith([]string{"-lr", "0.1", "-batch=32", "-secret", "x"})
			return p.g.disk.Wait()
		}
		first.start(1)
		first.check()
		for _, tt := range []struct{ now, want string }{
			{"-lr 0.01 -batch 32", "this command has -lr 0.01, and the earlier one had -lr 0.1"},
			{"-lr 0.1", "this command has the default, and the earlier one had -batch 32"},
			{"-lr 0.1 --batch=32", ""},
		} {
			d := newDisk(Config{Checkpoint: Checkpoint{Dir: dir, Keep: 1}, Logger: zap.NewNop()}, nil)
			d.Told = startedWith(strings.Fields(tt.now))
			r := replica{sampler: &sampler.Sampler{State: &sampler.State{Samples: sampler.Samples(someSamples)}}, state: &counter{counts: make([]float64, someSamples.Count)}, logger: zap.NewNop()}
			if _, path, err := d.restore(&r, "p"); path == "" || err != nil || d.changed != tt.want {
				t.Errorf("%s: %q, %v, %q, want %q", tt.now, path, err, d.changed, tt.want)
			}
		}
	})
}

// Peers with folders of their own may have checkpoints of several trainings.
func TestLatest(t *testing.T) {
	all := []status{
		{ID: "a", HasState: true, Steps: 500, Sum: 1, resumeInfo: resumeInfo{Begun: "2026-01"}},
		{ID: "b", HasState: true, Steps: 100, Sum: 2, resumeInfo: resumeInfo{Begun: "2026-02"}},
		{ID: "c", HasState: true, Sum: 3, resumeInfo: resumeInfo{Begun: "2026-03"}},
	}
	p, err := decide(ofLatestTraining(all))
	if want := []bool{true, false, true}; err != nil || p.Source != 1 || !slices.Equal(p.Needs, want) {
		t.Errorf("%+v, %v; want the state of b for the others", p, err)
	}
}

// A run that has resumed at its end says that nothing is left, and what it was asked.
func TestNothingLeftToDo(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		same := func(int) string { return dir }
		newRestart(t, same, 5).finish(2)
		r := newRestart(t, same, 5)
		var mu sync.Mutex // guards said
		var said []string
		r.heard = func(_ *peer, e event.Event) {
			mu.Lock()
			defer mu.Unlock()
			if e.Kind == "idle" {
				said = append(said, fmt.Sprintf("%d %s", e.Steps, e.For))
			}
		}
		if first := r.finish(2); first != ^uint64(0) {
			t.Errorf("a pass at step %d, want none", first)
		}
		if want := "48 Epochs: 3"; len(said) == 0 || said[0] != want {
			t.Errorf("said %q, want %q", said, want)
		}
	})
}

// While a run goes on, no other of the same model and data gets its folder; one of
// other data does.
//
// This needs a file system whose flock works across all hosts that use the folder.
//
// Promise: resumption.
func TestFolderInUse(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	same := func(int) string { return dir }
	first := newRestart(t, same, 5)
	inside, over := make(chan struct{}), make(chan struct{})
	var once sync.Once
	first.at = func(p *peer, s Shard) error {
		once.Do(func() { close(inside) })
		<-over
		return nil
	}
	first.start(1)
	<-inside
	for _, seed := range []uint64{1, 2} {
		second := newRestart(t, same, 5).with(func(cfg *Config) {
			cfg.Membership.Run, cfg.lockTimeout = "another", time.Millisecond
		})
		second.samples.Seed = seed
		second.start(1)
		second.wait()
		err := second.peers[0].err
		if taken := err != nil && strings.Contains(err.Error(), "in use: "+dir+", by run test (p0-0), since "); taken != (seed == 1) || !taken && err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	}
	close(over)
	first.check()
	if left, _ := filepath.Glob(filepath.Join(dir, ".*")); len(left) > 0 {
		t.Errorf("%v are left", left)
	}
}

// After a checkpoint from the middle of the second epoch, the weights are not those of the end of the first.
func TestEpochEndedAfterACheckpoint(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		run := func(stopAt uint64) (ended []int) {
			c := newCluster(t, Samples{Count: 96, Batch: 32, Shard: 32, Epochs: 1, Seed: 1})
			c.config = func(_ int, cfg *Config) { cfg.Checkpoint.Dir = dir }
			c.loop = func(ctx context.Context, g *Group, _ *peer) error {
				for epoch := 1; epoch <= 3; epoch++ {
					for shard, err := range g.Shards(ctx, c.samples) {
						if err == nil {
							err = Mean(ctx, g, []float64{0}, func([]float64) error { return nil })
						}
						if err != nil || shard.Step+1 == stopAt {
							return err
						}
					}
					if g.EpochEnded(epoch) {
						ended = append(ended, epoch)
					}
				}
				return nil
			}
			p := c.start(1)
			if c.wait(); p.err != nil {
				t.Fatal(p.err)
			}
			return ended
		}
		if first, second := run(4), run(0); !slices.Equal(first, []int{1}) || !slices.Equal(second, []int{2, 3}) {
			t.Errorf("epochs %v have ended, and after the checkpoint %v; want 1, and then 2 and 3", first, second)
		}
	})
}
