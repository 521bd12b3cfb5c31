//go:build !(amd64 || arm64) || noasm

package kernels

// kernels returns the sets of inner loops (see kernel.go) that this machine can run: without assembly, those in Go.
func kernels[T float]() []*kernel[T] { return []*kernel[T]{plainKernel[T]()} }
