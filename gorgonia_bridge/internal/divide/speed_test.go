package divide_test

import (
	"fmt"
	"testing"
	"time"

	"gonum.org/v1/gonum/blas/gonum"
	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A lonePeer is the first of two peers, with a ring and a sink that cost nothing.
type lonePeer struct{ homes []array.Array }

func (p *lonePeer) Sum(array.Array) error           { return nil }
func (p *lonePeer) Gather([]byte) ([][]byte, error) { panic("no model here gathers") }
func (p *lonePeer) Home(i int) array.Array          { return p.homes[i] }
func (p *lonePeer) Ready(int)                       {}

func (p *lonePeer) StartGather([]byte, []int) func() error { panic("all gradients are summed") }
func (p *lonePeer) BeginCommonPass() func()                { panic("all gradients are summed") }

func (p *lonePeer) option(weights G.Nodes) G.VMOpt {
	share := divide.Share{Weights: []int{1, 1}}
	home := p.Home
	return divide.Option(weights, divide.Hooks{Run: func(m *divide.Machine) error {
		for _, g := range m.Plan().Gradients[len(p.homes):] {
			p.homes = append(p.homes, array.New(g.Size, g.Node.DataSize()))
		}

		part, err := m.Part(share)
		if err != nil {
			return err
		}
		if err := part.Compute(m.Fingerprint(), p, p); err != nil {
			return err
		}
		return part.Deliver(part.Numbers(), home)
	}})
}

// step makes a pass on the same inputs, and clears the gradients as a solver does.
func (m *model) step() {
	check(m.vm.RunAll())
	m.vm.Reset()
	for _, w := range m.weights {
		gradient, _ := w.Grad()
		clear(gradient.(*tensor.Dense).Raw)
	}
}

func TestPassAllocatesLittle(t *testing.T) {
	gorgoniaUses(t, blas.Implementation{})
	for name, start := range map[string]func(m *model){
		"alone":   func(m *model) { m.start() },
		"divided": func(m *model) { m.vm = G.NewTapeMachine(m.graph, new(lonePeer).option(m.weights)) },
	} {
		m := newModelOf(tensor.Float32, func(m *model) *G.Node { return perceptron(m, 100) })
		start(m)
		if got := testing.AllocsPerRun(10, m.step); got > 100 {
			t.Errorf("%s: a pass allocates %v times, want at most 100", name, got)
		}
	}
}

func gorgoniaUses(t testing.TB, implementation G.BLAS) {
	G.Use(implementation)
	t.Cleanup(func() { G.Use(gonum.Implementation{}) })
}

// manyWeights returns a residual network with this number of weight tensors.
func manyWeights(count int) builder {
	return func(m *model) *G.Node {
		x := m.input(8, 4)
		for range count {
			x = G.Must(G.Add(x, G.Must(G.Mul(x, m.weight(4, 4)))))
		}
		return m.fit(x)
	}
}

// TestTimeIsLinear compares a large graph with ten small ones that take turns, since one of those alone would fit in the processor's
// caches. It leaves out Gorgonia's compiler, which takes quadratic time.
func TestTimeIsLinear(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Soak)
	gorgoniaUses(t, blas.Implementation{})

	small, large := newEpoch(10, 500), newEpoch(1, 5000)
	few, many := time.Hour, time.Hour
	for range 5 {
		few = min(few, small()/10)
		many = min(many, large())
	}

	t.Logf("a plan and 50 passes take %v with 500 weights, and %v with 5,000", few, many)
	if many > 15*few {
		t.Errorf("ten times the weights take %.1f times as long, want at most 15", many.Seconds()/few.Seconds())
	}
}

// newEpoch returns a function that times a new machine and 50 passes for each of the graphs.
func newEpoch(graphs, weights int) func() time.Duration {
	precompiled := make(map[*model]G.VMOpt)
	for range graphs {
		m := newModel(manyWeights(weights))
		program, registers, err := G.Compile(m.graph)
		check(err)
		precompiled[m] = G.WithPrecompiled(program, registers)
	}

	return func() time.Duration {
		began := time.Now()
		for m, program := range precompiled {
			m.vm = G.NewTapeMachine(m.graph, program, new(lonePeer).option(m.weights))
		}
		for range 50 {
			for m := range precompiled {
				m.step()
			}
		}
		return time.Since(began)
	}
}

// BenchmarkPass compares a machine that is only refitted with one that has the option: alone, and as one of two peers.
func BenchmarkPass(b *testing.B) {
	gorgoniaUses(b, blas.Implementation{})
	for _, work := range []struct {
		model string
		rows  int
	}{{"shallow", 100}, {"mlp", 100}, {"vae", 100}, {"table", 100}, {"convnet", 100}, {"normnet", 100}, {"gpt64", 16}, {"gpt256", 16}} {
		for _, way := range []string{"refitted", "alone", "half"} {
			b.Run(fmt.Sprintf("model=%s/way=%s", work.model, way), func(b *testing.B) {
				m := newModelOf(tensor.Float32, func(m *model) *G.Node { return benchmarkModels[work.model](m, work.rows) })
				switch way {
				case "refitted":
					m.options = []G.VMOpt{G.WithEngine(blas.Engine{})}
					check(blas.Refit(m.startPlain().vm, nil))
				case "alone":
					m.start()
				case "half":
					m.vm = G.NewTapeMachine(m.graph, new(lonePeer).option(m.weights))
				}

				for range 8 {
					m.step()
				}
				b.ReportAllocs()
				for b.Loop() {
					m.step()
				}
			})
		}
	}
}

// BenchmarkGraphForEachBatch builds a small perceptron, and makes one pass.
func BenchmarkGraphForEachBatch(b *testing.B) {
	gorgoniaUses(b, blas.Implementation{})
	for _, way := range []string{"plain", "refitted", "alone"} {
		b.Run("way="+way, func(b *testing.B) {
			for b.Loop() {
				m := newModel(func(m *model) *G.Node { return m.classify(m.layer(m.layer(m.input(32, 20), 20), 20)) })
				switch way {
				case "plain":
					m.startPlain()
				case "refitted":
					check(blas.Refit(m.startPlain().vm, nil))
				case "alone":
					m.start()
				}
				m.step()
			}
		})
	}
}
