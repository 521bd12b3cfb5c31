package stages

import (
	"encoding/xml"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/bench/plan"
)

func problem(peers int, bandwidth float64, layers ...Layer) Problem {
	return Problem{Setup: plan.Setup{Peers: peers, Slots: 1, Width: 4, Link: plan.Link{Bandwidth: bandwidth}}, Layers: layers, Micro: 16}
}

func best(t *testing.T, p Problem) Cut {
	t.Helper()
	c, err := p.Best()
	if err != nil || xml.Unmarshal(p.SVG(c), new(struct{})) != nil {
		t.Fatalf("%v, or no picture:\n%s", err, p.SVG(c))
	}
	return c
}

// tryAll returns the least load of the slowest of some stages, among all cuts.
func tryAll(s *search, layer, worker, stages int) float64 {
	least := math.Inf(1)
	if stages == 0 && layer == len(s.Layers) {
		return 0
	}
	for workers := 1; stages > 0 && worker+workers <= len(s.speeds); workers++ {
		for g := s.begin(layer, worker, workers); g.next < len(s.Layers); {
			g.grow()
			if stage, fits := g.stage(stages); fits {
				least = min(least, max(stage.load(), tryAll(s, g.next, worker+workers, stages-1)))
			}
		}
	}
	return least
}

func TestCutsAreTheBest(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		s := &search{Problem: problem(1+rng.IntN(5), 1e8), batches: 1}
		for range 1 + rng.IntN(6) {
			s.Layers = append(s.Layers, Layer{"", rng.IntN(1e7), rng.IntN(1e7), time.Duration(rng.IntN(1e9))})
		}
		for range s.Setup.Peers {
			s.speeds = append(s.speeds, 0.1+rng.Float64())
		}
		s.Memory = rng.IntN(2) * 1e8
		got := slices.Repeat([]float64{math.Inf(1)}, 7)
		for _, cut := range s.cuts() {
			got[len(cut)] = slices.MaxFunc(cut, func(a, b Stage) int { return int(math.Copysign(1, a.load()-b.load())) }).load()
		}
		for stages := 1; stages < len(got); stages++ {
			if want := tryAll(s, 0, 0, stages); got[stages] != want {
				t.Fatalf("%d stages: a load of %v, want %v, of %+v", stages, got[stages], want, s)
			}
		}
	}
}

func TestVerdicts(t *testing.T) {
	blocks := slices.Repeat([]Layer{{"block", 10e6, 1000, 100 * time.Millisecond}}, 12)
	slow := problem(4, 1e8, blocks...)
	if c := best(t, slow); !c.Pays || slow.BreakEven(c) <= 1e8 {
		t.Errorf("on slow links: %s Break-even at %v", slow.Verdict(c), slow.BreakEven(c))
	}
	slow.Setup.Link.Latency = 5 * time.Millisecond // too much for tensor parallelism
	if c := best(t, slow); len(c.Stages) != 4 || math.Abs(c.Step/(1.2*(16+3)/16)-1) > 0.1 {
		t.Errorf("%d stages take %v s, want four, with the bubble of 1F1B", len(c.Stages), c.Step)
	}
	slow.Setup.Peers, slow.Setup.Speeds = 2, []float64{1, 0.5}
	if c := best(t, slow); len(c.Stages) != 2 || float64(c.Stages[0].Layers) != 8*c.Stages[0].Speeds[0] {
		t.Errorf("of a fast and a slow worker: %+v", c.Stages)
	}
	fast := problem(4, 1e11, slices.Repeat([]Layer{{"block", 10e6, 1e8, 100 * time.Millisecond}}, 12)...)
	if c := best(t, fast); c.Pays {
		t.Errorf("on fast links: %s", fast.Verdict(c))
	}
	fast.Memory = 1e9
	if c := best(t, fast); !c.Pays || slices.ContainsFunc(c.Stages, func(s Stage) bool { return s.Memory > 1e9 }) {
		t.Errorf("with little memory: %+v", c.Stages)
	}
	// Krizhevsky's rule, which HyPar finds: convolutions by samples, dense layers by weights.
	conv := problem(4, 1e8, Layer{"conv1", 1e4, 1e8, time.Second}, Layer{"conv2", 1e5, 1e5, time.Second}, Layer{"dense", 1e8, 1e5, time.Second})
	s := &search{Problem: conv, speeds: []float64{1, 1, 1, 1}, batches: 4}
	if got := s.cuts()[0][0].Tensor; !slices.Equal(got, []string{"dense"}) {
		t.Errorf("divided by weights: %v", got)
	}
}

func TestReadLayers(t *testing.T) {
	file := filepath.Join(t.TempDir(), "layers")
	want := []Layer{{"in", 0, 2048, time.Millisecond}, {"b.1", 7e6, 1 << 20, time.Second}, {"b.2", 7e6, 1 << 20, time.Second}}
	for text, mistake := range map[string]string{
		"# a model\nin 0 2K 1ms\n\nb 7M 1M 1s x2":                                                         "",
		"\ufeffName;Parameters;Activations;Time;Repeats\r\n\"in\";0;2 KB;1 ms;\r\nb;7000000;1MB;1s;2\r\n": "",
		"layer,Time,note,params,act,repeat\nin,1ms,x,0,2K\n,,,,,\nb,1s,,7M,1M,2":                          "",
		"in 0 2K": ":1: [", "in 1 1 1s\nTotal 1 1 1s": ":2: [", "\nin 5 2K 9": ":2: time", "in 1 1 1s 0": ":1: expected", "": "no layer",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := ReadLayers(file)
		if mistake == "" && !reflect.DeepEqual(got, want) || !strings.Contains(fmt.Sprint(err), mistake) {
			t.Errorf("%q: %v, %v; want %q", text, got, err, mistake)
		}
	}
}
