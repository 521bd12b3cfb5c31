package main

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/data"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

// A dense layer as PyTorch has it, for readers and writers that know the format from its
// specification alone.
type dense struct {
	weight, bias []float32
	out          int
}

// readByTheBook reads layers from a safetensors file, without our packages.
func readByTheBook(t *testing.T, path string, names ...string) (layers []dense) {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	data := b[8+binary.LittleEndian.Uint64(b):]
	var header map[string]struct {
		Type    string `json:"dtype"`
		Shape   []int
		Offsets []int `json:"data_offsets"`
	}
	if err := json.Unmarshal(b[8:len(b)-len(data)], &header); err != nil {
		t.Fatal(err)
	}
	floats := func(name string) []float32 {
		h := header[name]
		if h.Type != "F32" || len(h.Offsets) != 2 {
			t.Fatalf("tensor %s is %+v in %v", name, h, header)
		}
		out := make([]float32, (h.Offsets[1]-h.Offsets[0])/4)
		for i := range out {
			out[i] = math.Float32frombits(binary.LittleEndian.Uint32(data[h.Offsets[0]+4*i:]))
		}
		return out
	}
	for _, name := range names {
		layers = append(layers, dense{floats(name + ".weight"), floats(name + ".bias"), header[name+".weight"].Shape[0]})
	}
	return layers
}

// writeByTheBook writes the file that PyTorch's side would, in the order of the names.
func writeByTheBook(t *testing.T, path string, names []string, layers []dense) {
	t.Helper()
	var data bytes.Buffer
	header := []string{`"__metadata__":{"format":"pt"}`}
	add := func(name string, x []float32, shape ...int) {
		at := data.Len()
		if err := binary.Write(&data, binary.LittleEndian, x); err != nil {
			t.Fatal(err)
		}
		dims, _ := json.Marshal(shape)
		header = append(header, fmt.Sprintf(`%q:{"dtype":"F32","shape":%s,"data_offsets":[%d,%d]}`, name, dims, at, data.Len()))
	}
	for i, l := range layers {
		add(names[i]+".bias", l.bias, l.out)
		add(names[i]+".weight", l.weight, l.out, len(l.weight)/l.out)
	}
	text := "{" + strings.Join(header, ",") + "}"
	b := append(binary.LittleEndian.AppendUint64(nil, uint64(len(text))), text...)
	if err := os.WriteFile(path, append(b, data.Bytes()...), 0o600); err != nil {
		t.Fatal(err)
	}
}

// forward returns the logarithms of the probabilities, computed in float64.
func forward(layers []dense, pixels []byte) []float64 {
	x := make([]float64, len(pixels))
	for i, p := range pixels {
		x[i] = float64(brightness[p])
	}
	for k, l := range layers {
		y := make([]float64, l.out)
		for o := range y {
			y[o] = float64(l.bias[o])
			for i, v := range x {
				y[o] += v * float64(l.weight[o*len(x)+i])
			}
			if k < len(layers)-1 {
				y[o] = max(y[o], 0)
			}
		}
		x = y
	}
	sum := 0.0
	for _, v := range x {
		sum += math.Exp(v)
	}
	for i := range x {
		x[i] -= math.Log(sum)
	}
	return x
}

// open returns the model that a file has, ready to read digits.
func open(t *testing.T, path string) (*model, []weights.Option) {
	t.Helper()
	file, err := readLayers(path)
	if err != nil {
		t.Fatal(err)
	}
	sh, err := shapeOf(file)
	if err != nil {
		t.Fatal(err)
	}
	m, err := newModel(20, sh, 0, false)
	if err != nil {
		t.Fatal(err)
	}
	opts, _ := matching(sh.layers(), file)
	if err := m.Read(path, io.Discard, opts...); err != nil {
		t.Fatal(err)
	}
	m.StartWith(m.Params)
	t.Cleanup(func() { m.VM.Close() })
	return m, opts
}

// agrees looks whether the model in a file says of digits what its layers say.
func agrees(t *testing.T, path string, layers []dense) {
	t.Helper()
	m, _ := open(t, path)
	s := generate(9, 0, 60)
	err := m.classify(s, func(i int, logp []float32) {
		want := forward(layers, s.pixels[i*imageBytes:][:imageBytes])
		for c, w := range want {
			if d := math.Abs(float64(logp[c]) - w); d > 1e-6*(1+math.Abs(w)) {
				t.Errorf("image %d, digit %d: %v, want %v", i, c, logp[c], w)
			}
		}
	})
	if err != nil {
		t.Error(err)
	}
}

// mnist runs the program and returns what it prints. Unless the arguments say otherwise, it trains on a
// part of the usual digits.
func mnist(t *testing.T, args ...string) string {
	t.Helper()
	if !slices.Contains(args, "-data") && !slices.Contains(args, "-predict") {
		args = append(args, "-data", digitsDir(t, 1000, 200))
	}
	var out bytes.Buffer
	if err := run(t.Context(), args, &out, io.Discard); err != nil {
		t.Fatalf("%v: %v", args, err)
	}
	return out.String()
}

// What is saved gives the same results in another program, and in this one: to predict with,
// to go on from, and in part to begin another model.
func TestSavedModel(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "m.safetensors")
	first := parseSummary(t, mnist(t, "-steps", "40", "-hidden", "24,16", "-save", path))
	agrees(t, path, readByTheBook(t, path, "0", "2", "4"))

	table := filepath.Join(dir, "digits.csv")
	_, test := usualDigits()
	test, _ = test.split(200)
	writeTable(t, table, test)
	want := fmt.Sprintf("%s: %d of 200 right, %.2f %%, by its column label\n", table, int(math.Round(first.Accuracy*200)), 100*first.Accuracy)
	if got := mnist(t, "-predict", table, "-load", path); got != want {
		t.Errorf("predicts %q, want %q", got, want)
	}
	if s := parseSummary(t, mnist(t, "-steps", "1", "-load", path, "-lr", "1e-9")); s.Accuracy != first.Accuracy {
		t.Errorf("goes on from an accuracy of %v, want %v", s.Accuracy, first.Accuracy)
	}
	fresh := parseSummary(t, mnist(t, "-steps", "1", "-hidden", "24,20"))
	said, rest, _ := strings.Cut(mnist(t, "-steps", "1", "-hidden", "24,20", "-load", path), "\n")
	if s := parseSummary(t, rest); s.Params == fresh.Params || said != "1 of 3 layers were loaded from "+path+"; the rest start with random weights" {
		t.Errorf("a model with another second layer says %q; its parameters are %s, without the file %s", said, s.Params, fresh.Params)
	}
}

func writeTable(t *testing.T, path string, s *samples) {
	t.Helper()
	var b strings.Builder
	b.WriteString("label" + strings.Repeat(",pixel", imageBytes) + "\r\n")
	for i := range s.count() {
		b.WriteString(strings.Replace(strings.Trim(fmt.Sprint(append([]byte{s.labels[i]}, s.pixels[i*imageBytes:][:imageBytes]...)), "[]"), " ", ",", -1) + "\r\n")
	}
	if err := os.WriteFile(path, []byte(b.String()), 0o600); err != nil {
		t.Fatal(err)
	}
}

// A convolutional net goes through a file in any form, and says about the same.
func TestSmallFormsOfAModel(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "m.safetensors")
	mnist(t, "-steps", "5", "-model", "conv", "-hidden", "16", "-save", path)
	m, opts := open(t, path)
	s := generate(9, 0, 40)
	want := make([][]float32, s.count())
	if err := m.classify(s, func(i int, logp []float32) { want[i] = slices.Clone(logp) }); err != nil {
		t.Fatal(err)
	}
	for text, most := range map[string]float32{"f16": 0.002, "bf16": 0.02, "i8": 0.03, "keep=0.95": 0.05} {
		form, err := weights.ParseForm(text)
		if err != nil {
			t.Fatal(err)
		}
		all, err := bridge.Weights(m.Params)
		if err != nil {
			t.Fatal(err)
		}
		small := filepath.Join(dir, text)
		if err := weights.Write(small, all, append(opts, weights.In(form))...); err != nil {
			t.Fatal(err)
		}
		again, _ := open(t, small)
		differs := float32(0)
		err = again.classify(s, func(i int, logp []float32) {
			for c, v := range logp {
				differs = max(differs, v-want[i][c], want[i][c]-v)
			}
		})
		if err != nil || differs > most || differs == 0 {
			t.Errorf("as %s, results differ by %v, error %v; want less than %v, and not nothing", text, differs, err, most)
		}
	}
}

// A model that was pruned learns on with the weights that are left.
func TestPrunedModelStaysPruned(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "m.safetensors")
	mnist(t, "-steps", "5", "-hidden", "8", "-save", path, "-form", "keep=0.25")
	before := parseSummary(t, mnist(t, "-steps", "1", "-lr", "1e-9", "-load", path))
	after := parseSummary(t, mnist(t, "-steps", "60", "-load", path, "-save", path))
	kept, all := 0, 0
	for _, l := range readByTheBook(t, path, "0", "2") {
		for _, w := range l.weight {
			if all++; w != 0 {
				kept++
			}
		}
	}
	if kept != all/4 || after.Accuracy < before.Accuracy+0.1 {
		t.Errorf("%d of %d weights are left, want a quarter; the accuracy was %v, is %v", kept, all, before.Accuracy, after.Accuracy)
	}
}

// Weights that are zero only because eight bits have no smaller number learn on.
func TestRoundedModelIsNotPruned(t *testing.T) {
	path := filepath.Join(t.TempDir(), "m.safetensors")
	mnist(t, "-steps", "2", "-hidden", "8", "-save", path, "-form", "i8")
	mnist(t, "-steps", "20", "-load", path, "-save", path)
	zeros := 0
	for _, w := range readByTheBook(t, path, "0")[0].weight {
		if w == 0 {
			zeros++
		}
	}
	if zeros > 5 {
		t.Errorf("%d weights are still zero", zeros)
	}
}

// A model of PyTorch's side: layers under the names of attributes, fc10 behind fc9, and where
// names say nothing, in the order in which they fit.
func TestModelOfPyTorch(t *testing.T) {
	path := filepath.Join(t.TempDir(), "m.safetensors")
	var layers []dense
	for _, size := range [][2]int{{12, imageBytes}, {12, 12}, {classes, 12}} {
		layers = append(layers, dense{out: size[0]})
		l := &layers[len(layers)-1]
		for i := range size[0] * size[1] {
			l.weight = append(l.weight, float32(math.Sin(float64(7*i+size[1])))/8)
		}
		for i := range size[0] {
			l.bias = append(l.bias, float32(i)/16)
		}
	}
	for _, names := range [][]string{{"fc1", "fc9", "fc10"}, {"input", "hidden", "output"}} {
		writeByTheBook(t, path, names, layers)
		agrees(t, path, layers)
	}
}

// A model of Keras' or Flax's side: matrices are [in, out], and called kernels. Counters beside them, and
// tensors without elements, do not matter.
func TestModelOfKeras(t *testing.T) {
	path := filepath.Join(t.TempDir(), "m.safetensors")
	first, last := dense{out: 12, weight: make([]float32, 12*imageBytes), bias: make([]float32, 12)}, dense{out: classes, weight: make([]float32, classes*12), bias: make([]float32, classes)}
	tensors := []safetensors.Part{safetensors.Of("steps", []float32{3}), safetensors.Of("none", []float32{}, 0, 3)}
	for i, l := range []dense{first, last} {
		in := len(l.weight) / l.out
		kernel := make([]float32, len(l.weight))
		for k := range l.weight {
			l.weight[k] = float32(math.Sin(float64(7*k+i))) / 8
			kernel[k%in*l.out+k/in] = l.weight[k]
		}
		name := fmt.Sprint("params/Dense_", i)
		tensors = append(tensors, safetensors.Of(name+"/kernel", kernel, in, l.out), safetensors.Of(name+"/bias", l.bias, l.out))
	}
	if err := safetensors.WriteFile(path, nil, tensors...); err != nil {
		t.Fatal(err)
	}
	agrees(t, path, []dense{first, last})
}

// Weights and biases find each other under the names that frameworks and people give them.
func TestOrdinaryNames(t *testing.T) {
	t.Parallel()
	var layers []dense
	for _, size := range [][2]int{{12, imageBytes}, {12, 12}, {12, 12}, {classes, 12}} {
		l := dense{out: size[0]}
		for i := range size[0] * size[1] {
			l.weight = append(l.weight, float32(math.Sin(float64(7*i+len(layers))))/8)
		}
		for i := range size[0] {
			l.bias = append(l.bias, float32(i+len(layers))/16)
		}
		layers = append(layers, l)
	}
	numbered := []string{"1", "2", "9", "10"}
	keras := []string{"dense", "dense_1", "dense_2", "dense_3"}
	for _, tt := range []struct {
		weight, bias string
		layers       []string
		biasShape    []int // with 0 for its length
	}{
		{"%s/kernel:0", "%s/bias:0", keras, []int{0}},
		{"layers/%s/vars/0", "layers/%s/vars/1", keras, []int{0}},
		{"%s_kernel", "%s_bias", keras, []int{0}},
		{"%s/w", "%s/b", keras, []int{0}},
		{"W%s", "b%s", numbered, []int{0}},
		{"W%s", "B%s", numbered, []int{0, 1}},
		{"w%s", "b%s", numbered, []int{1, 0}},
		{"W_fc%s", "b_fc%s", numbered, []int{0}},
		{"weights.%s", "biases.%s", numbered, []int{0}},
		{"layer%sWeights", "layer%sBias", numbered, []int{0}},
		{"coefs_%s", "intercepts_%s", numbered, []int{0}},
	} {
		t.Run(tt.weight, func(t *testing.T) {
			model := []weights.Tensor{weights.Of("optimizer/vars/2", layers[0].weight, 12, imageBytes)}
			for i, l := range layers {
				shape := slices.Clone(tt.biasShape)
				shape[slices.Index(shape, 0)] = l.out
				model = append(model, weights.Of(fmt.Sprintf(tt.bias, tt.layers[i]), l.bias, shape...),
					weights.Of(fmt.Sprintf(tt.weight, tt.layers[i]), l.weight, l.out, len(l.weight)/l.out).Transposed())
			}
			slices.Reverse(model)
			path := filepath.Join(t.TempDir(), "m.safetensors")
			if err := weights.Write(path, model); err != nil {
				t.Fatal(err)
			}
			agrees(t, path, layers)
		})
	}
}

// sineLayers returns dense layers of the given widths, behind the pixels.
func sineLayers(widths ...int) (layers []dense) {
	in := imageBytes
	for _, out := range widths {
		l := dense{out: out}
		for i := range out * in {
			l.weight = append(l.weight, float32(math.Sin(float64(7*i+len(layers)+1)))/8)
		}
		for i := range out {
			l.bias = append(l.bias, float32(i+len(layers)+1)/16)
		}
		layers = append(layers, l)
		in = out
	}
	return layers
}

// partsOf returns the tensors NAME.bias and NAME.weight of layers. A bias is a row.
func partsOf(layers []dense, names ...string) (parts []safetensors.Part) {
	for i, l := range layers {
		parts = append(parts,
			safetensors.Of(names[i]+".bias", l.bias, 1, l.out),
			safetensors.Of(names[i]+".weight", l.weight, l.out, len(l.weight)/l.out))
	}
	return parts
}

func fileOf(t *testing.T, parts ...safetensors.Part) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "m.safetensors")
	if err := safetensors.WriteFile(path, nil, parts...); err != nil {
		t.Fatal(err)
	}
	return path
}

// NAME.weight and NAME.bias make a layer, whatever NAME and the other tensors resemble.
func TestMisleadingNames(t *testing.T) {
	t.Parallel()
	wide := sineLayers(12, 12, classes)
	narrow := sineLayers(1, classes)
	for name, tt := range map[string]struct {
		layers []dense
		parts  []safetensors.Part
	}{
		"a layer called optimizer":    {wide, partsOf(wide, "input", "optimizer_net", "output")},
		"moments of a square layer":   {wide, append(partsOf(wide, "0", "2", "4"), partsOf(wide[1:2], "optimizer.m.2")...)},
		"names that differ in case":   {wide, partsOf(wide, "a", "A", "out")},
		"a bias as large as a weight": {narrow, partsOf(narrow, "0", "2")},
		"numbers called like weights": {wide, append(partsOf(wide, "0", "2", "4"),
			safetensors.Of("loss_weight", []float32{1}), safetensors.Of("logit_bias", []float32{1}), safetensors.Of("class_weights", []float32{}))},
	} {
		t.Run(name, func(t *testing.T) { agrees(t, fileOf(t, tt.parts...), tt.layers) })
	}
}

// With -hidden, the form of a layer that is not used does not matter.
func TestUnusedLayerIsNotRead(t *testing.T) {
	t.Parallel()
	head := safetensors.Of("head.weight", make([]int32, 3*12), 3, 12)
	path := fileOf(t, append(partsOf(sineLayers(12), "body"), head)...)
	if got := mnist(t, "-steps", "1", "-hidden", "12", "-load", path); !strings.HasPrefix(got, "1 of 2 layers were loaded from") {
		t.Errorf("mnist prints %q", got)
	}
}

// Flat scales of a square matrix may be those of its rows or of its columns.
func TestFlatScalesOfASquareLayer(t *testing.T) {
	t.Parallel()
	layers := sineLayers(classes, classes)
	integers := make([]int8, classes*classes)
	scales := make([]float32, classes)
	for i := range integers {
		row := i / classes
		integers[i] = int8(i%7 - 3)
		scales[row] = float32(row+1) / 64
		layers[1].weight[i] = float32(integers[i]) * scales[row]
	}
	path := fileOf(t, append(partsOf(layers[:1], "0"),
		safetensors.Of("2.weight", integers, classes, classes),
		safetensors.Of("2.weight_scale", scales),
		safetensors.Of("2.bias", layers[1].bias))...)

	table := filepath.Join(t.TempDir(), "digits.csv")
	writeTable(t, table, generate(9, 0, 3))
	err := run(t.Context(), []string{"-load", path, "-predict", table}, io.Discard, io.Discard)
	if want := `the shape of "2.weight_scale" F32 [10] is ambiguous`; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("error %v, want %q", err, want)
	}
}

func TestFilesAreChecked(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	write := func(name, text string) {
		if err := os.WriteFile(path(name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	mnist(t, "-steps", "1", "-hidden", "4", "-save", path("m.safetensors"))
	writeByTheBook(t, path("two.safetensors"), []string{"a"}, []dense{{make([]float32, 2*imageBytes), make([]float32, 2), 2}})
	writeByTheBook(t, path("gap.safetensors"), []string{"a", "b"}, []dense{{make([]float32, 2*imageBytes), make([]float32, 2), 2}, {make([]float32, 30), make([]float32, 10), 10}})
	writeByTheBook(t, path("none.safetensors"), nil, nil)
	nan := dense{make([]float32, classes*imageBytes), make([]float32, classes), classes}
	nan.bias[3] = float32(math.NaN())
	writeByTheBook(t, path("nan.safetensors"), []string{"a"}, []dense{nan})
	if err := safetensors.WriteFile(path("hollow.safetensors"), nil, safetensors.Of("a.weight", []float32{}, 0, imageBytes), safetensors.Of("b.weight", []float32{}, classes, 0)); err != nil {
		t.Fatal(err)
	}
	for name, all := range map[string][]safetensors.Part{
		"orphan": {safetensors.Of("a.weight", make([]float32, classes*imageBytes), classes, imageBytes), safetensors.Of("b.bias", make([]float32, classes), classes)},
		"blocks": {safetensors.Of("a.weight", make([]int8, classes*imageBytes), classes, imageBytes), safetensors.Of("a.weight_scale", make([]float32, 14), 2, 7)},
		"norm":   {safetensors.Of("0.weight", make([]float32, classes*imageBytes), classes, imageBytes), safetensors.Of("1.weight", make([]float32, classes), classes)},
		"flax":   {safetensors.Of("a.kernel", make([]float32, 3*3*8), 3, 3, 1, 8)},
	} {
		if err := safetensors.WriteFile(path(name+".safetensors"), nil, all...); err != nil {
			t.Fatal(err)
		}
	}
	write("light.csv", strings.Repeat("0,", imageBytes)+"\n")
	write("seven.csv", "7"+strings.Repeat(",0", imageBytes)+"\n")
	write("photo.heic", "\x00\x00\x00\x18ftypheic\x00\x00\x00\x00mif1heic")
	write("archive.zip", "PK\x03\x04\x14\x00")
	write("page.jpg", "\n<!DOCTYPE html><html>")
	write("seven.svg", `<?xml version="1.0"?><svg/>`)
	write("scan.pdf", "%PDF-1.4\n")
	write("gap.csv", "7,"+strings.Repeat(",0", imageBytes-1)+"\n7"+strings.Repeat(",0", imageBytes)+"\n")
	write("short.csv", "1,2,3\n")
	write("dark.csv", strings.Repeat("0,", imageBytes-1)+"256\n")
	write("letter.csv", "10"+strings.Repeat(",0", imageBytes)+"\n")
	write("empty.csv", "# nothing\n")
	write("x.bin", "\x01\x02\x03")
	for args, want := range map[string]string{
		"-predict":                                                "-predict: no files",
		"-predict x.png":                                          "-predict needs -load",
		"-form i8 -save DIR/m":                                    `-form i8 needs -save with a name that ends in .safetensors, not "DIR/m"`,
		"-save DIR/none/m":                                        "-save DIR/none/m: stat DIR/none: no such file",
		"-save DIR":                                               "is a directory; name a file",
		"-form f8":                                                `"f8" is not a storage format for weights`,
		"-load DIR/none":                                          "no such file",
		"-load DIR/x.bin":                                         "x.bin: this is not a safetensors file",
		"-load DIR/two.safetensors":                               "two.safetensors: the model's last layer does not have 10 outputs",
		"-load DIR/gap.safetensors":                               `gap.safetensors: layer "b" has the shape [10 3], but its position in the model requires [10 2]`,
		"-load DIR/none.safetensors -hidden 4":                    "none.safetensors has no layers",
		"-load DIR/hollow.safetensors":                            `hollow.safetensors: tensor "a.weight" F32 [0 784] is not the weight`,
		"-load DIR/orphan.safetensors":                            `orphan.safetensors: the bias of "b" has no matching weight`,
		"-load DIR/blocks.safetensors":                            `"a.weight_scale" F32 [2 7] has the scales of "a.weight"`,
		"-load DIR/norm.safetensors":                              `tensor "1.weight" F32 [10] is not the weight`,
		"-load DIR/flax.safetensors":                              `flax.safetensors: the convolution filters "a.kernel" have the shape [3 3 1 8], expected PyTorch's layout [out in 3 3]`,
		"-load DIR/nan.safetensors -predict DIR/light.csv":        "the model of -load computes NaN or infinity",
		"-load DIR/nan.safetensors -predict DIR/seven.csv":        "the model of -load computes NaN or infinity",
		"-load DIR/m.safetensors -predict DIR/photo.heic":         "photo.heic: is a HEIC picture",
		"-load DIR/m.safetensors -predict DIR/page.jpg":           "page.jpg: is a web page",
		"-load DIR/m.safetensors -predict DIR/seven.svg":          "seven.svg: is an SVG drawing",
		"-load DIR/m.safetensors -predict DIR/scan.pdf":           "scan.pdf: is a PDF",
		"-data DIR/gap.csv":                                       "line 1: column 2 has no value: leave the column out with -without, or fill in the value",
		"-data DIR/archive.zip":                                   "archive.zip: is a ZIP archive: unpack it",
		"-load DIR/m.safetensors -model conv":                     "has no layer that fits -model and -hidden: its first layer has the shape [4 784], expected [8 1 3 3]",
		"-load DIR/m.safetensors -predict DIR/no":                 "DIR/no: no such file",
		"-load DIR/m.safetensors -predict DIR/x.bin":              "x.bin: has an unknown format: expected PNG, JPEG, GIF, BMP, WebP, IDX",
		"-load DIR/m.safetensors -predict DIR/short.csv":          "short.csv: a line has 3 numbers, expected the 784 pixels",
		"-load DIR/m.safetensors -predict DIR/dark.csv":           "dark.csv: image 1: pixel 784 is 256, but the range is 0-255",
		"-load DIR/m.safetensors -predict DIR/letter.csv":         "letter.csv: image 1: the label in column 1 is 10, expected 0 to 9",
		"-load DIR/m.safetensors -predict DIR/empty.csv":          "empty.csv: it has no samples",
		"-load DIR/m.safetensors -hidden 5 -predict DIR/dark.csv": "leave out -model and -hidden",
	} {
		err := run(t.Context(), strings.Fields(strings.ReplaceAll(args, "DIR", dir)), io.Discard, io.Discard)
		if err == nil || !strings.Contains(err.Error(), strings.ReplaceAll(want, "DIR", dir)) {
			t.Errorf("%s: error %v, want it to say %q", args, err, want)
		}
	}
}

// TestOtherRows: peers whose tables have the same rows in another order, or who take another column for
// the digit, do not train together: some digits would come twice, and others never.
func TestOtherRows(t *testing.T) {
	t.Parallel()
	table := func(reverse bool) string {
		s := generate(3, 0, 20)
		lines := make([]string, s.count())
		for i := range lines {
			lines[i] = fmt.Sprintf("%d,%s", s.labels[i], strings.Trim(strings.ReplaceAll(fmt.Sprint(s.pixels[i*imageBytes:][:imageBytes]), " ", ","), "[]"))
		}
		if reverse {
			slices.Reverse(lines)
		}
		path := filepath.Join(t.TempDir(), "digits.csv")
		if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	read := func(path, label string) *samples {
		train, _, err := readDataSet(path, tableOptions{Options: data.Options{Label: label}})
		if err != nil {
			t.Fatal(err)
		}
		return train
	}
	s := settings{steps: 2, batch: 8, shard: 4, lr: 0.01, solver: "adam", seed: 4, shape: shape{hidden: []int{6}}}
	for _, tt := range []struct {
		other *samples
		want  string
	}{
		{read(table(true), "1"), "line 1 of "},
		{generated(1, 0, 16), "generates its own samples"},
	} {
		_, errs := peersOn(t, s, []*samples{read(table(false), "1"), tt.other})
		if err := errs[1]; err == nil || !strings.Contains(err.Error(), "peers read different data") || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%v, want %s", err, tt.want)
		}
	}
}
