package compiler

import (
	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// sparseMax projects each row onto the probability simplex: it subtracts the threshold at which the positive
// differences add up to 1, and zeroes the others.
func (l loops[T]) sparseMax(s *fastOp, in []gorgonia.Value) gorgonia.Value {
	x := engine.Elements[T](in[0])
	if !s.matches(len(x)) {
		return nil
	}
	if sum := kernels.Total(x); sum-sum != 0 {
		return nil // an element is not finite
	}

	to := s.output()
	width := s.shape[len(s.shape)-1]
	for y := engine.Data[T](to); len(y) > 0; x, y = x[width:], y[width:] {
		row := y[:width]
		largest := largestOf(x[:width])
		for i := range row {
			row[i] = x[i] - largest
		}
		l.RectifyOne(row, row, -simplexThreshold(row))
	}
	return to
}

// simplexThreshold returns the threshold of a row whose largest element is 0. It needs no sorting: the threshold of the
// elements above a lower bound is a better bound, until no more elements drop out (Michelot, 1986).
func simplexThreshold[T float](row []T) T {
	threshold, before := T(-1), T(len(row)+1)
	for {
		var sum, count T
		for _, v := range row {
			isAbove := kernels.ValueIf[T](v > threshold, 1)
			sum += isAbove * v
			count += isAbove
		}
		if count >= before {
			return threshold
		}
		threshold, before = (sum-1)/count, count
	}
}

// sparseMaxGradient centers the gradient on the elements of a row that are not zero, and zeroes the others.
func (loops[T]) sparseMaxGradient(s *fastOp, in []gorgonia.Value) gorgonia.Value {
	y, dy := engine.Elements[T](in[0]), engine.Elements[T](in[1])
	if len(s.shape) != 2 || !s.matches(len(y)) || !s.matches(len(dy)) {
		return nil
	}

	to := s.output()
	width := s.shape[1]
	for dx := engine.Data[T](to); len(dx) > 0; dx, y, dy = dx[width:], y[width:], dy[width:] {
		var sum, count T
		for i, v := range y[:width] {
			dx[i] = kernels.ValueIf[T](v != 0, 1)
			sum += dx[i] * dy[i]
			count += dx[i]
		}

		mean := sum / count
		for i, v := range dy[:width] {
			dx[i] *= v - mean
		}
	}
	return to
}

// largestOf skips a NaN, unless it is the first element.
func largestOf[T float](x []T) T {
	largest := x[0]
	for _, v := range x {
		if v > largest {
			largest = v
		}
	}
	return largest
}
