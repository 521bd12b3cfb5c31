package graphs

import (
	"errors"
	"math"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
)

var probabilities = softMax("SoftMax", gorgonia.SoftMax, math.Exp)

type softMaxFunc func(x *gorgonia.Node, axes ...int) (*gorgonia.Node, error)

// softMax returns the op that applies fromLog to the logarithms of the probabilities.
func softMax(name string, build softMaxFunc, fromLog func(float64) float64) func(*generator, *value) {
	return func(g *generator, x *value) {
		g.requireNoReader(x, "SoftMax", "LogSoftMax")
		axis := g.IntN(len(x.shape))
		axes := []int{axis}
		if !tensor.Shape(x.shape).IsColVec() && g.chance(0.4) { // the default is the last axis, except for one column
			axis, axes = len(x.shape)-1, nil
		}
		g.softMax(name, build, fromLog, x, axis, axes)
	}
}

// softMax normalizes along an axis, for which Gorgonia gets these arguments.
func (g *generator) softMax(name string, build softMaxFunc, fromLog func(float64) float64, x *value, axis int, axes []int) *value {
	return g.apply(call{
		function: name,
		operands: []*value{moderate(g, x)},
		options:  []any{axes},
		build:    func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) { return build(in[0], axes...) },
		eval: func(in []array) array {
			logSums := in[0].each(math.Exp).sum(axis).each(math.Log)
			return in[0].with(logSums, subtract).each(fromLog)
		},
	})
}

// requireNoReader declines calls that Gorgonia would take for an earlier one, although their options differ.
func (g *generator) requireNoReader(x *value, functions ...string) {
	for _, r := range g.readersOf(x) {
		require(!slices.Contains(functions, r.function))
	}
}

func sparsemax(g *generator, x *value) {
	for _, a := range x.want {
		for _, distance := range aboveThreshold(a).data {
			require(math.Abs(distance) > margin)
		}
	}

	g.apply(call{
		function:         "Sparsemax",
		hasWrongGradient: len(x.shape) != 2,
		operands:         []*value{x},
		build:            func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) { return gorgonia.Sparsemax(in[0]) },
		eval:             func(in []array) array { return aboveThreshold(in[0]).each(rectify.eval) },
	})
}

// aboveThreshold shifts each row so that its positive elements add up to 1.
func aboveThreshold(a array) array {
	shifted := array{shape: a.shape}
	for row := range slices.Chunk(a.data, a.shape[len(a.shape)-1]) {
		threshold, total := math.Inf(-1), 0.0
		for i, x := range slices.Backward(slices.Sorted(slices.Values(row))) {
			total += x
			threshold = max(threshold, (total-1)/float64(len(row)-i))
		}
		for _, x := range row {
			shifted.data = append(shifted.data, x-threshold)
		}
	}
	return shifted
}

// A window slides over images. Each slice has a number for the rows and one for the columns.
type window struct{ kernel, pad, stride, dilation []int }

func (g *generator) window() window {
	pair := func(choices ...int) []int {
		first := oneOf(g, choices...)
		return []int{first, oneOf(g, first, oneOf(g, choices...))}
	}
	return window{kernel: pair(1, 2, 3, 3), pad: pair(0, 1, 1, 2), stride: pair(1, 1, 2, 3), dilation: pair(1, 1, 1, 2)}
}

// resultShape declines images into which the window does not fit.
func (w window) resultShape(images []int, channels int) []int {
	shape := []int{images[0], channels}
	for i, n := range images[2:] {
		room := n + 2*w.pad[i] - w.dilation[i]*(w.kernel[i]-1) - 1
		require(room >= 0)
		shape = append(shape, room/w.stride[i]+1)
	}
	return shape
}

// visit calls f for the pixels of one channel that the window covers at a place of the result. i and j count in the kernel.
func (w window) visit(images array, channel int, at []int, f func(i, j int, pixel float64)) {
	for i := range w.kernel[0] {
		for j := range w.kernel[1] {
			row := at[2]*w.stride[0] - w.pad[0] + i*w.dilation[0]
			column := at[3]*w.stride[1] - w.pad[1] + j*w.dilation[1]
			if row >= 0 && row < images.shape[2] && column >= 0 && column < images.shape[3] {
				f(i, j, images.at(at[0], channel, row, column))
			}
		}
	}
}

func convolution(name string, build func(x, filters *gorgonia.Node, kernel tensor.Shape, pad, stride, dilation []int) (*gorgonia.Node, error)) func(*generator, *value) {
	return func(g *generator, x *value) {
		g.requireNoReader(x, "Im2Col")
		w := g.window()
		channels := x.shape[1]
		shape := w.resultShape(x.shape, oneOf(g, channels, g.length()))
		require(sizeOf(shape) <= g.maxSize)

		g.apply(call{
			function: name,
			operands: []*value{x, g.operand(shape[1], channels, w.kernel[0], w.kernel[1])},
			options:  []any{w.kernel, w.pad, w.stride, w.dilation},
			build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
				return build(in[0], in[1], w.kernel, w.pad, w.stride, w.dilation)
			},
			eval: func(in []array) array {
				return tabulate(shape, func(at []int) (total float64) {
					for c := range channels {
						w.visit(in[0], c, at, func(i, j int, pixel float64) { total += pixel * in[1].at(at[1], c, i, j) })
					}
					return total
				})
			},
		})
	}
}

func pooling(name string, build func(x *gorgonia.Node, kernel tensor.Shape, pad, stride []int) (*gorgonia.Node, error)) func(*generator, *value) {
	return func(g *generator, x *value) {
		w := oneOf(g, g.window(), window{kernel: []int{2, 2}, pad: []int{0, 0}, stride: []int{2, 2}})
		w.dilation = []int{1, 1}
		require(w.pad[0] < w.kernel[0] && w.pad[1] < w.kernel[1])
		shape := w.resultShape(x.shape, x.shape[1])

		v := g.apply(call{
			function: name,
			operands: []*value{x},
			options:  []any{w.kernel, w.pad, w.stride},
			build: func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
				return build(in[0], w.kernel, w.pad, w.stride)
			},
			eval: func(in []array) array {
				return tabulate(shape, func(at []int) float64 {
					largest := math.Inf(-1)
					w.visit(in[0], at[1], at, func(_, _ int, pixel float64) { largest = max(largest, pixel) })
					return largest
				})
			},
		})

		for pass, largest := range v.want {
			for i, at := range coordinates(shape) {
				w.visit(x.want[pass], at[1], at, func(_, _ int, pixel float64) { require(isClearOfKink(largest.data[i] - pixel)) })
			}
		}
	}
}

func upsample(g *generator, x *value) {
	scale := g.between(1, 3)
	shape := []int{x.shape[0], x.shape[1], scale * x.shape[2], scale * x.shape[3]}
	g.apply(call{
		function: "Upsample2D",
		operands: []*value{x},
		options:  []any{scale},
		build:    func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) { return gorgonia.Upsample2D(in[0], scale) },
		eval: func(in []array) array {
			return tabulate(shape, func(at []int) float64 { return in[0].at(at[0], at[1], at[2]/scale, at[3]/scale) })
		},
	})
}

// otherAxes returns all axes but that of the channels.
func otherAxes(shape []int) []int { return slices.Delete(axesOf(shape), 1, 2) }

func addRectify(g *generator, x *value) {
	bias := g.operand(withLength(x.shape, 1, otherAxes(x.shape)...)...)
	for pass := range g.passes {
		for _, sum := range x.want[pass].with(bias.want[pass], add).data {
			require(math.Abs(sum) > margin)
		}
	}

	g.apply(call{
		function: "blas.AddRectify",
		operands: []*value{x, bias},
		build:    func(_ *machine, in gorgonia.Nodes) (*gorgonia.Node, error) { return blas.AddRectify(in[0], in[1]) },
		eval:     func(in []array) array { return in[0].with(in[1], add).each(rectify.eval) },
	})
}

// epsilon is large, because a small variance magnifies rounding errors.
const epsilon = 0.05

// batchNorm normalizes with the statistics of the batch, or in evaluation mode with running statistics that the program sets.
func batchNorm(g *generator, x *value) {
	const momentum = 0.1
	g.requireNoReader(x, "BatchNorm")
	axes := otherAxes(x.shape)
	channels := withLength(x.shape, 1, axes...)

	isTraining := g.chance(0.7)
	runningMean := zeros(channels).each(func(float64) float64 { return g.number() })
	runningVariance := runningMean.each(math.Abs)

	normalize := func(in []array, mean, variance array) array {
		deviation := variance.each(func(v float64) float64 { return math.Sqrt(v + epsilon) })
		return in[0].with(mean, subtract).with(deviation, quotient)
	}
	v := g.apply(call{
		function:      "BatchNorm",
		isElementwise: true, // its scale and its bias are
		operands:      []*value{moderate(g, x), g.operand(channels...), g.operand(channels...)},
		options:       []any{map[bool]string{true: "training", false: "evaluating"}[isTraining]},
		build: func(m *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			n, _, _, norm, err := gorgonia.BatchNorm(in[0], in[1], in[2], momentum, epsilon)
			m.norms[n] = norm
			m.setUps = append(m.setUps, func() error {
				vector := func(a array) tensor.Tensor { return denseOf(g.dtype, a.reshaped(x.shape[1:2])) }
				return errors.Join(norm.SetTraining(isTraining), norm.SetStats(vector(runningMean), vector(runningVariance)))
			})
			return n, err
		},
		eval: func(in []array) array {
			mean, variance := runningMean, runningVariance
			if isTraining {
				mean = in[0].mean(axes...)
				variance = in[0].with(mean, subtract).each(square.eval).mean(axes...)
			}
			return normalize(in, mean, variance).with(in[1], multiply).with(in[2], add)
		},
	})

	count := float64(sizeOf(x.shape) / x.shape[1])
	if count == 1 { // the variance is NaN
		return
	}
	v.statistics = func(pass int) array {
		mean, variance := runningMean, runningVariance
		update := func(old, new float64) float64 { return momentum*new + (1-momentum)*old }
		for i := 0; i <= pass && isTraining; i++ {
			a := x.want[i]
			unbiased := a.with(a.mean(axes...), subtract).each(func(d float64) float64 { return d * d / (count - 1) }).sum(axes...)
			mean, variance = mean.with(a.mean(axes...), update), variance.with(unbiased, update)
		}
		return joined(mean, variance)
	}
}

// dropout is in evaluation mode. noise_test.go has that for training.
func dropout(g *generator, x *value) {
	g.requireNoReader(x, "Dropout")
	probability := oneOf(g, 0.25, 0.5)

	g.apply(call{
		function: "Dropout",
		operands: []*value{x},
		options:  []any{probability},
		build: func(m *machine, in gorgonia.Nodes) (*gorgonia.Node, error) {
			n, err := gorgonia.Dropout(in[0], probability)
			m.setUps = append(m.setUps, func() error { return n.Op().(gorgonia.TrainModeOp).SetTraining(false) })
			return n, err
		},
		eval: func(in []array) array { return in[0] },
	})
}
