//go:build !noasm

package kernels

import "golang.org/x/sys/cpu"

// kernels returns the sets of inner loops (see kernel.go) that this machine can run, the best one last.
// AVX-512 has its own tiles and elementwise loops, and shares the others with AVX2.
func kernels[T float]() []*kernel[T] {
	all := []*kernel[T]{plainKernel[T]()}
	if !cpu.X86.HasAVX2 || !cpu.X86.HasFMA {
		return all
	}

	asm := ofType[*assembly[T]](&assembly32, &assembly64)
	avx2 := asm.kernel("avx2", asm.tilings["avx2"], smallPanel)
	avx2.wide = asm.kernel("avx2", asm.tilings["wide256"], smallPanel)
	all = append(all, avx2)
	if HasAVX512 {
		kern := asm.kernel("avx512", asm.tilings["avx512"], largePanel)
		kern.elementLoops = asm.wideLoops
		kern.tall = asm.kernel("avx512", asm.tilings["tall512"], largePanel)
		all = append(all, kern)
	}
	return all
}
