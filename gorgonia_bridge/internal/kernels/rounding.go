package kernels

import (
	"fmt"
	"runtime"

	"golang.org/x/sys/cpu"
)

// HasAVX512 reports whether the processor can run the loops for AVX-512.
var HasAVX512 = cpu.X86.HasAVX512F && cpu.X86.HasAVX512DQ && cpu.X86.HasBMI2

// Rounding describes all that decides the last bits of a result. Processes with the same description compute the same bits from the
// same operands, with these loops and with those of Gorgonia and of package math. The width of the vectors is no part of it.
func Rounding() string {
	hasAssembly := len(kernels[float32]()) > 1
	isFused := multiplyAdd(1+0x1p-30, 1-0x1p-30, -1) != 0
	return fmt.Sprintf("%s on %s, assembly %t, FMA %t, fused by the compiler %t", runtime.Version(), runtime.GOARCH, hasAssembly, cpu.X86.HasFMA, isFused)
}

// multiplyAdd is rounded once or twice, as the build's level of the architecture allows.
//
//go:noinline
func multiplyAdd(x, y, z float64) float64 { return x*y + z }
