package elastic

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
)

func newReplica(steps uint64, st *sampler.State) *replica {
	return &replica{sampler: &sampler.Sampler{Steps: steps, State: st}, state: &counter{counts: make([]float64, 5)}}
}

func savedReplica() *replica {
	return newReplica(7, &sampler.State{Samples: sampler.Samples(someSamples), Cursor: 40, Back: []int{3, 9}})
}

func saved(tb testing.TB) []byte {
	var b bytes.Buffer
	if err := savedReplica().save(&b); err != nil {
		tb.Fatal(err)
	}
	return b.Bytes()
}

func TestStateRoundTrip(t *testing.T) {
	r := newReplica(0, &sampler.State{Samples: sampler.Samples(someSamples)})
	if err := r.load(bytes.NewReader(saved(t))); err != nil {
		t.Fatal(err)
	}
	var again bytes.Buffer
	if err := r.save(&again); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(again.Bytes(), saved(t)) {
		t.Errorf("loaded and saved again: %q, want %q", again.Bytes(), saved(t))
	}
}

// A peer that misses the end of one step keeps what its method has left out of it, as the others
// do; one that is farther behind begins without.
func TestLeftOutByThoseWhoAreBehind(t *testing.T) {
	const size, sent = 4096, 41
	for steps, want := range map[uint64]float32{6: 2 * (size - sent), 5: size - sent} {
		net, ids := ringtest.NewNet(ringtest.Options{}), []string{"p0", "p1"}
		var comms [2]*allreduce.Comm
		var choices [2]*compress.Choice
		var sum float32
		both := func(f func(i int) error) {
			var g sync.WaitGroup
			for i := range ids {
				g.Go(func() {
					if err := f(i); err != nil {
						t.Error(err)
					}
				})
			}
			g.Wait()
		}
		step := func(i int, each float32, whole bool) error {
			x := slices.Repeat([]float32{each}, size)
			err := choices[i].Method().Sum(t.Context(), comms[i], compress.Step{Number: 1000, By: 1, Whole: whole},
				[]compress.Tensor{{Shape: []int{64, 64}, To: x, From: x}})
			if i == 0 {
				sum = 0
				for _, v := range x {
					sum += v
				}
			}
			return err
		}
		both(func(i int) (err error) {
			r, err := ring.Open(t.Context(), ring.Config{Self: ids[i], Peers: ids, Epoch: 1, Transport: net.Transport(ids[i])})
			if err == nil {
				comms[i] = allreduce.New(r, allreduce.Config{})
				choices[i], err = compress.NewChoice("topk:0.01", nil)
			}
			return err
		})
		if t.Failed() {
			return
		}
		both(func(i int) error { return step(i, 1, false) })
		choices[1].Keep(false)
		r := newReplica(steps, &sampler.State{Samples: sampler.Samples(someSamples)})
		r.choice = choices[0]
		if err := r.load(bytes.NewReader(saved(t))); err != nil {
			t.Fatal(err)
		}
		both(func(i int) error { return step(i, 0, true) })
		if sum != want {
			t.Errorf("from step %d to 7: %v was left, want %v", steps, sum, want)
		}
		both(func(i int) error { return comms[i].Close() })
	}
}

// A state that ends too early changes nothing.
func TestShortState(t *testing.T) {
	good := saved(t)
	for n := range good {
		r := newReplica(0, &sampler.State{Samples: sampler.Samples(someSamples)})
		if err := r.load(bytes.NewReader(good[:n])); err == nil || r.sampler.Steps != 0 {
			t.Fatalf("cut to %d of %d bytes: %v, after which there are %d steps", n, len(good), err, r.sampler.Steps)
		}
	}
}

// Promise: hostile traffic.
func FuzzReadProgress(f *testing.F) {
	f.Add(saved(f))
	f.Add([]byte{})
	f.Add([]byte{255, 255, 255, 255, '{'})
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, err := readProgress(bytes.NewReader(b)); err == nil && p.Ledger != nil && p.Ledger.Samples.Batch < 1<<16 {
			(&sampler.Sampler{State: p.Ledger}).Take(0, 1) // a state that passed validation can be worked with
		}
	})
}

// A restart is a cluster of peers with checkpoints, and what they log.
type restart struct {
	*cluster
	logs *observer.ObservedLogs
}

func newRestart(t *testing.T, dir func(i int) string, every uint64) *restart {
	core, logs := observer.New(zapcore.InfoLevel)
	c := newCluster(t, someSamples)
	i := 0
	c.config = func(_ int, cfg *Config) {
		cfg.Checkpoint = Checkpoint{Dir: dir(i), Every: every}
		cfg.Logger = zap.New(core)
		cfg.Membership.Logger = zap.NewNop()
		i++
	}
	return &restart{c, logs}
}

// killAll kills all peers before the pass of a step.
func (r *restart) killAll(n int, step uint64) {
	r.t.Helper()
	var there sync.WaitGroup
	there.Add(n)
	r.at = func(p *peer, s Shard) error {
		if s.Step < step {
			return p.g.disk.Wait() // the disk is slower than this model
		}
		there.Done()
		there.Wait()
		p.kill()
		return errKilled
	}
	for range n {
		r.start(n)
	}
	r.wait()
	for _, p := range r.peers {
		if !errors.Is(p.err, errKilled) {
			r.t.Fatalf("%s: %v, want %v", p.id, p.err, errKilled)
		}
	}
}

// finish lets n peers go on to the end, and returns the first step that they took.
func (r *restart) finish(n int) uint64 {
	r.t.Helper()
	first := ^uint64(0)
	var mu sync.Mutex
	r.at = func(p *peer, s Shard) error {
		mu.Lock()
		defer mu.Unlock()
		first = min(first, s.Step)
		if told := p.g.monitor.Committed(); told != s.Step {
			r.t.Errorf("%s tells who asks that it has made %d steps, and has made %d", p.id, told, s.Step)
		}
		return p.g.disk.Wait()
	}
	for range n {
		r.start(n)
	}
	r.check()
	return first
}

// logged returns the messages that name a file.
func (r *restart) logged(message, file string) int {
	n := 0
	for _, e := range r.logs.All() {
		if e.Message == message && strings.Contains(fmt.Sprint(e.ContextMap()["file"]), file) {
			n++
		}
	}
	return n
}

func files(t *testing.T, dir string) (names []string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

func stepsIn(t *testing.T, dir string) []string {
	t.Helper()
	out := files(t, dir)
	for i, name := range out {
		_, steps, _ := strings.Cut(name, "-")
		out[i] = strings.TrimLeft(strings.TrimSuffix(steps, ".ckpt"), "0")
	}
	return out
}

// All peers are killed. Others, more or fewer, go on from the last checkpoint, and
// every sample is still in exactly one step of each epoch.
//
// Promise: every sample once.
// Promise: resumption.
func TestRestart(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, 2, 4} {
		t.Run(fmt.Sprintf("peers=%d", n), func(t *testing.T) {
			dir := t.TempDir()
			same := func(int) string { return dir }
			newRestart(t, same, 5).killAll(3, 23)
			if got := stepsIn(t, dir); !slices.Equal(got, []string{"10", "15", "20"}) {
				t.Fatalf("checkpoints %v, want 10, 15, 20", got)
			}
			if first := newRestart(t, same, 5).finish(n); first != 20 {
				t.Errorf("went on at step %d, want 20", first)
			}
			if got := stepsIn(t, dir); got[len(got)-1] != "48" {
				t.Errorf("checkpoints %v, want the last at the end, after 48 steps", got)
			}
		})
	}
}

// Files that are damaged, of another data set or another model are named and left;
// the one before is used.
//
// Promise: whole checkpoints.
func TestRestartFromWhatIsGood(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		same := func(int) string { return dir }
		newRestart(t, same, 5).killAll(2, 23)
		newest := filepath.Join(dir, slices.Max(files(t, dir)))
		if err := os.Truncate(newest, 5000); err != nil {
			t.Fatal(err)
		}
		ours := files(t, dir)
		for steps, l := range map[uint64]checkpoint.Lineage{77: {Count: 3, Seed: 1}, 66: {Count: someSamples.Count, Seed: 1, Digest: []byte("a model")}} {
			k := checkpoint.NewWriter(checkpoint.Config{Dir: dir, Keep: 1}, zap.NewNop(), func(uint64, string, error) {})
			if err := errors.Join(k.Begin(checkpoint.Header{Steps: steps, Lineage: l}, savedReplica().save), k.Wait()); err != nil {
				t.Fatal(err)
			}
		}
		foreign := slices.DeleteFunc(files(t, dir), func(name string) bool { return slices.Contains(ours, name) })
		r := newRestart(t, same, 5)
		if first := r.finish(2); first != 15 {
			t.Errorf("went on at step %d, want 15", first)
		}
		for _, name := range append(foreign, filepath.Base(newest)) {
			if r.logged("skipping a checkpoint that this run cannot use", name) != 2 {
				t.Errorf("%s was not named by both peers", name)
			}
		}
		if left := files(t, dir); len(foreign) != 2 || !slices.Contains(left, foreign[0]) || !slices.Contains(left, foreign[1]) {
			t.Errorf("%v are left, want the files of others %v among them", left, foreign)
		}
	})
}

// Where nothing can be written, a run says so when it starts.
func TestRestartWithoutFolder(t *testing.T) {
	simulate(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "leads nowhere")
		if err := os.Symlink("nowhere", dir); err != nil {
			t.Skip(err)
		}
		r := newRestart(t, func(int) string { return dir }, 5)
		r.start(1)
		r.wait()
		if err := r.peers[0].err; err == nil || !strings.Contains(err.Error(), dir) {
			t.Errorf("%v, want an error that names %s", err, dir)
		}
	})
}

// Peers have folders of their own: the most advanced wins, whoever has it.
//
// This holds for the peers that are there when the group begins.
//
// Promise: resumption.
func TestRestartFromTheMostAdvanced(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		root := t.TempDir()
		own := func(i int) string { return filepath.Join(root, fmt.Sprint(i)) }
		newRestart(t, own, 5).killAll(1, 12)
		if err := os.Rename(own(0), own(2)); err != nil {
			t.Fatal(err)
		}
		newRestart(t, own, 5).killAll(1, 7)
		if first := newRestart(t, own, 5).finish(3); first != 10 {
			t.Errorf("went on at step %d, want 10, which the third peer has", first)
		}
	})
}

// The peer that writes dies; the next one writes.
//
// This needs another peer on the same host, or one that was given a folder.
//
// Promise: whole checkpoints.
func TestWriterDies(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		r := newRestart(t, func(int) string { return dir }, 5)
		var writers sync.Map
		r.at = func(p *peer, s Shard) error {
			if p.g.disk.Last() > 0 && s.Step == 22 {
				writers.Store(p, true)
			}
			if p.id == "p0-0" && s.Step == 12 {
				p.kill()
				return errKilled
			}
			return p.g.disk.Wait()
		}
		for range 3 {
			r.start(3)
		}
		r.check(r.peers[0])
		if got := stepsIn(t, dir); !slices.Equal(got, []string{"40", "45", "48"}) {
			t.Errorf("checkpoints %v, want 40, 45, 48", got)
		}
		n := 0
		for range writers.Range {
			n++
		}
		if n != 1 {
			t.Errorf("%d of the others have written by step 22, want one", n)
		}
	})
}

// Training does not wait for the disk, and the copy that is being written does not
// change.
//
// A checkpoint costs the memory of one copy of the state.
//
// Promise: whole checkpoints.
func TestSlowDisk(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		r := newRestart(t, func(int) string { return dir }, 1)
		release := make(chan struct{})
		var wrote atomic.Int32
		r.at = func(p *peer, s Shard) error {
			switch {
			case !s.Last:
			case s.Step == 0:
				p.g.disk.Write = func(c *checkpoint.Copy, dir string) (string, error) {
					wrote.Add(1)
					<-release
					return c.Save(dir)
				}
			case s.Step == 30:
				if n := wrote.Load(); n > 1 || !p.g.disk.Writing() {
					t.Errorf("%d writes have begun at step 30, under way %v; want the first", n, p.g.disk.Writing())
				}
				close(release)
			}
			return nil
		}
		r.start(1)
		r.check()
		if got := stepsIn(t, dir); got[len(got)-1] != "48" || len(got) > 3 {
			t.Errorf("checkpoints %v, want at most 3, the last at 48", got)
		}
	})
}

// Peers are replaced one by one by some that were told of no folder. On the same host they go on writing into
// that of the others; on another one it is said that nobody does.
//
// Promise: whole checkpoints.
func TestWriterIsReplaced(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	for _, host := range []string{"a", "b"} {
		t.Run("on "+host, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				dir := t.TempDir()
				r := newRestart(t, func(i int) string { return []string{dir, ""}[i] }, 5)
				r.hosts = []string{"a", host}
				r.with(func(cfg *Config) {
					if cfg.Membership.Found {
						cfg.Audit = "one"
					}
				})
				var once sync.Once
				r.at = func(p *peer, s Shard) error {
					switch {
					case s.Step == 7 && p.index() == 0:
						once.Do(func() { r.start(1) })
						p.awaitChange(r.ctx, p.g.View()+1)
					case s.Step == 12 && p.index() == 0:
						p.g.Drain()
					case s.Step == 12:
						p.awaitChange(r.ctx, p.g.View()+1)
					default:
						time.Sleep(reportTime) // a pace at which reports follow each step
					}
					return p.g.disk.Wait()
				}
				r.start(1)
				r.wait()
				r.check(r.peers[0])
				if n := r.logs.FilterMessage(nobodyAudits).Len(); n != 1 {
					t.Errorf("that the audit ends was said %d times", n)
				}
				said := r.logs.FilterMessage(nobodyWrites).Len()
				got, lapsed := stepsIn(t, dir), r.peers[1].g.inspect().Lapsed
				again := newRestart(t, func(int) string { return dir }, 5).with(func(cfg *Config) { cfg.Membership.Run = "another" })
				again.start(1)
				again.check()
				if last := got[len(got)-1]; (last == "48") != (host == "a") || (said > 0) == (host == "a") || lapsed == (host == "a") {
					t.Errorf("the last checkpoint is of step %s; that there are no more was said %d times, and status says %t", last, said, lapsed)
				}
			})
		})
	}
}

// The only host with checkpoints fails, and the other peers go on. Its folder cannot be resumed until they have ended.
func TestNoSecondRunBesideSurvivors(t *testing.T) {
	t.Parallel()
	for name, run := range map[string]string{"the same secret": "test", "another secret": "another"} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				dir := t.TempDir()
				first := newRestart(t, func(i int) string { return []string{dir, "", ""}[i] }, 5)
				first.hosts = []string{"a", "b", "c"}
				release := make(chan struct{})
				first.at = func(p *peer, s Shard) error {
					switch {
					case s.Step == 12 && p.index() == 0:
						p.kill()
						return errKilled
					case s.Step == 15:
						<-release
					}
					return p.g.disk.Wait()
				}
				for range 3 {
					first.start(3)
				}
				<-first.peers[0].done

				resume := func(dir string) error {
					r := newRestart(t, func(int) string { return dir }, 5).with(func(cfg *Config) {
						cfg.Membership.Run = run
						cfg.Membership.ID = "p0-again"
					})
					r.net = first.net
					p := r.start(1)
					r.wait()
					return p.err
				}
				for range 2 { // a refusal leaves the list of peers in place
					if err := resume(dir); err == nil || !strings.Contains(err.Error(), "ringrun -join 127.0.0.1:") {
						t.Errorf("resuming beside the survivors: %v, want a refusal with their address", err)
					}
				}

				copied := t.TempDir()
				if err := os.CopyFS(copied, os.DirFS(dir)); err != nil {
					t.Error(err)
				}
				if err := resume(copied); err != nil {
					t.Errorf("resuming from a copy of the folder: %v", err)
				}

				close(release)
				first.wait()
				if err := resume(dir); err != nil {
					t.Errorf("resuming after the survivors have ended: %v", err)
				}
			})
		})
	}
}

// A program ends the context of its peers when it is told to end, in the middle of a step: the last step that
// was whole is in a checkpoint.
func TestCancelledRunIsKept(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		r := newRestart(t, func(int) string { return dir }, 1000)
		var there sync.WaitGroup
		there.Add(2)
		r.at = func(p *peer, s Shard) error {
			if s.Step < 7 || !s.Last {
				return nil
			}
			there.Done()
			there.Wait()
			for _, p := range r.peers {
				p.cancel()
			}
			return context.Canceled
		}
		for range 2 {
			r.start(2)
		}
		r.wait()
		if got := stepsIn(t, dir); !slices.Equal(got, []string{"7"}) {
			t.Errorf("checkpoints %v, want one of step 7", got)
		}
	})
}

func TestCheckpointSettings(t *testing.T) {
	for s, want := range map[string]Checkpoint{"100": {Every: 100}, "30s": {Interval: 30 * time.Second}, "2 min": {Interval: 2 * time.Minute}, "0": {}, "": {}, "-1s": {}, "soon": {}} {
		steps, interval, err := ParseEvery(s)
		if steps != want.Every || interval != want.Interval || (err == nil) != (want != Checkpoint{}) {
			t.Errorf("%q: %d steps, %v, %v", s, steps, interval, err)
		}
	}
	t.Setenv("RINGRUN_CHECKPOINT_DIR", "d")
	t.Setenv("RINGRUN_CHECKPOINT_EVERY", "7")
	t.Setenv("RINGRUN_CHECKPOINT_KEEP", "2")
	c, err := FromEnv()
	if want := (Checkpoint{Dir: "d", Every: 7, Keep: 2}); err != nil || c.Checkpoint != want {
		t.Errorf("%+v, %v, want %+v", c.Checkpoint, err, want)
	}
	t.Setenv("RINGRUN_CHECKPOINT_KEEP", "none")
	if _, err := FromEnv(); err == nil || !strings.Contains(err.Error(), "RINGRUN_CHECKPOINT_KEEP") {
		t.Errorf("%v, want an error that names the variable", err)
	}
}

// On each host the first peer in rank order writes.
func TestWhoWrites(t *testing.T) {
	v := membership.View{Peers: []membership.Peer{{Addr: "10.0.0.2:1"}, {Addr: "10.0.0.2:2"}, {Addr: "10.0.0.3:1"}, {Addr: "10.0.0.2:3"}, {Addr: "[fd00::1]:1"}}}
	for _, place := range []string{"x", "y", "x"} {
		v.Peers = append(v.Peers, membership.Peer{Addr: "10.0.0.2:9", Meta: []byte(`{"place":"` + place + `"}`)})
	}
	for rank, want := range []bool{true, false, true, false, true, true, true, false} {
		if firstOfHost(v, rank) != want {
			t.Errorf("rank %d writes: %v, want %v", rank, !want, want)
		}
	}
}
