package loop

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/memnet"
	"go.uber.org/zap"
)

// simulate runs a test in virtual time. The peers of its clusters have a network in memory, and the users' defaults.
func simulate(t *testing.T, test func(t *testing.T)) {
	memnet.Run(t, func(t *testing.T, _ *memnet.Net) { test(t) })
}

// A cluster is a group of peers in this process. Outside of simulate they have real sockets and shared memory.
type cluster struct {
	t     *testing.T
	ctx   context.Context
	net   *memnet.Net // nil in real time
	addr  chan string // of the first
	codec string

	logger *zap.Logger
	config func(i int, cfg *elastic.Config) // may be nil
}

func newCluster(t *testing.T) *cluster {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	s := &cluster{t: t, ctx: ctx, addr: make(chan string, 1)}
	if memnet.IsVirtualTime() {
		s.net = &memnet.Net{Latency: 100 * time.Microsecond} // so that steps take time
	}
	return s
}

// Write takes what the first peer reports, a line each.
func (s *cluster) Write(b []byte) (int, error) {
	var e event.Event
	if err := json.Unmarshal(b, &e); err != nil {
		return 0, err
	}
	if e.Kind == "listening" {
		s.addr <- e.Addr
	}
	return len(b), nil
}

// join makes peer i of a group that begins with size peers.
func (s *cluster) join(i, size int, opts ...Option) (*Trainer, error) {
	cfg := elastic.Config{
		Membership: membership.Config{ID: fmt.Sprint("p", i), Run: s.t.Name(), Secret: []byte("a secret of the test"), Found: i == 0},
		Size:       size, VerifyEvery: 1, OnDivergence: "stop", Codec: s.codec, Logger: s.logger,
	}
	if s.net != nil {
		cfg.Membership.Sockets = s.net.Host("127.0.0.1", "")
		cfg.Membership.Bind = "127.0.0.1:0"
	} else { // a busy machine must not lose a peer, skip one, or change the parts
		cfg.Silence = 20 * time.Second
		cfg.Shares = "even"
	}
	if s.config != nil {
		s.config(i, &cfg)
	}
	if i == 0 {
		cfg.Report = s
	} else {
		addr := <-s.addr
		s.addr <- addr
		cfg.Membership.Join = []string{addr}
	}
	return Join(s.ctx, append(opts, With(cfg))...)
}

// A program learns y = x·w + b by heart, with momentum.
type program struct {
	w, dw  []float32
	b, db  []float64
	moment []float32
	steps  int
	loss   float64

	means   bool // its gradients are means over the samples of a pass
	ready   bool // it says when they are there,
	changes bool // and changes them then
	stats   adapter.Stats
	whole   bool // it has the weights of the end
	after   func(step int) error
	passes  int
	spoil   func(pass int) float64 // is added to an element of the gradient
	skip    func() bool            // whether the loop does nothing with the mean
}

const inputs = 6

func newProgram(i int) *program {
	s := &program{w: make([]float32, inputs), dw: make([]float32, inputs), b: []float64{float64(i)}, db: make([]float64, 1), moment: make([]float32, inputs)}
	for k := range s.w {
		s.w[k] = float32(i) // of others than the first it does not count
	}
	return s
}

func (s *program) attach(t *Trainer) {
	t.Param("w", s.w, s.dw, 2, 3)
	t.Param64("b", s.b, s.db)
	t.Keep("momentum", s.moment)
	t.Keep("steps", &s.steps)
	t.Average(&s.loss)
}

// pass adds what samples say to the gradients.
func (s *program) pass(t *Trainer, samples []int) {
	n := 1.0
	if s.means {
		n = float64(len(samples)) // 0/0 where there are none
		s.loss, s.db[0], s.dw[0] = s.loss/n, s.db[0]/n, s.dw[0]/float32(n)
	}
	for _, i := range samples {
		wrong := s.b[0] - 1
		for k, w := range s.w {
			wrong += float64(w-float32(k)) * math.Sin(float64((i+1)*(k+1)))
		}
		s.loss += wrong * wrong / n
		s.db[0] += wrong / n
		for k := range s.dw {
			s.dw[k] += float32(wrong * math.Sin(float64((i+1)*(k+1))) / n)
		}
	}
	if s.passes++; s.spoil != nil {
		s.dw[3] += float32(s.spoil(s.passes))
	}
	if s.ready {
		t.Ready("b")
		t.Ready("w")
	}
}

func (s *program) update() {
	s.steps++
	s.b[0] -= 0.2 * s.db[0]
	for k, g := range s.dw {
		s.moment[k] = 0.5*s.moment[k] + g
		s.w[k] -= 0.2 * s.moment[k]
	}
}

func (s *program) learn(t *Trainer, samples elastic.Samples) error {
	s.attach(t)
	for shard := range t.Shards(samples) {
		s.pass(t, shard.Samples)
		if s.changes {
			s.dw[2] /= 2
		}
		if t.Step() && (s.skip == nil || !s.skip()) {
			s.update()
			if s.after != nil {
				if err := s.after(s.steps); err != nil {
					return t.Fail(err)
				}
			}
		}
	}
	if t.adapter != nil {
		s.stats = t.adapter.Stats()
	}
	err := t.Close()
	s.whole = t.Group().Complete()
	return err
}

// state is all that equal peers have alike.
func (s *program) state() string { return fmt.Sprint(s.w, s.b, s.moment, s.steps) }

// distance is how far two programs are from each other.
func (s *program) distance(o *program) float64 {
	far := math.Abs(s.b[0] - o.b[0])
	for k := range s.w {
		far = max(far, math.Abs(float64(s.w[k]-o.w[k])))
	}
	return far
}

var testSamples = elastic.Samples{Count: 100, Batch: 24, Epochs: 6, Seed: 1}

// together lets each peer of a group learn, and returns them when all have ended well.
func (s *cluster) together(size int, samples elastic.Samples, prepare func(*program), opts ...Option) []*program {
	s.t.Helper()
	all, errs := make([]*program, size), make([]error, size)
	var wait sync.WaitGroup
	for i := range all {
		all[i] = newProgram(i)
		prepare(all[i])
		wait.Go(func() {
			tr, err := s.join(i, size, opts...)
			if err == nil {
				err = all[i].learn(tr, samples)
			}
			errs[i] = err
		})
	}
	wait.Wait()
	if err := errors.Join(errs...); err != nil {
		s.t.Fatal(err)
	}
	for _, o := range all[1:] {
		if o.state() != all[0].state() {
			s.t.Errorf("peers end with %s and %s", all[0].state(), o.state())
		}
	}
	return all
}

// However the loop hands over its gradients, and however many peers there are: all end with the
// same bits, and with what one peer makes of the same batches.
func TestAnyNumberOfPeers(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	alone := newCluster(t).together(1, testSamples, func(*program) {})[0]
	if alone.steps != 30 || alone.distance(newProgram(0)) < 1 {
		t.Fatalf("alone: %s after %d steps, want 30", alone.state(), alone.steps)
	}
	coarse := testSamples
	coarse.Shard = 5 // several passes in a step, the last of them short
	// Each size meets all pairs of the other three; each of their triples is there once at least.
	for _, tt := range []struct {
		size                  int // of 5 one has nothing to do in the last step
		several, means, ready bool
	}{
		{1, false, false, false}, {1, false, true, true}, {1, true, false, true}, {1, true, true, false},
		{2, false, false, true}, {2, false, true, false}, {2, true, false, false}, {2, true, true, true},
		{5, false, false, false}, {5, false, true, true}, {5, true, false, true}, {5, true, true, false},
	} {
		if testing.Short() && tt.size != 2 {
			continue
		}
		t.Run(fmt.Sprintf("%+v", tt), func(t *testing.T) {
			samples, opts := testSamples, []Option{}
			if tt.several {
				samples = coarse
			}
			if tt.means {
				opts = append(opts, MeanLoss())
			}
			got := newCluster(t).together(tt.size, samples, func(s *program) { s.means, s.ready = tt.means, tt.ready }, opts...)
			if far := got[0].distance(alone); !(far < 1e-5) || got[0].steps != alone.steps {
				t.Errorf("%s after %d steps, one peer has %s: %v apart", got[0].state(), got[0].steps, alone.state(), far)
			}
		})
	}
}

// A framework that hides its gradients, and changes its weights in memory that is another after each
// pass, learns the same with others as alone.
func TestWeights(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	alone := newCluster(t).together(1, testSamples, func(*program) {})[0]
	coarse := testSamples
	coarse.Shard = 5 // several passes in a step, the last of them short
	for _, means := range []bool{false, true} {
		for _, samples := range []elastic.Samples{testSamples, coarse} {
			if testing.Short() && (!means || samples.Shard == 0) {
				continue
			}
			s, all, errs := newCluster(t), make([]*program, weightsPeers), make([]error, weightsPeers)
			var wait sync.WaitGroup
			for i := range all {
				wait.Go(func() { errs[i] = trainByWeights(s, i, means, samples, &all[i]) })
			}
			wait.Wait()
			if err := errors.Join(errs...); err != nil {
				t.Fatal(err)
			}
			for i, st := range all {
				if st.state() != all[0].state() || !(st.distance(alone) < 1e-4) {
					t.Errorf("peer %d ends with %s, peer 0 with %s, and one alone with %s", i, st.state(), all[0].state(), alone.state())
				}
			}
		}
	}
}

// weightsPeers is how many peers TestWeights has: one more than samples in the last step of a walk
// through the data.
const weightsPeers = 5

// trainByWeights lets a program learn with a solver of its own.
func trainByWeights(s *cluster, i int, means bool, samples elastic.Samples, end **program) error {
	var opts []Option
	if means {
		opts = append(opts, MeanLoss())
	}
	tr, err := s.join(i, weightsPeers, opts...)
	if err != nil {
		return err
	}
	st := newProgram(i)
	*end = st
	bias := []float32{float32(st.b[0])}
	tr.Weights("w", func(use func([]float32)) { use(st.w) }, 2, 3)
	tr.Weights("momentum", func(use func([]float32)) { use(st.moment) })
	tr.Weights("b", func(use func([]float32)) { use(bias) })
	for shard := range tr.Shards(samples) {
		st.w, st.moment, bias = slices.Clone(st.w), slices.Clone(st.moment), slices.Clone(bias)
		st.means, st.b[0] = true, float64(bias[0])
		st.pass(tr, shard.Samples) // of none it would learn what is no number
		st.update()
		bias[0] = float32(st.b[0])
		clear(st.dw)
		clear(st.db)
		tr.Step()
	}
	st.b[0], st.steps = float64(bias[0]), 0
	return tr.Close()
}

// With Ready gradients travel before the pass is over. If one peer changes its own after that, they
// count as it leaves them, and it is told.
func TestReady(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2)) // with one, the peers of a host send nothing early

	var ends []string
	for _, ready := range []bool{false, true} {
		got := newCluster(t).together(2, testSamples, func(s *program) { s.ready, s.changes = ready, s.b[0] == 1 })
		if s := got[0].stats; ready != (s.Early > 0) || ready != (s.Redone > 0) {
			t.Errorf("ready %t: counted %+v", ready, s)
		}
		ends = append(ends, got[0].state())
	}
	if ends[0] != ends[1] {
		t.Errorf("without Ready %s, with it %s", ends[0], ends[1])
	}
}

// A textShard is a shard as another package might pass it on.
type textShard struct {
	elastic.Shard
	text string
}

// What another package makes of the samples of a group trains like the samples.
func TestOver(t *testing.T) {
	want := newCluster(t).together(1, testSamples, func(*program) {})[0]
	tr, err := newCluster(t).join(0, 1)
	if err != nil {
		t.Fatal(err)
	}
	read := func(ctx context.Context, g *elastic.Group, samples elastic.Samples) iter.Seq2[textShard, error] {
		return func(yield func(textShard, error) bool) {
			for shard, err := range g.Shards(ctx, samples) {
				if !yield(textShard{shard, fmt.Sprint(shard.Samples)}, err) {
					return
				}
			}
		}
	}
	st := newProgram(0)
	st.attach(tr)
	for l := range Over(tr, read, testSamples) {
		if l.text != fmt.Sprint(l.Samples) {
			t.Errorf("%s is not the text of %v", l.text, l.Samples)
		}
		st.pass(tr, l.Samples)
		if tr.Step() {
			st.update()
		}
	}
	if err := tr.Close(); err != nil || st.state() != want.state() {
		t.Errorf("ends with %s, want %s; error %v", st.state(), want.state(), err)
	}
}

// The number that is averaged is the loss over the samples of all peers, in each step.
func TestAverage(t *testing.T) {
	var losses [2][]float64
	for k, size := range []int{1, 2} {
		newCluster(t).together(size, testSamples, func(s *program) {
			if s.b[0] == 0 { // the first
				s.after = func(int) error { losses[k] = append(losses[k], s.loss); return nil }
			}
		})
	}
	if len(losses[0]) != 30 || len(losses[1]) != 30 {
		t.Fatalf("%d and %d losses, want 30", len(losses[0]), len(losses[1]))
	}
	for i, want := range losses[0] {
		if got := losses[1][i]; !(math.Abs(got-want) < 1e-5*(1+want)) {
			t.Errorf("step %d: the mean of two peers is %v, one has %v", i+1, got, want)
		}
	}
	if first, last := losses[0][0], losses[0][29]; !(first > 1 && last > 0 && last < first/10) {
		t.Errorf("the loss goes from %v to %v", first, last)
	}
}

// With local steps each peer changes its weights alone, and they are equal after each round; with a
// codec that leaves most out, too.
func TestLocalStepsAndCodecs(t *testing.T) {
	samples := testSamples
	samples.Epochs = 40
	for _, tt := range []struct {
		codec string
		opts  []Option
		far   float64
	}{
		{"", []Option{Local(5)}, 0.1},
		{"int8", nil, 0.1},
		{"topk:0.5,warmup=0", nil, 0.1},
	} {
		s := newCluster(t)
		s.codec = tt.codec
		got := s.together(2, samples, func(*program) {}, tt.opts...)
		want := newProgram(0)
		want.b[0] = 1
		for k := range want.w {
			want.w[k] = float32(k)
		}
		if far := got[0].distance(want); !(far < tt.far) {
			t.Errorf("codec %q: learned %s, %v from the truth", tt.codec, got[0].state(), far)
		}
	}
}

// One peer ends with an error in the middle of a step; another comes later, and gets weights,
// moments and the counter.
func TestLossAndNewcomer(t *testing.T) {
	s, samples := newCluster(t), testSamples
	samples.Epochs = 40
	errLost := errors.New("lost")
	all, errs := make([]*program, 4), make([]error, 4)
	var wait sync.WaitGroup
	start := func(i int) {
		wait.Go(func() {
			tr, err := s.join(i, 3)
			if err == nil {
				err = all[i].learn(tr, samples)
			}
			errs[i] = err
		})
	}
	came := make(chan struct{})
	for i := range all {
		all[i] = newProgram(i)
	}
	all[1].after = func(step int) error {
		if step >= 10 { // the others may have made one without it
			return errLost
		}
		return nil
	}
	newcomer := sync.OnceFunc(func() { start(3) })
	all[0].after = func(step int) error {
		if step >= 20 {
			newcomer()
		}
		if step > 20 { // the run does not end before it is there
			select {
			case <-came:
			case <-time.After(100 * time.Millisecond):
			}
		}
		return nil
	}
	all[2].after = all[0].after // or it would go on without the other
	var once sync.Once
	all[3].after = func(step int) error {
		once.Do(func() {
			if step <= 20 {
				t.Errorf("the newcomer begins with step %d", step)
			}
			close(came)
		})
		return nil
	}
	for i := range 3 {
		start(i)
	}
	wait.Wait()
	if !errors.Is(errs[1], errLost) {
		t.Errorf("the loop failed with %v, Close returned %v", errLost, errs[1])
	}
	if err := errors.Join(errs[0], errs[2], errs[3]); err != nil {
		t.Fatal(err)
	}
	if all[2].state() != all[0].state() || all[3].state() != all[0].state() {
		t.Errorf("peers end with\n%s\n%s\n%s", all[0].state(), all[2].state(), all[3].state())
	}
}

// One peer is asked to leave: its loop ends well, but not with the weights of the end, which the others
// have.
func TestDrain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s, all, errs, samples := newCluster(t), make([]*program, 3), make([]error, 3), testSamples
		samples.Epochs = 40
		var wait sync.WaitGroup
		for i := range all {
			all[i] = newProgram(i)
			wait.Go(func() {
				tr, err := s.join(i, 3)
				if err != nil {
					errs[i] = err
					return
				}
				if i == 2 {
					all[i].after = func(step int) error {
						if step >= 5 {
							tr.Group().Drain()
						}
						return nil
					}
				}
				errs[i] = all[i].learn(tr, samples)
			})
		}
		wait.Wait()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
		if all[2].whole || !all[0].whole || !all[1].whole || all[0].state() != all[1].state() || all[2].steps >= all[0].steps {
			t.Errorf("whole %t %t %t, steps %d %d %d, the first two end with\n%s\n%s", all[0].whole, all[1].whole, all[2].whole,
				all[0].steps, all[1].steps, all[2].steps, all[0].state(), all[1].state())
		}
	})
}

// A loop that chooses its samples itself makes as many steps as it says, with local steps to the
// end of a round.
func TestSteps(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, tt := range []struct{ local, want int }{{0, 12}, {5, 15}} {
			s := newCluster(t)
			all, errs := make([]*program, 2), make([]error, 2)
			var wait sync.WaitGroup
			for i := range all {
				wait.Go(func() {
					all[i] = newProgram(i)
					tr, err := s.join(i, 2, Local(tt.local))
					if err != nil {
						errs[i] = err
						return
					}
					all[i].attach(tr)
					var seen []int
					for step := range tr.Steps(12) {
						seen = append(seen, step)
						all[i].pass(tr, []int{2*step + i})
						if tr.Step() {
							all[i].update()
						}
					}
					if len(seen) != tt.want || seen[tt.want-1] != tt.want-1 {
						errs[i] = fmt.Errorf("steps %v, want 0 to %d", seen, tt.want-1)
					}
					errs[i] = errors.Join(errs[i], tr.Close())
				})
			}
			wait.Wait()
			if err := errors.Join(errs...); err != nil {
				t.Fatal(err)
			}
			clear(all[0].moment) // in rounds each peer has its own until one of them is whole
			clear(all[1].moment)
			if all[0].state() != all[1].state() || all[0].steps != tt.want {
				t.Errorf("local %d: peers end with %s and %s", tt.local, all[0].state(), all[1].state())
			}
		}
	})
}
