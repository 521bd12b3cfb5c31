package openblas

import "github.com/ringrun/ringrun/gorgonia_bridge/blas"

// Implementation is for gorgonia.Use: a BLAS with the Sgemm and Dgemm of OpenBLAS.
type Implementation struct{ blas.Implementation }
