package weights

import (
	"fmt"
	"maps"
	"slices"
	"testing"
)

// A testLayer is a batch norm whose tensors all begin with one value.
type testLayer struct {
	scale          Tensor
	mean, variance []float32
	isLoaded       bool
}

func newTestLayer(scale string, channels int, value float32) *testLayer {
	filled := func() []float32 { return slices.Repeat([]float32{value}, channels) }
	return &testLayer{scale: Of(scale, filled(), channels), mean: filled(), variance: filled()}
}

// modelOf lists the scales of some layers, and the statistics of a graph's.
func modelOf(graph []*testLayer, listed ...*testLayer) (model []Tensor) {
	for _, l := range listed {
		model = append(model, l.scale)
	}
	for i, l := range graph {
		norm := &Norm{Scale: &l.scale, Loaded: func() { l.isLoaded = true }, WasLoaded: func() bool { return l.isLoaded }}
		model = append(model, norm.Statistics(i, Of("", l.mean, len(l.mean)), Of("", l.variance, len(l.mean)))...)
	}
	return model
}

func wholeModel(graph ...*testLayer) []Tensor { return modelOf(graph, graph...) }

// withoutRoles returns tensors that Write stores without records, as an export does.
func withoutRoles(model []Tensor) []Tensor {
	for i := range model {
		model[i].statistic = nil
	}
	return model
}

func mustRead(t *testing.T, path string, model []Tensor, opts ...Option) {
	t.Helper()
	if _, err := Read(path, model, opts...); err != nil {
		t.Fatal(err)
	}
}

func expectStatistics(t *testing.T, want map[*testLayer]float32) {
	t.Helper()
	for l, value := range want {
		if l.mean[0] != value || l.variance[0] != value {
			t.Errorf("%s has the statistics %v and %v, want %v", l.scale.Name, l.mean, l.variance, value)
		}
	}
}

func TestFileWithoutStatistics(t *testing.T) {
	path := write(t, []Tensor{newTestLayer("a", 2, 1).scale})
	a := newTestLayer("a", 2, 0)

	_, err := Read(path, wholeModel(a))
	expectError(t, err, "lacks running statistics of batch norm", `"norm0.running_mean"`, "-export", "Partly")
	_, err = Read(path, append(modelOf([]*testLayer{newTestLayer("fixed", 2, 0)}), a.scale))
	expectError(t, err, "lacks running statistics of batch norm")

	mustRead(t, path, wholeModel(a), Partly())
	mustRead(t, path, wholeModel(a), Except("norm0.running_mean", "norm0.running_var"))
	if a.isLoaded {
		t.Error("the statistics count as loaded")
	}
}

func TestLayersAreFoundByTheirScales(t *testing.T) {
	d, g := newTestLayer("d", 2, 1), newTestLayer("g", 2, 2)
	both, generator := write(t, wholeModel(d, g)), write(t, modelOf([]*testLayer{d, g}, g))
	alone := write(t, wholeModel(g))

	d, g = newTestLayer("d", 2, 0), newTestLayer("g", 2, 0)
	mustRead(t, both, wholeModel(g, d))
	expectStatistics(t, map[*testLayer]float32{d: 1, g: 2})

	g = newTestLayer("g", 2, 0)
	mustRead(t, generator, wholeModel(g))
	expectStatistics(t, map[*testLayer]float32{g: 2})

	d, g = newTestLayer("d", 2, 0), newTestLayer("g", 2, 0)
	mustRead(t, alone, modelOf([]*testLayer{d, g}, g))
	expectStatistics(t, map[*testLayer]float32{d: 0, g: 2})
}

func TestOneNetworkLeavesTheOtherAsItWasLoaded(t *testing.T) {
	early := []*testLayer{newTestLayer("g", 2, 1), newTestLayer("d", 2, 2)}
	late := []*testLayer{newTestLayer("g", 2, 3), newTestLayer("d", 2, 4)}

	for _, second := range [][]Tensor{modelOf(late, late[1]), withoutRoles(wholeModel(late...))} {
		g, d := newTestLayer("g", 2, 0), newTestLayer("d", 2, 0)
		mustRead(t, write(t, modelOf(early, early[0])), modelOf([]*testLayer{g, d}, g))
		mustRead(t, write(t, second), modelOf([]*testLayer{g, d}, d), Partly())
		expectStatistics(t, map[*testLayer]float32{g: 1, d: 4})
	}
}

// The statistics of a frozen base go on changing while the head trains.
func TestHeadHasTheStatisticsOfItsFrozenBase(t *testing.T) {
	base, head := newTestLayer("base", 2, 1), newTestLayer("head", 2, 2)
	baseFile := write(t, wholeModel(base))
	base.mean[0], base.variance[0] = 5, 5
	headFile := write(t, modelOf([]*testLayer{base, head}, head))

	base, head = newTestLayer("base", 2, 0), newTestLayer("head", 2, 0)
	mustRead(t, baseFile, modelOf([]*testLayer{base, head}, base))
	mustRead(t, headFile, modelOf([]*testLayer{base, head}, head))
	expectStatistics(t, map[*testLayer]float32{base: 5, head: 2})
}

func TestReplacedLayer(t *testing.T) {
	old := func() []Tensor { return wholeModel(newTestLayer("base", 2, 1), newTestLayer("head", 2, 2)) }
	for _, file := range [][]Tensor{old(), withoutRoles(old())} {
		base, head := newTestLayer("base", 2, 0), newTestLayer("head", 3, 0)
		mustRead(t, write(t, file), wholeModel(base, head), Except("head"))
		expectStatistics(t, map[*testLayer]float32{base: 1, head: 0})
	}
}

func TestLayersWithOnlyNumbers(t *testing.T) {
	path := write(t, withoutRoles(wholeModel(newTestLayer("a", 2, 1), newTestLayer("b", 3, 2), newTestLayer("c", 2, 3))))

	b := newTestLayer("b", 3, 0)
	mustRead(t, path, wholeModel(b), Partly())

	c := newTestLayer("c", 2, 0)
	_, err := Read(path, wholeModel(c), Partly())
	expectError(t, err, `may be "norm0.running_mean" or "norm2.running_mean"`, "Names")
	mustRead(t, path, wholeModel(c), Partly(), Names(map[string]string{"norm0.running_mean": "norm2.running_mean", "norm0.running_var": "norm2.running_var"}))
	expectStatistics(t, map[*testLayer]float32{b: 2, c: 3})
}

func TestFileThatIsSortedByName(t *testing.T) {
	var saved, read []*testLayer
	want := map[*testLayer]float32{}
	for i := range 12 {
		saved = append(saved, newTestLayer(fmt.Sprint("s", i), 2, float32(i)))
		read = append(read, newTestLayer(fmt.Sprint("s", i), 2, -1))
		want[read[i]] = float32(i)
	}

	byName := map[string]Tensor{}
	for _, tensor := range withoutRoles(wholeModel(saved...)) {
		byName[tensor.Name] = tensor
	}
	var file []Tensor
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		file = append(file, byName[name])
	}

	mustRead(t, write(t, file), wholeModel(read...))
	expectStatistics(t, want)
}

func TestStatisticsWithPyTorchsNames(t *testing.T) {
	vector := func(name string) Tensor { return Of(name, []float32{7, 7}, 2) }
	path := write(t, []Tensor{vector("bn.weight"), vector("bn.running_mean"), vector("bn.running_var")})

	inferred := newTestLayer("a", 2, 0)
	mustRead(t, path, wholeModel(inferred), Names(map[string]string{"a": "bn.weight"}))

	named := newTestLayer("a", 2, 0)
	mustRead(t, path, wholeModel(named), Names(map[string]string{"a": "bn.weight", "norm0.running_mean": "bn.running_mean", "norm0.running_var": "bn.running_var"}))

	added := newTestLayer("bn.weight", 2, 0)
	mustRead(t, path, append(wholeModel(added), Of("bn.running_mean", added.mean, 2), Of("bn.running_var", added.variance, 2)))
	expectStatistics(t, map[*testLayer]float32{inferred: 7, named: 7, added: 7})

	_, err := Read(path, wholeModel(newTestLayer("a", 2, 0), newTestLayer("b", 2, 0))[1:], Names(map[string]string{"b": "bn.running_var"}))
	expectError(t, err, "lacks running statistics", `among "bn.weight"`, "Names")
}

func TestJoinedLists(t *testing.T) {
	graph := []*testLayer{newTestLayer("g", 2, 1), newTestLayer("d", 2, 2)}
	path := write(t, slices.Concat(modelOf(graph, graph[0]), modelOf(graph, graph[1])))

	g, d := newTestLayer("g", 2, 0), newTestLayer("d", 2, 0)
	mustRead(t, path, wholeModel(g, d))
	expectStatistics(t, map[*testLayer]float32{g: 1, d: 2})

	expectError(t, Write(path, slices.Concat(wholeModel(g), wholeModel(d))), "in one call")
}
