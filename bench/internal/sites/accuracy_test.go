package sites

import (
	"cmp"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/data"
	"github.com/ringrun/ringrun/elastic/loop"
	"github.com/ringrun/ringrun/ring/ringtest"
)

var mnist = flag.String("mnist", "", "the `FOLDER` with t10k-images-idx3-ubyte.gz and t10k-labels-idx1-ubyte.gz")

type sample struct {
	x     []float32
	digit int
}

// A trial is one way to train on the first four fifths of some samples.
type trial struct {
	name    string
	sites   int
	byDigit bool // each site has its own digits
	secure  int
	hidden  int // 0: a linear model on normalized images
	rate    float32
	samples elastic.Samples
}

func trials() []trial {
	rounds := func(local int) elastic.Samples { return elastic.Samples{Batch: 160, Epochs: 30, Local: local} }
	private := elastic.Samples{Batch: 500, Shard: 1, Epochs: 10, Private: elastic.Privacy{Epsilon: 1, Clip: 0.5}}
	return []trial{
		{name: "pooled", sites: 1, hidden: 32, rate: 0.2, samples: rounds(1)},
		{name: "equal/local=50", sites: 5, hidden: 32, rate: 0.2, samples: rounds(50)},
		{name: "digits/local=1", sites: 5, byDigit: true, hidden: 32, rate: 0.2, samples: rounds(1)},
		{name: "digits/local=10", sites: 5, byDigit: true, hidden: 32, rate: 0.2, samples: rounds(10)},
		{name: "digits/local=10/secure", sites: 5, byDigit: true, secure: 5, hidden: 32, rate: 0.2, samples: rounds(10)},
		{name: "digits/local=50", sites: 5, byDigit: true, hidden: 32, rate: 0.2, samples: rounds(50)},
		{name: "linear", sites: 3, rate: 16, samples: elastic.Samples{Batch: 500, Epochs: 10}},
		{name: "linear/epsilon=1/secure", sites: 3, secure: 3, rate: 16, samples: private},
		{name: "linear/epsilon=1/open", sites: 3, rate: 16, samples: private},
	}
}

func BenchmarkAccuracy(b *testing.B) {
	all := readMNIST(b)
	for _, tr := range trials() {
		seed := uint64(0)
		b.Run(tr.name, func(b *testing.B) {
			var right float64
			for b.Loop() {
				seed++
				right = tr.accuracy(b, all, seed)
			}
			b.ReportMetric(100*right, "%right")
		})
	}
}

// TestTrials runs each trial briefly, on images that have one pixel for each digit.
func TestTrials(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	var all []sample
	for i := range 2500 {
		all = append(all, sample{make([]float32, 10), i / 7 % 10})
		all[i].x[all[i].digit] = 3
	}
	for _, tr := range trials() {
		tr.samples.Epochs = 5
		if right := tr.accuracy(t, all, 1); right < 0.85 {
			t.Errorf("%s: %v of the samples are right", tr.name, right)
		}
	}
}

func readMNIST(b *testing.B) (all []sample) {
	if *mnist == "" {
		b.Skip("it needs -mnist FOLDER")
	}
	set, err := data.IDX(filepath.Join(*mnist, "t10k-images-idx3-ubyte.gz"), filepath.Join(*mnist, "t10k-labels-idx1-ubyte.gz"), data.Options{})
	if err != nil {
		b.Fatal(err)
	}
	defer set.Close()

	for batch, err := range set.Batches(b.Context(), 1) {
		if err != nil {
			b.Fatal(err)
		}
		all = append(all, sample{slices.Clone(batch.X), slices.Index(batch.Y, 1)})
	}
	return all
}

// accuracy returns the share of the last fifth of the samples that the model gets right.
func (tr trial) accuracy(t testing.TB, all []sample, seed uint64) (right float64) {
	if tr.hidden == 0 {
		all = normalized(all)
	}
	train, test := all[:len(all)/5*4], all[len(all)/5*4:]

	sets := make([][]sample, tr.sites)
	for i, s := range train {
		site := i % tr.sites
		if tr.byDigit {
			site = s.digit * tr.sites / 10
		}
		sets[site] = append(sets[site], s)
	}

	nets := make([]net, tr.sites)
	runSites(t, tr.sites, elastic.Between{Secure: cmp.Or(tr.secure, elastic.SecureOff)}, func(site int, trainer *loop.Trainer) {
		nets[site] = tr.train(trainer, fmt.Sprint("site ", site), sets[site], seed)
	})

	for _, s := range test {
		if scores := nets[0].forward(s.x); scores[s.digit] == slices.Max(scores) {
			right++
		}
	}
	return right / float64(len(test))
}

func (tr trial) train(trainer *loop.Trainer, name string, own []sample, seed uint64) net {
	n := newNet(len(own[0].x), tr.hidden, seed)
	for i, l := range n {
		trainer.Param(fmt.Sprint("layer ", i), l.weights, l.gradient)
	}

	samples := tr.samples
	samples.Set, samples.Count, samples.Seed = name, len(own), seed
	for shard := range trainer.Shards(samples) {
		for _, i := range shard.Samples {
			n.backward(own[i])
		}
		if trainer.Step() {
			for _, l := range n {
				addTimes(l.weights, l.gradient, -tr.rate)
			}
		}
	}
	return n
}

// normalized centres and scales each image by itself, which costs no privacy.
func normalized(all []sample) (out []sample) {
	for _, s := range all {
		var mean, squares float32
		for _, v := range s.x {
			mean += v / float32(len(s.x))
		}
		for _, v := range s.x {
			squares += (v - mean) * (v - mean)
		}

		x := make([]float32, len(s.x))
		for i, v := range s.x {
			x[i] = (v - mean) / float32(math.Sqrt(float64(squares)))
		}
		out = append(out, sample{x, s.digit})
	}
	return out
}

// A net has one or two dense layers. Only one with two has biases, as the last row of its weights.
type net []*layer

type layer struct{ weights, gradient, in, out []float32 }

func newNet(inputs, hidden int, seed uint64) net {
	rng := rand.New(rand.NewPCG(seed, 0))
	dense := func(in, out int, deviation float64) *layer {
		l := &layer{make([]float32, in*out), make([]float32, in*out), slices.Repeat([]float32{1}, in), make([]float32, out)}
		for i := range (in - 1) * out {
			l.weights[i] = float32(deviation * rng.NormFloat64())
		}
		return l
	}

	if hidden == 0 {
		return net{dense(inputs, 10, 0)}
	}
	return net{dense(inputs+1, hidden, math.Sqrt(2/float64(inputs))), dense(hidden+1, 10, math.Sqrt(1/float64(hidden)))}
}

func (n net) forward(x []float32) []float32 {
	for depth, l := range n {
		copy(l.in, x)
		clear(l.out)
		for i := range l.in {
			if depth > 0 {
				l.in[i] = max(l.in[i], 0)
			}
			addTimes(l.out, l.weights[i*len(l.out):][:len(l.out)], l.in[i])
		}
		x = l.out
	}
	return x
}

// backward adds the gradient of a sample's cross-entropy.
func (n net) backward(s sample) {
	wrong := softmax(n.forward(s.x))
	wrong[s.digit]--

	last := n[len(n)-1]
	last.learn(wrong)
	if len(n) == 1 {
		return
	}

	below := make([]float32, len(n[0].out))
	for i := range below {
		for k := 0; k < len(wrong) && last.in[i] > 0; k++ {
			below[i] += last.weights[i*len(wrong)+k] * wrong[k]
		}
	}
	n[0].learn(below)
}

func (l *layer) learn(wrong []float32) {
	for i, v := range l.in {
		addTimes(l.gradient[i*len(wrong):], wrong, v)
	}
}

func softmax(scores []float32) []float32 {
	top, sum := slices.Max(scores), float32(0)
	for i, v := range scores {
		scores[i] = float32(math.Exp(float64(v - top)))
		sum += scores[i]
	}
	for i := range scores {
		scores[i] /= sum
	}
	return scores
}

func addTimes(to, from []float32, factor float32) {
	if factor == 0 {
		return
	}
	for i, v := range from {
		to[i] += factor * v
	}
}
