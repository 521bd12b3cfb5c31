package model

import (
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/saved"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/data"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

// A normNet has two layers with batch norm, one unnamed weight, and variables that are not trained.
type normNet struct {
	graph  *G.ExprGraph
	params G.Nodes
	cost   *G.Node
	ops    []*G.BatchNormOp
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newNormNet(t *testing.T, dtype tensor.Dtype, rows int) *normNet {
	n := &normNet{graph: G.NewGraph()}
	variable := func(name string, shape ...int) *G.Node {
		value := tensor.New(tensor.Of(dtype), tensor.WithShape(shape...))
		for i := range value.Size() {
			if x := math.Sin(float64(i + len(n.params))); dtype == tensor.Float32 {
				value.Set(i, float32(x))
			} else {
				value.Set(i, x)
			}
		}
		return G.NodeFromAny(n.graph, value, G.WithName(name))
	}
	param := func(name string, shape ...int) *G.Node {
		n.params = append(n.params, variable(name, shape...))
		return n.params[len(n.params)-1]
	}

	h := variable("x", rows, 2)
	for i, name := range []string{"w", ""} {
		product := G.Must(G.Mul(h, param(name, 2+i, 3+i)))
		out, _, _, op, err := G.BatchNorm(product, param(fmt.Sprint("scale", i), 1, 3+i), param(fmt.Sprint("bias", i), 1, 3+i), 0.1, 1e-5)
		must(t, err)
		h = G.Must(G.Tanh(out))
		n.ops = append(n.ops, op)
	}
	n.cost = G.Must(G.Mean(G.Must(G.Square(G.Must(G.Sub(h, variable("y", rows, 4)))))))
	return n
}

func (n *normNet) derive(t *testing.T) *normNet {
	_, err := G.Grad(n.cost, n.params...)
	must(t, err)
	return n
}

func (n *normNet) step(t *testing.T, vm G.VM, solver G.Solver) {
	must(t, vm.RunAll())
	must(t, solver.Step(G.NodesToValueGrads(n.params)))
	vm.Reset()
}

func (n *normNet) weights(t *testing.T) []weights.Tensor {
	all, err := bridge.Weights(n.params)
	must(t, err)
	return all
}

func (n *normNet) String() (text string) {
	for _, p := range n.params {
		text += fmt.Sprint(p.Value().Data())
	}
	for _, op := range n.ops {
		mean, variance := op.Stats()
		text += fmt.Sprint(mean.Data(), variance.Data())
	}
	return text
}

// trainers train a net to its last checkpoint, and write a model file.
var trainers = map[string]func(t *testing.T, n *normNet, path string){
	"Ring": func(t *testing.T, n *normNet, path string) {
		ring, err := bridge.JoinRing(t.Context())
		must(t, err)
		vm, solver := G.NewTapeMachine(n.graph, ring.VM(n.params...)), ring.Solver(G.NewVanillaSolver())
		for range ring.Batches(3) {
			n.step(t, vm, solver)
		}
		must(t, ring.Close())
		must(t, weights.Write(path, n.weights(t)))
	},
	"Bridge": func(t *testing.T, n *normNet, path string) {
		b, leave, err := bridge.Join(t.Context(), n.params)
		must(t, err)
		vm := G.NewTapeMachine(n.graph, b.VM())
		must(t, b.KeepNorms(n.graph))
		solver := b.Solver(G.NewVanillaSolver())
		for _, err := range b.Group().Shards(t.Context(), elastic.Samples{Count: 15, Batch: 5, Shard: 5, Epochs: 1}) {
			must(t, err)
			n.step(t, vm, solver)
		}
		must(t, b.WriteSafetensors(path))
		must(t, leave(nil))
	},
}

func TestGorgoniaFilesAgree(t *testing.T) {
	defer G.Use(G.WhichBLAS())
	for name, train := range trainers {
		for dtype, typeName := range map[tensor.Dtype]string{tensor.Float32: "F32", tensor.Float64: "F64"} {
			t.Run(name+"/"+typeName, func(t *testing.T) {
				dir := t.TempDir()
				folder, written, exported := filepath.Join(dir, "saved"), filepath.Join(dir, "written"), filepath.Join(dir, "exported")
				t.Setenv("RINGRUN_CHECKPOINT_DIR", folder)
				trained := newNormNet(t, dtype, 5).derive(t)
				train(t, trained, written)
				must(t, export(io.Discard, folder, exported, saved.Options{}))

				want := fmt.Sprintf(`["w" %[1]s [2 3] "scale0" %[1]s [1 3] "bias0" %[1]s [1 3] "unnamed3" %[1]s [3 4] "scale1" %[1]s [1 4] "bias1" %[1]s [1 4] `+
					`"norm0.running_mean" %[1]s [3] "norm0.running_var" %[1]s [3] "norm1.running_mean" %[1]s [4] "norm1.running_var" %[1]s [4]]`, typeName)
				for _, path := range []string{written, exported} {
					if got := fmt.Sprint(tensorsWithoutInputs(t, path)); got != want {
						t.Errorf("%s has %s, want %s", path, got, want)
					}
					expectLoads(t, path, trained, newNormNet(t, dtype, 5).derive(t))
					expectLoads(t, path, trained, newNormNet(t, dtype, 7), G.EvalMode())
				}
			})
		}
	}
}

// TestExportLacksScaling runs in a process of its own, since the data set affects all later files of its process.
func TestExportLacksScaling(t *testing.T) {
	if os.Getenv("TEST_SCALED_DATA") == "" {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestExportLacksScaling$")
		cmd.Env = append(os.Environ(), "TEST_SCALED_DATA=1")
		if output, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, output)
		}
		return
	}

	sample := func(i int) (x, y []float32, err error) { return []float32{float32(i)}, nil, nil }
	_, err := data.Func(3, sample, data.Options{Scale: data.Standard})
	must(t, err)

	for name, train := range trainers {
		dir := t.TempDir()
		folder, written, exported := filepath.Join(dir, "saved"), filepath.Join(dir, "written"), filepath.Join(dir, "exported")
		t.Setenv("RINGRUN_CHECKPOINT_DIR", folder)
		trained := newNormNet(t, tensor.Float32, 5).derive(t)
		train(t, trained, written)
		must(t, export(io.Discard, folder, exported, saved.Options{}))

		for path, key := range map[string]string{written: weights.PreprocessingKey, exported: "ringrun.preprocessing_missing"} {
			found, err := weights.Read(path, trained.weights(t))
			if err != nil || found.Metadata[key] == "" {
				t.Errorf("%s: %s has the metadata %v, error %v; want %s", name, path, found.Metadata, err, key)
			}
		}
	}
}

func tensorsWithoutInputs(t *testing.T, path string) []safetensors.Tensor {
	f, err := safetensors.Open(path)
	must(t, err)
	defer f.Close()
	return slices.DeleteFunc(slices.Clone(f.Tensors()), func(x safetensors.Tensor) bool { return x.Name == "x" || x.Name == "y" })
}

func expectLoads(t *testing.T, path string, trained, n *normNet, opts ...G.VMOpt) {
	t.Helper()
	_, err := weights.Read(path, n.weights(t))
	must(t, err)
	G.NewTapeMachine(n.graph, opts...).Close()
	if n.String() != trained.String() {
		t.Errorf("%s gives %v, want %v", path, n, trained)
	}
}
