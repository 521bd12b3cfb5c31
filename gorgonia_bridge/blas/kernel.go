package blas

import "math"

// A kernel is the set of innermost float32 loops for one kind of processor, for the matrix product
// (product.go) and for elementwise ops. The variable best holds the one for this machine. This file has
// the kernel in plain Go, whose loops also handle the tails that the assembly leaves.
type kernel struct {
	name        string
	tiles       []tile                       // indexed by the number of rows; all are right.width columns wide
	left, right packer                       // copy A and B into strips: the layout that tiles read
	dot         func(x, y []float32) float32 // of equal length
	unpacked    int                          // if A has at most this many rows, B is not packed
	colliding   int                          // the same if the rows of B collide in the caches
	latency     int                          // a tile of fewer rows takes as long as one of this many

	// For the engine.
	transpose2D func(dst, src []float32, rows, cols, ld int) // see the function
	atLeast     func(dst, src []float32, bound float32)      // 1 where src ≥ bound, else 0

	add, mul func(dst, x, y []float32)              // element by element; dst may be x or y
	exp      func(dst, src []float32, less float32) // see plainExp

	rectify     func(dst, x, bias []float32) // see loops
	rectifyDiff func(dst, x, bias, dy []float32)
}

// A tile computes one block of C that fits in registers. It multiplies k columns of a packed strip
// of A by k rows of a strip of B, which are step elements apart. It stores the result in C, whose
// rows are ldc elements apart, or adds it there.
type tile func(k int, a, b []float32, step int, c []float32, ldc int, add bool)

// cost estimates the multiplications for m×n elements of C, per unit of k, including the
// waste of partial tiles.
func (kern *kernel) cost(m, n int) int {
	wide := kern.right.width
	return max(m, kern.latency) * ((n + wide - 1) / wide * wide)
}

// height returns the tile height that splits m rows most evenly. A short last tile would be
// limited by the latency of its additions.
func (kern *kernel) height(m int) int {
	tiles := (m + kern.left.width - 1) / kern.left.width
	return (m + tiles - 1) / tiles
}

// generic is the kernel in Go.
var generic = &kernel{
	name:        "generic",
	tiles:       []tile{1: plainTile(1), 2: plainTile(2), 3: plainTile(3), 4: plainTile(4)},
	left:        plainPacker(plainRows),
	right:       plainPacker(plainCols),
	dot:         plainDot,
	unpacked:    0, // plainSums requires a packed B
	latency:     1,
	transpose2D: transpose2D[float32],
	atLeast:     plainAtLeast,
	add:         plainAdd[float32],
	mul:         plainMul[float32],
	exp:         plainExp,

	rectify:     plainRectify[float32],
	rectifyDiff: plainRectifyDiff[float32],
}

// The size of the generic tile: more accumulators would not fit the registers of every processor.
const plainRows, plainCols = 4, 2

func plainTile(rows int) tile {
	return func(k int, a, b []float32, _ int, c []float32, ldc int, add bool) {
		sums := plainSums(a[:plainRows*k], b[:plainCols*k])
		for i := range rows {
			to := c[i*ldc:][:plainCols]
			for j, v := range sums[i] {
				if add {
					v += to[j]
				}
				to[j] = v
			}
		}
	}
}

func plainSums(a, b []float32) [plainRows][plainCols]float32 {
	var s00, s01, s10, s11, s20, s21, s30, s31 float32
	for len(a) >= plainRows && len(b) >= plainCols {
		a0, a1, a2, a3 := a[0], a[1], a[2], a[3]
		b0, b1 := b[0], b[1]
		s00 += a0 * b0
		s01 += a0 * b1
		s10 += a1 * b0
		s11 += a1 * b1
		s20 += a2 * b0
		s21 += a2 * b1
		s30 += a3 * b0
		s31 += a3 * b1
		a, b = a[plainRows:], b[plainCols:]
	}
	return [plainRows][plainCols]float32{{s00, s01}, {s10, s11}, {s20, s21}, {s30, s31}}
}

// plainDot uses four accumulators, so that the additions can overlap.
func plainDot(x, y []float32) float32 {
	y = y[:len(x)]
	var s0, s1, s2, s3 float32
	i := 0
	for ; i+4 <= len(x); i += 4 {
		s0 += x[i] * y[i]
		s1 += x[i+1] * y[i+1]
		s2 += x[i+2] * y[i+2]
		s3 += x[i+3] * y[i+3]
	}
	for ; i < len(x); i++ {
		s0 += x[i] * y[i]
	}
	return (s0 + s1) + (s2 + s3)
}

func plainPacker(width int) packer {
	return packer{
		width: width,
		copy: func(k int, src []float32, ld int, dst []float32, scale float32) {
			for i := range k {
				to := dst[i*width:][:width]
				for j, v := range src[i*ld:][:width] {
					to[j] = scale * v
				}
			}
		},
		interleave: func(k, cols int, src []float32, ld int, dst []float32, scale float32) {
			for j := range cols {
				for i, v := range src[j*ld:][:k] {
					dst[i*width+j] = scale * v
				}
			}
		},
	}
}

func plainAdd[T float](dst, x, y []T) {
	dst, y = dst[:len(x)], y[:len(x)]
	for i, v := range x {
		dst[i] = v + y[i]
	}
}

func plainMul[T float](dst, x, y []T) {
	dst, y = dst[:len(x)], y[:len(x)]
	for i, v := range x {
		dst[i] = v * y[i]
	}
}

// plainAtLeast is branch-free, because the branch would be unpredictable.
func plainAtLeast(dst, src []float32, bound float32) {
	dst = dst[:len(src)]
	for i, v := range src {
		var one uint32
		if v >= bound {
			one = 1
		}
		dst[i] = math.Float32frombits(-one & 0x3f800000)
	}
}
