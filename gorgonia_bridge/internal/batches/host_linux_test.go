package batches

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"unsafe"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	ours "github.com/ringrun/ringrun/gorgonia_bridge/solver"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// wide returns a model that is large enough to be shared, with a machine of Ring.VM.
func (p *process) wide() *mlp {
	building.Lock()
	defer building.Unlock()

	g := G.NewGraph()
	m := &mlp{process: p, x: p.input(g, "x", 5), y: p.input(g, "y", 2), xs: dataOf(5), ys: dataOf(2)}
	m.weights = G.Nodes{p.weight(g, "in", 5, 131), p.weight(g, "large", 131, 257), p.weight(g, "out", 257, 2)}
	out := m.x
	for _, w := range m.weights {
		out = G.Must(G.Mul(layerOf(out, w), G.NewConstant(0.1)))
	}
	m.vm = machineFor(errorOf(out, m.y), p.vm, m.weights...)
	return m
}

// isShared reports whether a weight lies in the file of a team.
func isShared(w *G.Node) bool {
	at := uintptr(unsafe.Pointer(&w.Value().Data().([]float64)[0]))
	maps, _ := os.ReadFile("/proc/self/maps")
	for line := range strings.Lines(string(maps)) {
		var from, to uintptr
		fmt.Sscanf(line, "%x-%x", &from, &to)
		if from <= at && at < to {
			return strings.Contains(line, "ringrun-model")
		}
	}
	return false
}

func gradientOf(w *G.Node) []float64 {
	gradient, err := w.Grad()
	must(err)
	return gradient.Data().([]float64)
}

func momentum() G.Solver { return G.NewMomentum(G.WithLearnRate(0.5)) }

// A hostProgram trains a wide model. body may be nil, and replaces the pass and the Step.
type hostProgram struct {
	solver func() G.Solver
	body   func(m *mlp, s G.Solver, b int)
	after  func(m *mlp, epoch int)
	// reason is a part of the line that says why the model is not shared.
	reason string
}

// program counts the peers whose large weight is shared at the end of an epoch.
func (h hostProgram) program(shared *atomic.Int32) ringProgram {
	return func(p *process) G.Nodes {
		m := p.wide()
		s := p.solver(momentum())
		if h.solver != nil {
			s = p.solver(h.solver())
		}

		for epoch := range p.epochs(programEpochs) {
			for b := range p.batches() {
				if h.body != nil {
					h.body(m, s, b)
					continue
				}
				m.pass(b)
				stepOn(s, m.weights...)
			}
			if epoch == programEpochs-1 && isShared(m.weights[1]) {
				shared.Add(1)
			}
			if h.after != nil {
				h.after(m, epoch)
			}
		}
		return m.weights
	}
}

func clipGradients(m *mlp) {
	for _, w := range m.weights {
		for i, x := range gradientOf(w) {
			gradientOf(w)[i] = min(max(x, -1e-4), 1e-4)
		}
	}
}

var hostPrograms = map[string]hostProgram{
	"momentum":        {},
	"a clipped norm":  {solver: func() G.Solver { return ours.NewAdamW(ours.WithClipNorm(0.01)) }},
	"an unfit solver": {solver: func() G.Solver { return ours.NewLAMB() }, reason: "LAMB"},
	"a write between the calls": {after: func(m *mlp, epoch int) {
		if epoch == 1 {
			m.weights[1].Value().Data().([]float64)[5000] = 1
		}
	}},
	"a pass between the calls": {after: func(m *mlp, _ int) { m.pass(0) }},
	"skipped batches": {body: func(m *mlp, s G.Solver, b int) {
		if b%5 != 1 {
			m.pass(b)
			stepOn(s, m.weights...)
		}
	}},
	"clipped batches": {body: func(m *mlp, s G.Solver, b int) {
		m.pass(b)
		clipGradients(m)
		stepOn(s, m.weights...)
	}},
	"two passes in some batches": {body: func(m *mlp, s G.Solver, b int) {
		m.pass(b)
		if b > 6 {
			m.pass(b - 1)
		}
		stepOn(s, m.weights...)
	}},
	"preset gradients": {body: func(m *mlp, s G.Solver, b int) {
		if m.weights[1].Deriv().Value() != nil { // before the first pass there is no gradient
			gradientOf(m.weights[1])[5000] += 0.01
		}
		m.pass(b)
		stepOn(s, m.weights...)
	}},
	"a machine without VM from some batch on": {body: func(m *mlp, s G.Solver, b int) {
		if b >= 8 {
			building.Lock()
			m.vm = G.NewTapeMachine(m.x.Graph(), G.BindDualValues(m.weights...))
			building.Unlock()
		}
		m.pass(b)
		stepOn(s, m.weights...)
	}},
	"another machine on the graph": {body: func(m *mlp, s G.Solver, b int) {
		m.pass(b)
		stepOn(s, m.weights...)
		if b >= 6 {
			building.Lock()
			defer building.Unlock()
			G.NewTapeMachine(m.x.Graph()).Close()
		}
	}},
}

// withoutVM runs a program with Gorgonia's own machine, whose gradients the Adapter copies.
func withoutVM(program ringProgram) ringProgram {
	return func(p *process) G.Nodes {
		p.hasNoVM = true
		return program(p)
	}
}

// TestHostModel checks that peers which share their model, with one batch each or with several, train the model of a
// single peer that has none of these shortcuts.
func TestHostModel(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for name, h := range hostPrograms {
		t.Run(name, func(t *testing.T) {
			want := aloneWeights(t, withoutVM(h.program(new(atomic.Int32))), perStep(3))
			for size := 1; size <= 4; size++ {
				var shared atomic.Int32
				var reasons []string
				run := newRingRun(t, h.program(&shared), perStep(3))
				run.Heard = func(e peertest.Event) {
					if e.Event == "unshared" {
						reasons = append(reasons, e.For)
					}
				}
				run.expect(want, run.all(size)...)

				hasReason := slices.ContainsFunc(reasons, func(line string) bool { return strings.Contains(line, h.reason) })
				switch {
				case size == 1:
				case h.reason == "" && (int(shared.Load()) != size || hasReason):
					t.Errorf("%d of %d peers have shared the model; %q", shared.Load(), size, reasons)
				case h.reason != "" && (shared.Load() > 0 || !hasReason):
					t.Errorf("%d of %d peers have shared the model; %q, want %q", shared.Load(), size, reasons, h.reason)
				}
			}
		})
	}
}

func TestHostModelHasTheBitsOfSeparateOnes(t *testing.T) {
	program := hostPrograms["skipped batches"].program(new(atomic.Int32))
	for _, hosts := range []int{1, 2} {
		results := map[string][]ringResult{}
		var run *ringRun
		for _, mode := range []string{"off", "auto"} {
			run = newRingRun(t, program)
			run.Configure = func(peer int, c *elastic.Config) {
				*c.Settings().Only("host-model")[0].At.(*string) = mode
				c.Host = fmt.Sprint("host", peer%hosts)
			}
			results[mode] = run.all(4)
		}

		// Between hosts the algorithm, and so the order of additions, may differ from run to run.
		if hosts == 1 {
			run.tolerance = 0
		}
		run.expect(results["off"][0].weights, results["auto"]...)
	}
}

// Between hosts, a peer with two batches sends their sum while its second pass still runs.
func TestSeveralBatchesAreSentEarly(t *testing.T) {
	for _, name := range []string{"momentum", "skipped batches", "clipped batches", "two passes in some batches"} {
		program := hostPrograms[name].program(new(atomic.Int32))
		run := newRingRun(t, program, perStep(3))
		run.Configure = func(_ int, c *elastic.Config) { c.Transport = "tcp" }
		run.expect(aloneWeights(t, withoutVM(program), perStep(3)), run.all(2)...)
	}
}

func TestHostModelThroughFaults(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	program := hostProgram{}.program(new(atomic.Int32))
	testThroughFaultsIn(t, realTime, divided(12, program), plainWeights(program, 12))
}

// A newcomer with Epochs enters the group before it has shown its model.
func TestNewcomerSharesTheModel(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	var shared atomic.Int32
	program := hostProgram{}.program(&shared)
	testNewcomer(t, divided(12, program), plainWeights(program, 12), 5)
	if shared.Load() < 3 {
		t.Errorf("%d peers share the model at the end, want 3", shared.Load())
	}
}

// Each change of the loop frees the buffers of the gradients, and forms a team for a model of another size.
func TestLoopsTakeTurnsInSharing(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	program := func(p *process) G.Nodes {
		large, part, small := p.wide(), p.wide(), p.mlp(p.vm)
		solvers := []G.Solver{p.solver(momentum()), p.solver(momentum()), p.solver(momentum())}
		for range p.epochs(3) {
			part.epoch(solvers[0], part.weights[1])
			large.epoch(solvers[1], large.weights...)
			small.epoch(solvers[2], small.weights...)
			large.epoch(p.solver(momentum()), large.weights...)
		}
		return slices.Concat(large.weights, part.weights, small.weights)
	}
	testThroughFaultsIn(t, realTime, divided(12, program), plainWeights(program, 12))
}
