package bridge

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"unsafe"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	ours "github.com/ringrun/ringrun/gorgonia_bridge/solver"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A hostProgram trains a model that is large enough to be shared. Its lengths are no multiples of a page.
type hostProgram struct {
	name    string
	solver  func() gorgonia.Solver           // default: Gorgonia's Adam
	before  func(p *hostPeer, step uint64)   // a pass
	config  func(i int, cfg *elastic.Config) // may be nil
	peers   int                              // default: 3
	plainVM bool

	files  int    // in which the weights lie in the last step; default: 1, or none with a reason
	reason string // a part of the line that says why they are not shared
}

// A hostPeer has the slices that the program has made its tensors of.
type hostPeer struct {
	index                  int
	bridge                 *Bridge
	weights, frozen, input []float32

	files [2]string // of weights and frozen, in the last step
	state []byte
}

const hostSteps = 12

// fileAt returns the inode of the team's file that is mapped at a slice, or "".
func fileAt(x []float32) string {
	maps, _ := os.ReadFile("/proc/self/maps")
	for line := range strings.Lines(string(maps)) {
		var from, to uintptr
		fmt.Sscanf(line, "%x-%x", &from, &to)
		if at := uintptr(unsafe.Pointer(&x[0])); from <= at && at < to && strings.Contains(line, "ringrun-model") {
			return strings.Fields(line)[4]
		}
	}
	return ""
}

func waves(x []float32, seed float64) []float32 {
	for i := range x {
		x[i] = float32(math.Sin(seed*float64(i+1))) / 10
	}
	return x
}

var buildingHostPeer sync.Mutex // Gorgonia's type inference is not safe for concurrent use

func (h hostProgram) build(p *hostPeer, g *elastic.Group) (gorgonia.VM, gorgonia.Nodes, error) {
	buildingHostPeer.Lock()
	defer buildingHostPeer.Unlock()

	graph := gorgonia.NewGraph()
	node := func(name string, rows, cols int) (*gorgonia.Node, []float32) {
		x := waves(make([]float32, rows*cols), float64(cols))
		return gorgonia.NodeFromAny(graph, tensor.New(tensor.WithShape(rows, cols), tensor.WithBacking(x)), gorgonia.WithName(name)), x
	}
	out, input := node("input", 2, 101)
	frozen, frozenWeights := node("frozen", 101, 203)
	first, weights := node("first", 203, 301)
	second, _ := node("second", 301, 55)
	small, _ := node("small", 55, 3)
	scalar := gorgonia.NewScalar(graph, tensor.Float32, gorgonia.WithName("scalar"), gorgonia.WithValue(float32(2)))
	p.input, p.frozen, p.weights = input, frozenWeights, weights

	for _, layer := range []*gorgonia.Node{frozen, first, second, small} {
		out = gorgonia.Must(gorgonia.Mul(out, layer))
	}
	loss := gorgonia.Must(gorgonia.Mul(gorgonia.Must(gorgonia.Sum(out)), scalar))
	params := gorgonia.Nodes{first, second, small, scalar}
	_, err := gorgonia.Grad(loss, params...)
	if err == nil {
		p.bridge, err = Attach(g, params, Frozen(frozen))
	}
	if err != nil {
		return nil, nil, err
	}

	if h.plainVM {
		return gorgonia.NewTapeMachine(graph, gorgonia.BindDualValues(params...)), params, nil
	}
	return gorgonia.NewTapeMachine(graph, p.bridge.VM()), params, nil
}

func (h hostProgram) train(ctx context.Context, p *hostPeer, g *elastic.Group) error {
	vm, params, err := h.build(p, g)
	if err != nil {
		return err
	}
	defer vm.Close()
	var inner gorgonia.Solver = gorgonia.NewAdamSolver()
	if h.solver != nil {
		inner = h.solver()
	}
	solver := p.bridge.Solver(inner)

	for shard, err := range g.Shards(ctx, elastic.Samples{Count: 60, Batch: 5, Shard: 1, Steps: hostSteps}) {
		if err != nil {
			return err
		}
		waves(p.input, float64(1+shard.Samples[0]))
		if h.before != nil {
			h.before(p, shard.Step)
		}
		if err := errors.Join(vm.RunAll(), solver.Step(gorgonia.NodesToValueGrads(params))); err != nil {
			return err
		}
		vm.Reset()
	}

	p.files = [2]string{fileAt(p.weights), fileAt(p.frozen)}
	var state bytes.Buffer
	err = p.bridge.Save(&state)
	p.state = state.Bytes()
	return err
}

// run returns the peers at the end, and the lines that have said why the model is not shared.
func (h hostProgram) run(t *testing.T, mode string) (peers []hostPeer, lines []string) {
	c := peertest.New(t)
	c.Heard = func(e peertest.Event) {
		if e.Event == "unshared" {
			lines = append(lines, e.For)
		}
	}
	c.Configure = func(i int, cfg *elastic.Config) {
		*cfg.Settings().Only("host-model")[0].At.(*string) = mode
		cfg.OnDivergence = "stop"
		if h.config != nil {
			h.config(i, cfg)
		}
	}

	peers = make([]hostPeer, cmp.Or(h.peers, 3))
	errs := c.Start(len(peers), func(i int, ctx context.Context, g *elastic.Group) error {
		peers[i].index = i
		return h.train(ctx, &peers[i], g)
	})
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	return peers, lines
}

var hostPrograms = []hostProgram{
	{name: "Gorgonia's Adam"},
	{name: "gradients in Gorgonia's memory", plainVM: true, solver: func() gorgonia.Solver { return gorgonia.NewMomentum() }},
	{name: "AdamW with a clipped norm", solver: func() gorgonia.Solver { return ours.NewAdamW(ours.WithClipNorm(0.01)) }},
	{name: "two hosts and a lone peer", peers: 5, files: 2, config: func(i int, cfg *elastic.Config) {
		cfg.Host = fmt.Sprint("host", i/2)
	}, solver: func() gorgonia.Solver { return ours.NewSGD(ours.WithClip(1e-30), ours.WithLearnRate(1e26)) }}, // signs: the algorithm may vary
	{name: "a codec", peers: 2, config: func(_ int, cfg *elastic.Config) { cfg.Codec = "topk:0.1,warmup=0" }},
	{name: "a gradient that is not finite", before: func(p *hostPeer, step uint64) {
		if step == 4 && p.index == 1 {
			p.input[0] = float32(math.NaN())
		}
	}},
	{name: "a bounded peer", config: func(_ int, cfg *elastic.Config) { cfg.Robust = "bound" }, before: func(p *hostPeer, step uint64) {
		if step == 4 && p.index == 1 {
			p.input[0] = float32(math.Inf(1))
		}
	}},
	{name: "one write", before: func(p *hostPeer, step uint64) {
		if step == 4 {
			p.weights[5000], p.frozen[5000] = 1, 1
		}
	}},
	{name: "a write in every step", reason: "changes weights itself", before: func(p *hostPeer, step uint64) {
		p.weights[5000] = float32(step)
	}},
	{name: "Adjust", reason: "Adjust", before: func(p *hostPeer, step uint64) {
		if step == 4 {
			p.bridge.Adjust(func() error { return nil })
		}
	}},
	{name: "LAMB", reason: "LAMB", solver: func() gorgonia.Solver { return ours.NewLAMB() }},
}

// Peers that share their model end with the bits of peers that do not. If they cannot share it, one line says why.
func TestHostModel(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, h := range hostPrograms {
		t.Run(h.name, func(t *testing.T) {
			t.Parallel()
			apart, _ := h.run(t, "off")
			peers, lines := h.run(t, "auto")

			files := map[string]bool{}
			for i, p := range peers {
				if !bytes.Equal(p.state, apart[0].state) || !slices.Equal(p.weights, apart[0].weights) {
					t.Errorf("peer %d has other bits than with -host-model off", i)
				}
				if p.files[0] != p.files[1] || apart[i].files[0] != "" || fileAt(p.weights) != "" {
					t.Errorf("peer %d had the files %q, and %q with off; after the run it has %q", i, p.files, apart[i].files, fileAt(p.weights))
				}
				if p.files[0] != "" {
					files[p.files[0]] = true
				}
			}

			if h.reason == "" && (len(lines) > 0 || len(files) != cmp.Or(h.files, 1)) {
				t.Errorf("the weights lay in %d files; %q", len(files), lines)
			}
			if h.reason != "" && (len(lines) != 1 || !strings.Contains(lines[0], h.reason) || len(files) > 0) {
				t.Errorf("the weights lay in %d files; got %q, want one line with %q", len(files), lines, h.reason)
			}
		})
	}
}

// Sharing must not hide that one peer's program does something else.
func TestHostModelDiverges(t *testing.T) {
	for name, odd := range map[string]float32{"a weight": 1, "the rate": 0} {
		c := peertest.New(t)
		c.Configure = func(_ int, cfg *elastic.Config) { cfg.OnDivergence = "stop" }
		errs := c.Start(2, func(i int, ctx context.Context, g *elastic.Group) error {
			times := 1.0
			h := hostProgram{solver: func() gorgonia.Solver { return ours.NewAdam(ours.WithBatchScale(func() float64 { return times }, 0)) }}
			h.before = func(p *hostPeer, step uint64) {
				switch {
				case i == 0 || step < 4:
				case odd != 0:
					p.weights[5000] = odd
				default:
					times = 2
				}
			}
			return h.train(ctx, new(hostPeer), g)
		})
		if err := errors.Join(errs...); !errors.Is(err, elastic.ErrDiverged) {
			t.Errorf("%s: got %v, want ErrDiverged", name, err)
		}
	}
}
