package kernels

import "math"

// Pow. A whole exponent is a few multiplications, which also suit negative numbers, zeros and infinities.

// mostFactors is the largest whole exponent that is multiplied out. Each factor adds to the rounding error.
const mostFactors = 64

// powerNames has the exponents for which there is a unary function.
var powerNames = map[float64]string{-1: "inv", -0.5: "invSqrt", 0.5: "sqrt", 2: "square", 3: "cube"}

// Raise sets dst to the elements of x to the power of y.
func (l Loops[T]) Raise(dst, x []T, y T) {
	if f := l.Functions[powerNames[float64(y)]]; f != nil {
		f(dst, x)
		return
	}

	switch isWhole := math.Abs(float64(y)) <= mostFactors && y == T(int(y)); {
	case y == 0:
		Fill(dst, 1)
	case isWhole:
		l.multiplyOut(dst, x, int(y))
	default:
		l.WithScalar(l.Power, dst, x, y)
	}
}

// multiplyOut raises x to the power of n by repeated squaring. n is not 0.
func (l Loops[T]) multiplyOut(dst, x []T, n int) {
	room := l.Scratch.Get(Chunk)
	defer l.Scratch.Put(room)

	for at := 0; at < len(x); at += Chunk {
		length := min(Chunk, len(x)-at)
		square, result := (*room)[:length], dst[at:][:length]
		if n > 0 {
			copy(square, x[at:])
		} else {
			l.Div(square, l.Ones[:length], x[at:])
		}

		copy(result, l.Ones[:length])
		for bits := max(n, -n); bits > 0; bits /= 2 {
			if bits%2 == 1 {
				l.Mul(result, result, square)
			}
			if bits > 1 {
				l.Mul(square, square, square)
			}
		}
	}
}

// Power sets dst to the elements of x to the power of those of y, as exp(y·ln x). It leaves the elements for which that
// formula does not hold to package math.
func (l Loops[T]) Power(dst, x, y []T) {
	room := l.Scratch.Get(Chunk)
	defer l.Scratch.Put(room)
	ln, exp := l.Functions["ln"], l.Functions["exp"]

	for at := 0; at < len(x); at += Chunk {
		length := min(Chunk, len(x)-at)
		bases, exponents, results := x[at:][:length], y[at:][:length], (*room)[:length]
		if ln != nil {
			ln(results, bases)
			l.Mul(results, results, exponents)
			exp(results, results)
		}

		for i, base := range bases {
			if ln == nil || !(base > 0) || IsNaN(results[i]) {
				results[i] = T(math.Pow(float64(base), float64(exponents[i])))
			}
		}
		copy(dst[at:], results) // not earlier, since dst may be an operand
	}
}
