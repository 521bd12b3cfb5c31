package bench

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// A Model describes a well-known neural network by the sizes of its gradients and the work of its layers,
// which is all that a Training needs to emulate it. This file derives these numbers from the architectures
// of ResNet, VGG, Inception, BERT and GPT-2; see LookupModel.
type Model struct {
	Name   string
	Layers []Layer // in the order of the forward pass
	// Compute is how long one forward and backward pass takes on one
	// accelerator, and Source says where the figure comes from.
	Compute time.Duration
	Source  string
}

// A Tensor is one parameter of a layer, and so one gradient.
type Tensor struct {
	Name string
	Len  int // elements
}

// A Layer is a step of the forward pass. Its gradients become ready together,
// when the backward pass has gone through it.
type Layer struct {
	Name    string
	Tensors []Tensor // may be none
	Work    float64  // multiplications for one sample, forward
}

const (
	fromTF  = "64 images on one P100, TensorFlow benchmarks"
	assumed = "assumed, similar to the other models"
)

// images returns the time of a step of 64 images at a published rate.
func images(perSecond float64) time.Duration {
	return time.Duration(64 / perSecond * float64(time.Second)).Round(time.Millisecond)
}

var models = []struct {
	name    string
	layers  func() []Layer
	compute time.Duration
	source  string
}{
	{"resnet50", func() []Layer { return resnet(3, 4, 6, 3) }, images(219), fromTF},
	{"resnet101", func() []Layer { return resnet(3, 4, 23, 3) }, images(126), fromTF},
	{"vgg16", vgg16, images(154), fromTF},
	{"inception3", inception3, images(142), fromTF},
	{"bert", bert, 450 * time.Millisecond, assumed},
	{"gpt2", gpt2, 450 * time.Millisecond, assumed},
}

// Models returns the names that LookupModel knows.
func Models() []string {
	var names []string
	for _, m := range models {
		names = append(names, m.name)
	}
	return names
}

// LookupModel returns the model of that name.
func LookupModel(name string) (Model, error) {
	for _, m := range models {
		if m.name == name {
			return Model{Name: name, Layers: m.layers(), Compute: m.compute, Source: m.source}, nil
		}
	}
	return Model{}, fmt.Errorf("no model %q; there are %s", name, strings.Join(Models(), ", "))
}

// Params returns the number of parameters.
func (m Model) Params() int {
	sum := 0
	for _, l := range m.Layers {
		for _, t := range l.Tensors {
			sum += t.Len
		}
	}
	return sum
}

// Scaled returns a copy of the model with the length of every tensor multiplied by scale, but at
// least 1. Work and Compute are unchanged.
func (m Model) Scaled(scale float64) Model {
	m.Layers = slices.Clone(m.Layers)
	for i, l := range m.Layers {
		l.Tensors = slices.Clone(l.Tensors)
		for j, t := range l.Tensors {
			l.Tensors[j].Len = max(1, int(scale*float64(t.Len)))
		}
		m.Layers[i] = l
	}
	return m
}

// backward returns the layers' indices in backward order, and the time at which each layer
// finishes in a backward pass that takes total.
func (m Model) backward(total time.Duration) (order []int, done []time.Duration) {
	var all, sum float64
	for _, l := range m.Layers {
		all += l.Work
	}
	for i := len(m.Layers) - 1; i >= 0; i-- {
		sum += m.Layers[i].Work
		order = append(order, i)
		done = append(done, time.Duration(float64(total)*sum/all))
	}
	return order, done
}

// convBuilder builds the layers of a convolutional network. It tracks the size of the feature
// map, which determines how often a kernel is applied.
type convBuilder struct {
	layers []Layer
	h, w   int
}

// window is the geometry of a convolution or pooling: kernel size, stride and padding.
type window struct{ kh, kw, stride, ph, pw int }

func square(k, stride, pad int) window { return window{k, k, stride, pad, pad} }

func (c *convBuilder) add(name string, work int, tensors ...Tensor) {
	c.layers = append(c.layers, Layer{Name: name, Tensors: tensors, Work: float64(work)})
}

// slide sets the size of the feature map to the output size of w.
func (c *convBuilder) slide(w window) {
	c.h = (c.h+2*w.ph-w.kh)/w.stride + 1
	c.w = (c.w+2*w.pw-w.kw)/w.stride + 1
}

// normed adds a convolution without bias and its batch normalisation.
func (c *convBuilder) normed(name string, in, out int, w window) {
	c.slide(w)
	kernel, pixels := in*out*w.kh*w.kw, c.h*c.w
	c.add(name, kernel*pixels, Tensor{"weight", kernel})
	c.add(name+".norm", out*pixels, Tensor{"weight", out}, Tensor{"bias", out})
}

// aside runs f, which adds a side branch, and then restores the size of the feature map.
func (c *convBuilder) aside(f func()) {
	h, w := c.h, c.w
	f()
	c.h, c.w = h, w
}

func (c *convBuilder) dense(name string, in, out int) {
	c.add(name, in*out, Tensor{"weight", in * out}, Tensor{"bias", out})
}

// resnet returns the bottleneck residual network with the given number of blocks in each of its four
// stages, for 224x224 images (He et al., 2015; the stride is in the 3x3 convolution).
func resnet(blocks ...int) []Layer {
	c := &convBuilder{h: 224, w: 224}
	c.normed("stem", 3, 64, square(7, 2, 3))
	c.slide(square(3, 2, 1))
	in := 64
	for stage, n := range blocks {
		mid := 64 << stage
		for b := range n {
			stride := 1
			if b == 0 && stage > 0 {
				stride = 2
			}
			name := fmt.Sprintf("stage%d.block%d", stage+1, b)
			if b == 0 {
				c.aside(func() { c.normed(name+".shortcut", in, 4*mid, square(1, stride, 0)) })
			}
			c.normed(name+".conv1", in, mid, square(1, 1, 0))
			c.normed(name+".conv2", mid, mid, square(3, stride, 1))
			c.normed(name+".conv3", mid, 4*mid, square(1, 1, 0))
			in = 4 * mid
		}
	}
	c.dense("classifier", in, 1000)
	return c.layers
}

// vgg16 returns configuration D of Simonyan and Zisserman (2014), for 224x224 images.
func vgg16() []Layer {
	c := &convBuilder{h: 224, w: 224}
	in := 3
	for stage, widths := range [][]int{{64, 64}, {128, 128}, {256, 256, 256}, {512, 512, 512}, {512, 512, 512}} {
		for i, out := range widths {
			c.slide(square(3, 1, 1))
			kernel := in * out * 9
			c.add(fmt.Sprintf("conv%d_%d", stage+1, i+1), kernel*c.h*c.w,
				Tensor{"weight", kernel}, Tensor{"bias", out})
			in = out
		}
		c.slide(square(2, 2, 0))
	}
	c.dense("dense1", in*c.h*c.w, 4096)
	c.dense("dense2", 4096, 4096)
	c.dense("classifier", 4096, 1000)
	return c.layers
}

// convSpec is one convolution of a branch: its output channels and window.
type convSpec struct {
	out int
	w   window
}

// The windows of Inception. All preserve the size of the feature map, except half.
var (
	dot  = square(1, 1, 0)
	box  = square(3, 1, 1)
	row7 = window{1, 7, 1, 0, 3}
	col7 = window{7, 1, 1, 3, 0}
	row3 = window{1, 3, 1, 0, 1}
	col3 = window{3, 1, 1, 1, 0}
	half = square(3, 2, 0)
)

// chain adds convolutions in sequence and returns the number of output channels.
func (c *convBuilder) chain(name string, in int, links ...convSpec) int {
	for i, l := range links {
		c.normed(fmt.Sprintf("%s.%d", name, i), in, l.out, l.w)
		in = l.out
	}
	return in
}

// branches adds parallel chains on the same input, and returns the sum of their output
// channels. The size of the feature map is unchanged.
func (c *convBuilder) branches(name string, in int, chains ...[]convSpec) int {
	sum := 0
	for i, links := range chains {
		c.aside(func() { sum += c.chain(fmt.Sprintf("%s.branch%d", name, i), in, links...) })
	}
	return sum
}

// halved adds a downsampling module: parallel chains that end in the window half, and a
// pooling branch that keeps its channels.
func (c *convBuilder) halved(name string, in int, chains ...[]convSpec) int {
	out := c.branches(name, in, chains...) + in
	c.slide(half)
	return out
}

// inception3 returns Inception v3 (Szegedy et al., 2015) for 299x299 images,
// without the auxiliary classifier.
func inception3() []Layer {
	c := &convBuilder{h: 299, w: 299}
	in := c.chain("stem", 3, convSpec{32, half}, convSpec{32, square(3, 1, 0)}, convSpec{64, box})
	c.slide(half)
	in = c.chain("stem2", in, convSpec{80, dot}, convSpec{192, square(3, 1, 0)})
	c.slide(half)
	for i, pool := range []int{32, 64, 64} {
		in = c.branches(fmt.Sprintf("a%d", i), in,
			[]convSpec{{64, dot}},
			[]convSpec{{48, dot}, {64, square(5, 1, 2)}},
			[]convSpec{{64, dot}, {96, box}, {96, box}},
			[]convSpec{{pool, dot}})
	}
	in = c.halved("b", in,
		[]convSpec{{384, half}},
		[]convSpec{{64, dot}, {96, box}, {96, half}})
	for i, mid := range []int{128, 160, 160, 192} {
		in = c.branches(fmt.Sprintf("c%d", i), in,
			[]convSpec{{192, dot}},
			[]convSpec{{mid, dot}, {mid, row7}, {192, col7}},
			[]convSpec{{mid, dot}, {mid, col7}, {mid, row7}, {mid, col7}, {192, row7}},
			[]convSpec{{192, dot}})
	}
	in = c.halved("d", in,
		[]convSpec{{192, dot}, {320, half}},
		[]convSpec{{192, dot}, {192, row7}, {192, col7}, {192, half}})
	for i := range 2 {
		in = c.fan(fmt.Sprintf("e%d", i), in)
	}
	c.dense("classifier", in, 1000)
	return c.layers
}

// fan adds Inception's last kind of module, in which two branches fork into a 1x3 and a 3x1 convolution.
func (c *convBuilder) fan(name string, in int) int {
	out := c.branches(name, in, []convSpec{{320, dot}}, []convSpec{{192, dot}})
	for i, stem := range [][]convSpec{{{384, dot}}, {{448, dot}, {384, box}}} {
		fork := fmt.Sprintf("%s.fork%d", name, i)
		mid := c.chain(fork, in, stem...)
		out += c.branches(fork, mid, []convSpec{{384, row3}}, []convSpec{{384, col3}})
	}
	return out
}

// transformerBuilder builds the layers of a transformer, for a given sequence length and model width.
type transformerBuilder struct {
	layers        []Layer
	tokens, width int
}

func (t *transformerBuilder) add(name string, workPerToken int, tensors ...Tensor) {
	t.layers = append(t.layers, Layer{Name: name, Tensors: tensors, Work: float64(workPerToken * t.tokens)})
}

// table adds an embedding table. A lookup costs almost no work.
func (t *transformerBuilder) table(name string, rows int) {
	t.add(name, t.width, Tensor{"weight", rows * t.width})
}

func (t *transformerBuilder) dense(name string, in, out int) {
	t.add(name, in*out, Tensor{"weight", in * out}, Tensor{"bias", out})
}

func (t *transformerBuilder) norm(name string) {
	t.add(name, t.width, Tensor{"weight", t.width}, Tensor{"bias", t.width})
}

// attend adds the attention products, which cost work but have no parameters.
func (t *transformerBuilder) attend(name string) { t.add(name, 2*t.tokens*t.width) }

// bert returns BERT base, uncased, with its pooler (Devlin et al., 2018), for
// sequences of 128 tokens.
func bert() []Layer {
	t := &transformerBuilder{tokens: 128, width: 768}
	t.table("word", 30522)
	t.table("position", 512)
	t.table("segment", 2)
	t.norm("embedding.norm")
	for i := range 12 {
		name := fmt.Sprintf("block%d.", i)
		for _, part := range []string{"query", "key", "value"} {
			t.dense(name+part, t.width, t.width)
		}
		t.attend(name + "attention")
		t.dense(name+"output", t.width, t.width)
		t.norm(name + "norm1")
		t.dense(name+"expand", t.width, 4*t.width)
		t.dense(name+"contract", 4*t.width, t.width)
		t.norm(name + "norm2")
	}
	pooler := t.width * t.width // of the first token only
	t.layers = append(t.layers, Layer{"pooler",
		[]Tensor{{"weight", pooler}, {"bias", t.width}}, float64(pooler)})
	return t.layers
}

// gpt2 returns the smallest GPT-2 (Radford et al., 2019), for sequences of 1024
// tokens. Its last matrix is the embedding again: it costs work at the end of
// the forward pass, but its gradient is complete only at the very end of the
// backward pass, with the embedding's.
func gpt2() []Layer {
	t := &transformerBuilder{tokens: 1024, width: 768}
	const vocabulary = 50257
	t.table("word", vocabulary)
	t.table("position", 1024)
	for i := range 12 {
		name := fmt.Sprintf("block%d.", i)
		t.norm(name + "norm1")
		t.dense(name+"qkv", t.width, 3*t.width)
		t.attend(name + "attention")
		t.dense(name+"output", t.width, t.width)
		t.norm(name + "norm2")
		t.dense(name+"expand", t.width, 4*t.width)
		t.dense(name+"contract", 4*t.width, t.width)
	}
	t.norm("norm")
	t.add("head", vocabulary*t.width)
	return t.layers
}
