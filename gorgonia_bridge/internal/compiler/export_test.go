package compiler

import (
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The tests need these of packages that import this one, so import_test.go sets them.
var (
	Refit func(m gorgonia.VM, home func(*gorgonia.Node) func() *tensor.Dense) error
	// RefitWith is Refit with a seed for each pass. After the first pass, program returns that of the machine.
	RefitWith func(m gorgonia.VM, seeds func() uint64) (program func() *Program, err error)

	FastBLAS  gorgonia.BLAS
	Conv2d    func(im, filter *gorgonia.Node, kernel tensor.Shape, pad, stride, dilation []int) (*gorgonia.Node, error)
	MaxPool2D func(x *gorgonia.Node, kernel tensor.Shape, pad, stride []int) (*gorgonia.Node, error)
)
