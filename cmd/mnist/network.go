package main

import (
	"fmt"
	"io"
	"math"
	"slices"

	gonum "gonum.org/v1/gonum/blas"

	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
)

// A network computes the same function as a model, for any number of images. -serve uses it because its batches vary
// in size, whereas a Gorgonia graph has a fixed number of rows. It is not safe for concurrent use.
type network struct {
	convolutions, dense []*networkLayer
}

// A networkLayer holds the parameters of a layer, and buffers that all passes reuse.
type networkLayer struct {
	// in and out count the units of a dense layer, or the channels of a convolution.
	in, out int

	// weight is in×out for a dense layer, and out×in×3×3 for a convolution.
	weight, bias []float32

	output, patches, filtered []float32
}

// readNetwork reads any model that -predict takes. It refuses weights that are NaN or infinite.
func readNetwork(f *safetensors.File, warnings io.Writer) (*network, error) {
	stored, err := layersOf(f)
	if err != nil {
		return nil, err
	}
	if err := firstUnreadable(stored); err != nil {
		return nil, err
	}
	sh, err := shapeOf(stored)
	if err != nil {
		return nil, err
	}

	n, parameters := newNetwork(sh)
	opts, _ := matching(sh.layers(), stored)
	found, err := weights.ReadFrom(f, parameters, opts...)
	if err != nil {
		return nil, err
	}
	for _, doubt := range found.Doubts {
		fmt.Fprintf(warnings, "mnist: %s: %s\n", f.Name(), doubt)
	}

	notFinite := func(v float32) bool { return math.IsNaN(float64(v)) || math.IsInf(float64(v), 0) }
	for i, l := range slices.Concat(n.convolutions, n.dense) {
		if slices.ContainsFunc(l.weight, notFinite) || slices.ContainsFunc(l.bias, notFinite) {
			return nil, fmt.Errorf("layer %q has weights that are NaN or infinite", stored[i].name)
		}
	}
	return n, nil
}

// newNetwork returns a network of zeros, and its parameters under the names that they have in a model.
func newNetwork(s shape) (n *network, parameters []weights.Tensor) {
	n = new(network)
	for _, spec := range s.layers() {
		l := &networkLayer{in: spec.shape[1], out: spec.shape[0]}
		l.bias = make([]float32, l.out)
		parameters = append(parameters, weights.Of("b"+spec.param, l.bias, l.out))

		if len(spec.shape) == 2 {
			l.weight = make([]float32, l.in*l.out)
			parameters = append(parameters, weights.Of("w"+spec.param, l.weight, l.in, l.out))
			n.dense = append(n.dense, l)
		} else {
			l.weight = make([]float32, l.out*l.in*3*3)
			parameters = append(parameters, weights.Of("w"+spec.param, l.weight, spec.shape...))
			n.convolutions = append(n.convolutions, l)
		}
	}
	return n, parameters
}

// forward writes the probability of each digit for each image in x.
func (n *network) forward(x, probabilities []float32) {
	for i, l := range n.convolutions {
		x = l.convolve(x, side>>i)
	}
	for i, l := range n.dense {
		x = l.applyDense(x, i < len(n.dense)-1)
	}

	copy(probabilities, x)
	for row := range slices.Chunk(probabilities, classes) {
		softmax(row)
	}
}

// applyDense returns x·weight + bias, followed by ReLU if rectify is set.
func (l *networkLayer) applyDense(x []float32, rectify bool) []float32 {
	l.output = multiply(l.output, x, l.weight, l.in)
	for row := range slices.Chunk(l.output, l.out) {
		for i, bias := range l.bias {
			row[i] += bias
			if rectify {
				row[i] = max(row[i], 0)
			}
		}
	}
	return l.output
}

// convolve applies the filters, the bias, ReLU and 2×2 max pooling to images of size×size pixels.
func (l *networkLayer) convolve(images []float32, size int) []float32 {
	area := size * size
	l.output = l.output[:0]
	for image := range slices.Chunk(images, l.in*area) {
		l.patches = l.patches[:0]
		for channel := range slices.Chunk(image, area) {
			l.patches = appendShifted(l.patches, channel, size)
		}

		l.filtered = multiply(l.filtered, l.weight, l.patches, l.in*3*3)
		for i, bias := range l.bias {
			l.output = appendPooled(l.output, l.filtered[i*area:], size, bias)
		}
	}
	return l.output
}

// appendShifted appends a copy of the channel for each position of a 3×3 filter, shifted by that position and padded
// with zeros. This turns the convolution into a matrix product (im2col).
func appendShifted(patches, channel []float32, size int) []float32 {
	for position := range 3 * 3 {
		dy, dx := position/3-1, position%3-1
		for y := dy; y < size+dy; y++ {
			for x := dx; x < size+dx; x++ {
				var v float32
				if 0 <= y && y < size && 0 <= x && x < size {
					v = channel[y*size+x]
				}
				patches = append(patches, v)
			}
		}
	}
	return patches
}

// appendPooled appends the maximum of each 2×2 block of the channel, after the bias and ReLU.
func appendPooled(output, channel []float32, size int, bias float32) []float32 {
	for y := 0; y+1 < size; y += 2 {
		upper, lower := channel[y*size:], channel[(y+1)*size:]
		for x := 0; x+1 < size; x += 2 {
			largest := max(upper[x], upper[x+1], lower[x], lower[x+1])
			output = append(output, max(largest+bias, 0))
		}
	}
	return output
}

// multiply returns a·b, where a has k columns and b has k rows. It reuses the memory of buffer.
func multiply(buffer, a, b []float32, k int) []float32 {
	m, n := len(a)/k, len(b)/k
	product := slices.Grow(buffer[:0], m*n)[:m*n]
	blas.Implementation{}.Sgemm(gonum.NoTrans, gonum.NoTrans, m, n, k, 1, a, k, b, n, 0, product, n)
	return product
}

// softmax replaces logits by probabilities.
func softmax(x []float32) {
	largest := slices.Max(x)
	var sum float32
	for i, v := range x {
		x[i] = float32(math.Exp(float64(v - largest)))
		sum += x[i]
	}

	for i := range x {
		x[i] /= sum
	}
}
