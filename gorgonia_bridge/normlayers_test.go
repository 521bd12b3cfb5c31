package bridge

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

// A normStack has dense layers, some of which are followed by batch norm.
type normStack struct {
	graph  *gorgonia.ExprGraph
	out    *gorgonia.Node
	layers []gorgonia.Nodes // the weights of each
	ops    []statistics
}

// newNormStack adds a layer for each name. Its suffix selects batch norm: "+" Gorgonia's, and "*" SyncBatchNorm.
func newNormStack(t *testing.T, rows int, names ...string) *normStack {
	building.Lock()
	defer building.Unlock()

	s := &normStack{graph: gorgonia.NewGraph()}
	matrix := func(name string, rows int) *gorgonia.Node {
		return gorgonia.NewMatrix(s.graph, tensor.Float64, gorgonia.WithShape(rows, 3), gorgonia.WithName(name), gorgonia.WithInit(gorgonia.RangedFrom(1)))
	}

	s.out = matrix("x", rows)
	for _, name := range names {
		own := gorgonia.Nodes{matrix(name, 3)}
		s.out = gorgonia.Must(gorgonia.Mul(s.out, own[0]))

		var op statistics
		var scale, bias *gorgonia.Node
		var err error
		switch name[len(name)-1] {
		case '+':
			s.out, scale, bias, op, err = gorgonia.BatchNorm(s.out, matrix(name+"scale", 1), matrix(name+"bias", 1), 0.1, 1e-5)
		case '*':
			s.out, scale, bias, op, err = SyncBatchNorm(s.out, matrix(name+"scale", 1), matrix(name+"bias", 1), 0.1, 1e-5)
		}
		if err != nil {
			t.Fatal(err)
		}

		if op != nil {
			own = append(own, scale, bias)
			s.ops = append(s.ops, op)
		}
		s.layers = append(s.layers, own)
	}
	return s
}

func (s *normStack) params() gorgonia.Nodes { return slices.Concat(s.layers...) }

// train changes the statistics by one pass.
func (s *normStack) train(t *testing.T) *normStack {
	vm := gorgonia.NewTapeMachine(s.graph)
	defer vm.Close()
	if err := vm.RunAll(); err != nil {
		t.Fatal(err)
	}
	return s
}

func statisticsText(ops ...statistics) (text string) {
	for _, op := range ops {
		mean, variance := op.Stats()
		text += fmt.Sprint(mean.Data(), variance.Data())
	}
	return text
}

func writeNodes(t *testing.T, params gorgonia.Nodes) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "m")
	all, err := Weights(params)
	if err == nil {
		err = weights.Write(path, all)
	}
	if err != nil {
		t.Fatal(err)
	}
	return path
}

func readNodes(path string, params gorgonia.Nodes) error {
	all, err := Weights(params)
	if err == nil {
		_, err = weights.Read(path, all)
	}
	return err
}

func TestMachinesKeepLoadedStatistics(t *testing.T) {
	defer gorgonia.Use(gorgonia.WhichBLAS())
	ring, err := JoinRing(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer ring.Close()

	trained := newNormStack(t, 4, "a+", "b*").train(t)
	path, want := writeNodes(t, trained.params()), statisticsText(trained.ops...)

	for name, create := range map[string]func(*normStack) gorgonia.VM{
		"tape":     func(s *normStack) gorgonia.VM { return gorgonia.NewTapeMachine(s.graph) },
		"subgraph": func(s *normStack) gorgonia.VM { return gorgonia.NewTapeMachine(s.graph.SubgraphRoots(s.out)) },
		"Lisp":     func(s *normStack) gorgonia.VM { return gorgonia.NewLispMachine(s.graph, gorgonia.ExecuteFwdOnly()) },
		"Ring.VM":  func(s *normStack) gorgonia.VM { return gorgonia.NewTapeMachine(s.graph, ring.VM()) },
	} {
		s := newNormStack(t, 2, "a+", "b*")
		if err := readNodes(path, s.params()); err != nil {
			t.Fatal(err)
		}
		vm := create(s)
		if got := statisticsText(s.ops...); got != want {
			t.Errorf("%s: the statistics are %s, want %s", name, got, want)
		}

		if err := vm.RunAll(); err != nil || strings.Contains(want, statisticsText(s.ops[0])) {
			t.Errorf("%s: training has not changed the statistics; error %v", name, err)
		}
		vm.Close()
	}
}

// A BatchNormOp has a variance of 0 until its first machine exists.
func TestFileFromBeforeTheFirstMachine(t *testing.T) {
	s := newNormStack(t, 2, "a+")
	if err := readNodes(writeNodes(t, s.params()), s.params()); err != nil {
		t.Fatal(err)
	}
	gorgonia.NewTapeMachine(s.graph).Close()
	if got, want := statisticsText(s.ops...), "[0 0 0] [1 1 1]"; got != want {
		t.Errorf("the statistics are %s, want %s", got, want)
	}
}

func TestWeightsOfAPartOfAGraph(t *testing.T) {
	whole := newNormStack(t, 4, "a+", "b+").train(t)
	second := newNormStack(t, 1, "b+")
	if err := readNodes(writeNodes(t, whole.layers[1]), second.params()); err != nil {
		t.Fatal(err)
	}
	if got, want := statisticsText(second.ops...), statisticsText(whole.ops[1]); got != want {
		t.Errorf("the statistics are %s, want %s", got, want)
	}

	// A file without statistics fits the weights before a head with batch norm, but not those of that head's own layer.
	withHead := newNormStack(t, 2, "base", "head+")
	if err := readNodes(writeNodes(t, newNormStack(t, 2, "base").params()), withHead.layers[0]); err != nil {
		t.Error(err)
	}
	path := filepath.Join(t.TempDir(), "m")
	if err := weights.Write(path, []weights.Tensor{weights.Of("head+", make([]float64, 9), 3, 3)}); err != nil {
		t.Fatal(err)
	}
	if err := readNodes(path, withHead.layers[1][:1]); !strings.Contains(fmt.Sprint(err), "lacks running statistics") {
		t.Errorf("got the error %v, want one about the statistics", err)
	}
}
