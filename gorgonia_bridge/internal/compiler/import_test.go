package compiler_test

import (
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/compiler"
)

func init() {
	compiler.FastBLAS = blas.Implementation{}
	compiler.Conv2d = blas.Conv2d
	compiler.MaxPool2D = blas.MaxPool2D
}
