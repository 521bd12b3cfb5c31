package blas

import (
	"fmt"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/layers"
)

// Conv2d is a faster gorgonia.Conv2d that needs less memory, for images of batch×channels×height×width
// and filters of filters×channels×rows×columns. It works with the tape machine only.
func Conv2d(im, filter *gorgonia.Node, kernel tensor.Shape, pad, stride, dilation []int) (*gorgonia.Node, error) {
	w, err := layers.NewWindow(kernel, pad, stride, dilation)
	if err != nil {
		return nil, err
	}
	is, fs := im.Shape(), filter.Shape()
	switch {
	case is.Dims() != 4 || fs.Dims() != 4:
		return nil, fmt.Errorf("blas: convolution of images %v by filters %v: expected 4 dimensions each", is, fs)
	case fs[1] != is[1] || fs[2] != kernel[0] || fs[3] != kernel[1]:
		return nil, fmt.Errorf("blas: convolution of images %v by filters %v with a kernel %v: the filters must match the images in channels, and the kernel in size", is, fs, kernel)
	case w.OutputSize(0, is[2]) < 1 || w.OutputSize(1, is[3]) < 1:
		return nil, fmt.Errorf("blas: convolution of images %v: a kernel of %v does not fit", is, kernel)
	}
	return gorgonia.ApplyOp(layers.Convolution(layers.ConvForward, w, [4]int(is), [4]int(fs)), im, filter)
}

// MaxPool2D is a faster gorgonia.MaxPool2D, with the same padding on opposite sides.
// A window that contains NaN yields NaN. It works with the tape machine only.
func MaxPool2D(x *gorgonia.Node, kernel tensor.Shape, pad, stride []int) (*gorgonia.Node, error) {
	w, err := layers.NewWindow(kernel, pad, stride, nil)
	if err != nil {
		return nil, err
	}
	s := x.Shape()
	switch {
	case s.Dims() != 4:
		return nil, fmt.Errorf("blas: pooling of %v: expected 4 dimensions", s)
	case w.OutputSize(0, s[2]) < 1 || w.OutputSize(1, s[3]) < 1:
		return nil, fmt.Errorf("blas: pooling of %v: a kernel of %v does not fit", s, kernel)
	case w.Pad[0] >= w.Kernel[0] || w.Pad[1] >= w.Kernel[1]:
		return nil, fmt.Errorf("blas: pooling of %v: the padding %v must be smaller than the kernel %v", s, pad, kernel)
	}
	return gorgonia.ApplyOp(layers.MaxPooling(w, [4]int(s)), x)
}

// AddRectify computes Gorgonia's Rectify(BroadcastAdd(x, bias, …)) in one node. Either x has the shape
// rows×n and bias 1×n, or x has the shape batch×channels×height×width and bias 1×channels×1×1. Each of its
// gradients is one node too. It works with the tape machine only.
func AddRectify(x, bias *gorgonia.Node) (*gorgonia.Node, error) {
	xs, bs := x.Shape(), bias.Shape()
	want := xs.Clone()
	for i := range want {
		if i != 1 {
			want[i] = 1
		}
	}
	if d := xs.Dims(); d != 2 && d != 4 || !slices.Equal(bs, want) {
		return nil, fmt.Errorf("blas: rectify %v with a bias of %v: expected rows×n and 1×n, or batch×channels×height×width and 1×channels×1×1", xs, bs)
	}
	return gorgonia.ApplyOp(layers.Rectifier(xs), x, bias)
}
