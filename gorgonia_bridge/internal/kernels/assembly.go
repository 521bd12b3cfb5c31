//go:build (amd64 || arm64) && !noasm

package kernels

// An assembly has the loops that cmd/internal/kernelgen writes for one element type. They check no bounds.
type assembly[T float] struct {
	elementLoops[T]
	// wideLoops has the same for AVX-512.
	wideLoops elementLoops[T]

	tilings  map[string]tiling[T]
	copyLeft stripCopier[T]

	// transpose8 and transpose2 are interleavers for 4·n lines of 8 and 2 columns.
	transpose8, transpose2 func(n int, src []T, ld int, dst []T, step int, scale T)
	// dotBlocks returns the dot product of n blocks of dotBytes.
	dotBlocks func(n int, x, y []T) T
	fourDots  func(x, b []T, four *dotRow[T])
}

const dotBytes = 128

func (asm *assembly[T]) kernel(name string, tiles tiling[T], panelBytes int) *kernel[T] {
	return &kernel[T]{
		name:         name,
		elementLoops: asm.elementLoops,
		tiling:       tiles,
		copyLeft:     asm.copyLeft,
		Interleave:   asm.interleave,
		Dot:          asm.dot,
		fourDots:     asm.fourDots,
		unpacked:     max(32, 4*tiles.lanes),
		panelBytes:   panelBytes,
		latency:      4,
	}
}

// interleave is an interleaver. Its last blocks overlap the previous ones, which is faster than a loop in Go.
func (asm *assembly[T]) interleave(k, cols int, src []T, ld int, dst []T, step int, scale T) {
	if k < 4 || cols < 2 {
		PlainInterleave(k, cols, src, ld, dst, step, scale)
		return
	}

	for next := 0; next < cols; {
		transpose, width := asm.transpose8, 8
		if cols < 8 || cols-next <= 4 {
			transpose, width = asm.transpose2, 2
		}
		j := min(next, cols-width)
		next += width

		transpose(k/4, src[j*ld:], ld, dst[j:], step, scale)
		if k%4 != 0 {
			transpose(1, src[j*ld+k-4:], ld, dst[(k-4)*step+j:], step, scale)
		}
	}
}

func (asm *assembly[T]) dot(x, y []T) T {
	var sum T
	block := dotBytes / SizeOf[T]()
	whole := len(x) - len(x)%block
	if whole > 0 {
		sum = asm.dotBlocks(whole/block, x, y)
	}
	for i, v := range x[whole:] {
		sum += T(v * y[whole+i])
	}
	return sum
}
