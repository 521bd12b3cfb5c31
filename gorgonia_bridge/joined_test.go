package bridge

import (
	"math"
	"math/rand"
	"slices"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
)

// The model and the peers for the tests of loops that begin with Join.

const joinedSamples, joinedRows = 48, 4

// An mlp has two layers, and its data.
type mlp struct {
	x, y    *G.Node
	xs, ys  *tensor.Dense
	weights G.Nodes
	vm      G.VM
}

// newMLP returns a model whose weights differ between peers, as those of GlorotN do.
func newMLP(peer, rows int) *mlp {
	building.Lock()
	defer building.Unlock()

	g := G.NewGraph()
	m := &mlp{xs: noiseOf(5, joinedSamples, 5), ys: noiseOf(2, joinedSamples, 2)}
	m.x = G.NewMatrix(g, G.Float64, G.WithShape(rows, 5), G.WithName("x"))
	m.y = G.NewMatrix(g, G.Float64, G.WithShape(rows, 2), G.WithName("y"))
	m.weights = G.Nodes{G.NodeFromAny(g, noiseOf(10+peer, 5, 3)), G.NodeFromAny(g, noiseOf(20+peer, 3, 2))}

	out := m.x
	for _, w := range m.weights {
		out = G.Must(G.Tanh(G.Must(G.Mul(out, w))))
	}
	_, err := G.Grad(G.Must(G.Mean(G.Must(G.Square(G.Must(G.Sub(out, m.y)))))), m.weights...)
	must(err)
	m.vm = G.NewTapeMachine(g, G.BindDualValues(m.weights...))
	return m
}

func (m *mlp) useVM(b *Bridge) {
	building.Lock()
	defer building.Unlock()
	m.vm = G.NewTapeMachine(m.x.Graph(), b.VM())
}

func (m *mlp) pass(batch int) {
	m.vm.Reset()
	rows := m.x.Shape()[0]
	for input, data := range map[*G.Node]*tensor.Dense{m.x: m.xs, m.y: m.ys} {
		part, err := data.Slice(G.S(batch*rows, (batch+1)*rows))
		must(err)
		must(G.Let(input, part))
	}
	must(m.vm.RunAll())
}

func (m *mlp) values() (all []float64) {
	for _, w := range m.weights {
		all = append(all, w.Value().Data().([]float64)...)
	}
	return all
}

func noiseOf(seed, rows, columns int) *tensor.Dense {
	random := rand.New(rand.NewSource(int64(seed)))
	values := make([]float64, rows*columns)
	for i := range values {
		values[i] = random.NormFloat64() / 2
	}
	return tensor.New(tensor.WithShape(rows, columns), tensor.WithBacking(values))
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func adam() G.Solver { return G.NewAdamSolver(G.WithLearnRate(0.02)) }

// stepOn ignores the error, as many programs do.
func stepOn(s G.Solver, weights ...*G.Node) { _ = s.Step(G.NodesToValueGrads(weights)) }

// A joinedLoop trains after Join.
type joinedLoop func(peer int, b *Bridge, m *mlp) error

// A joinedRun is a group of peers whose warnings are recorded.
type joinedRun struct {
	*peertest.Cluster
	logs *observer.ObservedLogs
}

type joinedResult struct {
	weights []float64
	steps   uint64
	err     error
}

func newJoinedRun(t *testing.T) *joinedRun {
	core, logs := observer.New(zap.WarnLevel)
	run := &joinedRun{Cluster: peertest.New(t), logs: logs}
	run.Logger = zap.New(core)
	run.Verify = 1
	return run
}

func (run *joinedRun) joinedPeer(i, size int, loop joinedLoop) joinedResult {
	m := newMLP(i, joinedRows)
	b, leave, err := joinCluster(run.Cluster, i, size, m.weights)
	if err != nil {
		return joinedResult{err: err}
	}
	err = leave(loop(i, b, m))
	return joinedResult{m.values(), b.Group().Steps(), err}
}

func (run *joinedRun) joinedPair(loop joinedLoop) []joinedResult {
	results := make([]joinedResult, 2)
	peertest.Together(2, func(i int) { results[i] = run.joinedPeer(i, 2, loop) })
	return results
}

func (run *joinedRun) expect(want []float64, results ...joinedResult) {
	run.T.Helper()
	isClose := func(a, b float64) bool { return math.Abs(a-b) <= 1e-9 }
	for i, got := range results {
		if got.err != nil || !slices.EqualFunc(got.weights, want, isClose) {
			run.T.Errorf("result %d: error %v, weights\n%.4f, want\n%.4f", i, got.err, got.weights, want)
		}
	}
	for _, entry := range run.logs.FilterMessageSnippet("diverged").All() {
		run.T.Error(entry.Message)
	}
}
