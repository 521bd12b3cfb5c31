//go:build !noasm

package kernels

// kernels returns the sets of inner loops (see kernel.go), the best one last. Every arm64 processor has NEON.
func kernels[T float]() []*kernel[T] {
	asm := ofType[*assembly[T]](&assembly32, &assembly64)
	return []*kernel[T]{plainKernel[T](), asm.kernel("neon", asm.tilings["neon"], smallPanel)}
}
