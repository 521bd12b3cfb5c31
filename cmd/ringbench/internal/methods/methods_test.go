package methods

import (
	"fmt"
	"go/build"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/sim"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// slack is what one seed adds to the error of a loss, as a share, or of an accuracy.
func slack() float64 { return map[bool]float64{false: 0.01}[ringtest.InTier(ringtest.Soak)] }

// In these clusters a pass takes a second, and a copy of the model 0.2 s over a link.
const (
	even      = "rate=20MB jitter=5%"
	straggler = even + " speeds=1,1,1,1,1,1,1,0.25"
	twoSites  = even + " sites=2 uplink=2MB"
	perfect   = "rate=1000GB" // all methods make the same number of steps
)

var teacher = sync.OnceValue(func() *task { return teacherTask(128) })

func study(t *testing.T, peers int, options string, passes int) Study {
	t.Helper()
	g := sim.Group{Peers: peers}
	err := g.Set(options)
	c, err2 := sim.NewCluster(1, g)
	if err != nil || err2 != nil {
		t.Fatal(err, err2)
	}
	return Study{cluster: c, model: plan.Setup{Params: 1e6, Compute: time.Second}, passes: passes, task: teacher(), batch: 16, rate: 0.1}
}

func parse(t *testing.T, name string) Method {
	t.Helper()
	m, err := Parse(name)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// outcome is the mean of some results; soon is the time until 60 % are right.
type outcome struct{ loss, accuracy, passes, bytes, soon float64 }

func (s Study) try(t *testing.T, m method) (o outcome) {
	t.Helper()
	seeds := 1.0
	if ringtest.InTier(ringtest.Soak) {
		seeds = 3
	}
	for s.seed = 1; s.seed <= uint64(seeds); s.seed++ {
		r, err := s.Run(t.Context(), Method{method: m})
		if err != nil {
			t.Fatal(err)
		}
		soon := r.Curve[(slices.IndexFunc(r.Curve, func(p Point) bool { return p.Accuracy >= 0.6 })+points)%points].Seconds
		o = outcome{o.loss + r.Loss/seeds, o.accuracy + r.Accuracy/seeds, o.passes + r.Passes/seeds, o.bytes + r.Bytes/seeds, o.soon + soon/seeds}
	}
	return o
}

// hold checks that a method keeps a claim, and that its control does not.
func (s Study) hold(t *testing.T, m Method, claim string, holds func(outcome) bool) {
	t.Helper()
	for _, m := range []*Method{&m, m.Control} {
		if m == nil {
			break
		}
		o, control := s.try(t, m.method), strings.Contains(m.Name, " without ")
		if t.Logf("%-32s %.4g", m.Name, o); holds(o) == control {
			t.Errorf("%s: %s: %v, want %v", m.Name, claim, control, !control)
		}
	}
}

// The claims are against plain synchronous SGD, on the same cluster and for the same time.
func TestBars(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	for _, cluster := range []struct {
		peers   int
		options string
		claims  map[string]string // by method: the least passes and the greatest loss, in times those of plain SGD
	}{
		{8, even, map[string]string{"even": "1.15 1", "sharded": "1 1.02", "easgd": "1 1.04", "gossip": "1 1", "push-sum": "1 1"}},
		{8, straggler, map[string]string{"downpour": "2 1", "easgd": "1 1", "gossip": "3.5 0.95", "push-sum": "3.5 0.95", "backup": "2.5 0.95"}},
		{8, twoSites, map[string]string{"netmax": "2.5 1"}},
		{4, perfect + " speeds=1,1,1,0.5", map[string]string{"ring": "1.6 1"}},
		{8, perfect, map[string]string{"onebit": "0.99 1.05", "powersgd:2": "0.99 1.04", "topk:0.001,warmup=60,momentum=0.9": "0.99 1.07", "int8": "0.99 1.01"}},
	} {
		t.Run(cluster.options, func(t *testing.T) {
			t.Parallel()
			s := study(t, cluster.peers, cluster.options, 1500)
			if cluster.options == perfect && !ringtest.InTier(ringtest.Soak) {
				s.passes = 600
			}
			plain := s.try(t, ringSGD{plain: true})
			t.Logf("%-32s %.4g", "plain", plain)
			for name, claim := range cluster.claims {
				var passes, loss float64
				fmt.Sscan(claim, &passes, &loss)
				s.hold(t, parse(t, name), claim, func(o outcome) bool { return o.passes >= passes*plain.passes && o.loss <= (loss+slack())*plain.loss })
			}
		})
	}
}

func TestBarsAgainstOthers(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	t.Parallel()
	s := study(t, 8, twoSites, 1500)
	gossip := s.try(t, pairwise{})
	s.hold(t, Method{Name: "netmax", method: netMax{}}, "1.4 times the passes of gossip", func(o outcome) bool {
		return o.passes >= 1.4*gossip.passes && o.loss <= gossip.loss
	})

	s = study(t, 8, even+" speeds=1,0.333", 1500)
	plain := s.try(t, ringSGD{plain: true})
	s.hold(t, parse(t, "groups"), "60 % in 0.7 of the time", func(o outcome) bool { return o.soon <= 0.7*plain.soon })

	s = study(t, 8, even, 1500)
	plain = s.try(t, ringSGD{plain: true})
	s.hold(t, Method{Name: "backup", method: backup{1}}, "2 % more loss without a straggler", func(o outcome) bool { return o.loss <= 1.02*plain.loss })

	s = study(t, 8, perfect, 1500)
	plain = s.try(t, ringSGD{})
	s.hold(t, Method{Name: "delayed", method: delayed{}}, "5 % more loss", func(o outcome) bool { return o.loss <= 1.05*plain.loss })
	s = study(t, 8, "rate=7MB", 100) // the all-reduce takes as long as a pass
	s.hold(t, parse(t, "delayed"), "a step takes 1.1 passes", func(o outcome) bool { return o.passes >= 8*100/1.1 })
}

// Sixteen workers learn from the same samples as much as one, at its learning rate.
func TestAdasum(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	one, many := study(t, 1, perfect, 6000), study(t, 16, perfect, 375)
	one.batch, one.rate, many.batch, many.rate = 32, 0.02, 32, 0.02
	want, got, averaged := one.try(t, ringSGD{}), many.try(t, adasum{times: 1}), many.try(t, adasum{times: 1, average: true})
	if t.Logf("%.4g, with Adasum %.4g, averaged %.4g", want, got, averaged); got.accuracy < want.accuracy-0.007-slack() || averaged.accuracy > want.accuracy-0.03 {
		t.Error("want Adasum within 0.7 points, and averaging 3 points below")
	}
	for _, tt := range [][3][]float32{{{1, 2}, {1, 2}, {1, 2}}, {{1, 0}, {0, 3}, {1, 3}}, {{0, 0}, {1, 2}, {1, 2}}, {{2, 0}, {1, 1}, {2, 0.5}}} {
		a, b := slices.Clone(tt[0]), slices.Clone(tt[1])
		adasum{}.combine(a, tt[1])
		if (adasum{}).combine(b, tt[0]); !slices.Equal(a, tt[2]) || !slices.Equal(b, tt[2]) {
			t.Errorf("%v and %v give %v, swapped %v; want %v", tt[0], tt[1], a, b, tt[2])
		}
	}
}

func TestLocalSteps(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	t.Parallel()
	s, most := study(t, 8, perfect, 1201), map[string]float64{"local:16": 1.04, "local:64": 1.08}
	if ringtest.InTier(ringtest.Soak) {
		files, _ := filepath.Glob(filepath.Join(build.Default.GOROOT, "src", "archive", "*", "*.go"))
		var text []byte
		for _, file := range files {
			b, _ := os.ReadFile(file)
			text = append(text, b...)
		}
		s.task, s.passes = textTask(string(text[:min(len(text), 400_000)])), 3009
		s.rate, most = s.task.rate, map[string]float64{"local:16": 1.06, "local:64": 1.17} // on text, rounds cost more
	}
	sgd, adam := s.try(t, ringSGD{}), s.try(t, ringSGD{adam: true})
	t.Logf("in step: %.4g, with AdamW %.4g", sgd, adam)
	for name, times := range most {
		s.hold(t, parse(t, name), fmt.Sprint(times, " times the loss"), func(o outcome) bool { return o.loss <= times*sgd.loss && 16*o.bytes <= sgd.bytes*1.001 })
	}
	diloco, averaged := s.try(t, parse(t, "diloco").method), s.try(t, parse(t, "diloco").Control.method)
	if t.Logf("DiLoCo %.4g, averaged %.4g", diloco, averaged); diloco.loss >= averaged.loss || 50*diloco.bytes > adam.bytes*1.001 {
		t.Error("want less loss than with averaging, and a fiftieth of the bytes")
	}
	if ringtest.InTier(ringtest.Soak) && (diloco.loss > 1.03*adam.loss || diloco.loss > 0.85*averaged.loss) {
		t.Error("want at most 3 % more loss than AdamW in step, and 15 % less than with averaging")
	}
}

func TestTimesOfCollectives(t *testing.T) {
	took := func(peers int, options string, bytes float64, make func(*sim.Net, []int) sim.Collective) float64 {
		net := sim.NewNet(study(t, peers, options, 1).cluster)
		make(net, net.Ranks())(bytes, func() {})
		if err := net.Run(t.Context(), sim.Forever); err != nil {
			t.Fatal(err)
		}
		return net.Now().Seconds()
	}
	ratio := func(peers int, options string, bytes float64, make func(*sim.Net, []int) sim.Collective) float64 {
		return took(peers, options, bytes, make) / took(peers, options, bytes, (*sim.Net).Ring)
	}
	const fast = "rate=25Gbit latency=20us"
	small, large, single := ratio(512, fast, 64e3, trees{}.allReduce), ratio(512, fast, 1e9, trees{}.allReduce), ratio(512, fast, 1e9, trees{single: true}.allReduce)
	if small > 0.1 || math.Abs(large-1) > 0.1 || single < 1.4 {
		t.Errorf("trees take %.2f times the ring's time for 64 kB, %.2f for 1 GB, one tree %.2f", small, large, single)
	}
	ps := ratio(4, "rate=100Mbit latency=50us", 4<<20, func(net *sim.Net, peers []int) sim.Collective {
		return func(bytes float64, done func()) {
			server{}.transfer(net, peers, false)(bytes, func() { server{}.transfer(net, peers, true)(bytes, done) })
		}
	})
	if math.Abs(ps-4) > 0.4 {
		t.Errorf("a server for four takes %.2f times the ring's time", ps)
	}
}

func TestStalenessIsBounded(t *testing.T) {
	for _, m := range []downpour{{bounded: true, ahead: 3}, {}} {
		s := study(t, 8, straggler, 100)
		r := s.newRun(t.Context())
		if _, err := r.complete(m); err != nil || (r.workers[1].steps-r.workers[7].steps <= 4) != m.bounded {
			t.Errorf("%+v: %d steps, the straggler %d (%v)", m, r.workers[1].steps, r.workers[7].steps, err)
		}
	}
}

// Without learning, push-sum keeps the mass and the sum of the weights, and all workers get their mean.
func TestPushSumKeepsMass(t *testing.T) {
	s := study(t, 8, straggler, 200)
	s.rate = 0
	r := s.newRun(t.Context())
	for _, w := range r.workers {
		w.weights[0] = float32(w.rank)
	}
	_, err := r.complete(pushSum{})
	for _, w := range r.workers {
		if err != nil || math.Abs(float64(w.weights[0])-3.5) > 1e-4 {
			t.Errorf("worker %d has %v with a mass of %v (%v)", w.rank, w.weights[0], w.mass, err)
		}
	}
}

// Every method goes on when the first worker dies and another, repeats its result, and survives the death of all.
func TestDeathsAndSeeds(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	t.Parallel()
	small := teacherTask(16)
	for _, name := range Names() {
		s := study(t, 5, even+" deaths=10s", 120)
		s.task, s.cluster.Peers[0].Dies = small, 20*time.Second
		first, err := s.Run(t.Context(), parse(t, name))
		again, _ := s.Run(t.Context(), parse(t, name))
		if late := first.Curve[points/2]; err != nil || !reflect.DeepEqual(first, again) || first.Loss >= late.Loss || first.Passes > 3*120+40 {
			t.Errorf("%s: %+v after %+v, %v passes, %v; again %+v", name, first.Point, late, first.Passes, err, again.Point)
		}
		s.cluster = study(t, 2, even+" deaths=3s,5s", 0).cluster
		if r, err := s.Run(t.Context(), parse(t, name)); err != nil || r.Loss == diverged {
			t.Errorf("%s when all die: %+v, %v", name, r.Point, err)
		}
	}
}

func TestGradientsAgreeWithDifferences(t *testing.T) {
	for _, task := range []*task{teacher(), textTask(strings.Repeat("a text, and another. ", 9))} {
		p, samples := pass{task: task}, []int{1, 5, 6, 20}
		weights := task.initial(rand.New(rand.NewPCG(1, 2)))
		gradient := make([]float32, len(weights))
		p.run(weights, gradient, samples)
		for i, g := range task.tensors(gradient) {
			w, at := task.tensors(weights)[i], slices.Index(g, slices.Max(g))
			w[at] += 1e-3
			above, _ := p.run(weights, nil, samples)
			w[at] -= 2e-3
			below, _ := p.run(weights, nil, samples)
			if w[at] += 1e-3; math.Abs((above-below)/2e-3/float64(g[at])-1) > 0.02 {
				t.Errorf("tensor %d of %v: gradient %v, difference %v", i, task.widths, g[at], (above-below)/2e-3)
			}
		}
	}
}
