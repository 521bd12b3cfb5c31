package compiler

import (
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The tests need these of packages that import this one, so import_test.go sets them.
var (
	FastBLAS  gorgonia.BLAS
	Conv2d    func(im, filter *gorgonia.Node, kernel tensor.Shape, pad, stride, dilation []int) (*gorgonia.Node, error)
	MaxPool2D func(x *gorgonia.Node, kernel tensor.Shape, pad, stride []int) (*gorgonia.Node, error)
)
