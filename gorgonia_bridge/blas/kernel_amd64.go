//go:build !noasm

package blas

import "golang.org/x/sys/cpu"

//go:generate go run gen/main.go

// The float32 inner loops of matrix multiplication, transposition, add, multiply, exp and ReLU, for AVX2 and
// AVX-512, and the choice between them for this processor. A kernel (kernel.go) is a table of these loops.
// The assembly, most of which gen/main.go writes, handles whole blocks (dot32: of 32 elements); the
// wrappers below leave the tail of a slice to the loops in Go.

// avx2 is the kernel for processors with AVX2 and FMA.
var avx2 = &kernel{
	name:        "avx2",
	tiles:       tilesAVX2,                              // blocks of C of up to 6×16, held in registers
	left:        packer{6, copy6, interleaving(6)},      // packs A in strips of 6 rows
	right:       packer{16, copy16, interleaving(8, 8)}, // packs B in strips of 16 columns
	dot:         dotAVX2,
	unpacked:    12 * 6, // B is not packed if A has at most this many rows
	colliding:   8 * 6,  // or this many, if the rows of B collide
	latency:     4,      // a tile of fewer rows is no faster
	transpose2D: transposeAVX2,
	atLeast:     atLeastAVX2,
	add:         addAVX2,
	mul:         mulAVX2,
	exp:         expAVX2,

	rectify:     rectifyAVX2,
	rectifyDiff: rectifyDiffAVX2,
}

// avx512 has larger tiles than avx2, and shares its other loops.
var avx512 = func() *kernel {
	k := *avx2
	k.name, k.tiles, k.unpacked = "avx512", tilesAVX512, 12*14
	k.left = packer{14, copy14, interleaving(8, 6)}
	k.right = packer{32, copy32, interleaving(8, 8, 8, 8)}
	return &k
}()

var best = choose()

func choose() *kernel {
	switch {
	case !cpu.X86.HasAVX2 || !cpu.X86.HasFMA:
		return generic
	case cpu.X86.HasAVX512F:
		return avx512
	}
	return avx2
}

// interleaving returns a function that packs cols columns of k elements, which begin ld elements apart:
// dst[i*width+j] = scale*src[j*ld+i]. The assembly takes pieces of 6 or 8 columns; width is their sum.
func interleaving(pieces ...int) func(k, cols int, src []float32, ld int, dst []float32, scale float32) {
	width := 0
	for _, w := range pieces {
		width += w
	}
	return func(k, cols int, src []float32, ld int, dst []float32, scale float32) {
		whole, at := k&^7, 0
		for _, w := range pieces {
			if whole == 0 || at+w > cols {
				break
			}
			if w == 8 {
				interleave8(whole/8, src[at*ld:], ld, dst[at:], width, scale)
			} else {
				interleave6(whole/8, src[at*ld:], ld, dst[at:], width, scale)
			}
			at += w
		}
		if 8 <= at && at < cols { // packing some columns twice is faster than the loop below
			interleave8(whole/8, src[(cols-8)*ld:], ld, dst[cols-8:], width, scale)
			at = cols
		}
		for j := range cols {
			from := whole
			if j >= at {
				from = 0
			}
			for i, v := range src[j*ld:][from:k] {
				dst[(from+i)*width+j] = scale * v
			}
		}
	}
}

func dotAVX2(x, y []float32) float32 {
	var sum float32
	whole := len(x) &^ 31
	if whole > 0 {
		sum = dot32(whole/32, x, y)
	}
	for i, v := range x[whole:] {
		sum += v * y[whole+i]
	}
	return sum
}

func transposeAVX2(dst, src []float32, rows, cols, ld int) {
	wholeRows, wholeCols := rows&^7, cols&^7
	if wholeRows > 0 {
		for j := 0; j < wholeCols; j += 8 {
			interleave8(wholeRows/8, src[j*ld:], ld, dst[j:], cols, 1)
		}
	}
	for i := range rows {
		from := wholeCols
		if i >= wholeRows {
			from = 0
		}
		gather(dst[i*cols+from:][:cols-from], src[min(i+from*ld, len(src)):], ld)
	}
}

func atLeastAVX2(dst, src []float32, bound float32) {
	whole := len(src) &^ 31
	if whole > 0 {
		atLeast32(whole/32, src, dst, bound)
	}
	plainAtLeast(dst[whole:], src[whole:], bound)
}

func addAVX2(dst, x, y []float32) {
	whole := len(x) &^ 31
	if whole > 0 {
		add32(whole/32, dst, x, y)
	}
	plainAdd(dst[whole:], x[whole:], y[whole:])
}

func mulAVX2(dst, x, y []float32) {
	whole := len(x) &^ 31
	if whole > 0 {
		mul32(whole/32, dst, x, y)
	}
	plainMul(dst[whole:], x[whole:], y[whole:])
}

func expAVX2(dst, src []float32, less float32) {
	whole := len(src) &^ 7
	if whole > 0 {
		exp8(whole/8, dst, src, less)
	}
	plainExp(dst[whole:], src[whole:], less)
}

//go:noescape
func exp8(n int, dst, src []float32, less float32)

func rectifyAVX2(dst, x, bias []float32) {
	whole := len(x) &^ 31
	switch {
	case whole == 0:
	case len(bias) == 1:
		rectifyOne32(whole/32, dst, x, bias)
	default:
		rectifyEach32(whole/32, dst, x, bias)
	}
	plainRectify(dst[whole:], x[whole:], biasTail(bias, whole))
}

func rectifyDiffAVX2(dst, x, bias, dy []float32) {
	whole := len(x) &^ 31
	switch {
	case whole == 0:
	case len(bias) == 1:
		rectifyDiffOne32(whole/32, dst, x, bias, dy)
	default:
		rectifyDiffEach32(whole/32, dst, x, bias, dy)
	}
	plainRectifyDiff(dst[whole:], x[whole:], biasTail(bias, whole), dy[whole:])
}

// biasTail returns the biases for the elements from n on.
func biasTail(bias []float32, n int) []float32 {
	if len(bias) == 1 {
		return bias
	}
	return bias[n:]
}
