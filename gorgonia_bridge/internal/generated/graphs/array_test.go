package graphs

import (
	"iter"
	"math"
	"slices"
)

// An array holds numbers in row-major order. A scalar has an empty shape. Arrays are not changed once they are filled.
type array struct {
	shape []int
	data  []float64
}

func zeros(shape []int) array { return array{shape, make([]float64, sizeOf(shape))} }

// tabulate returns the array whose elements f computes from their coordinates. f may change its argument.
func tabulate(shape []int, f func(at []int) float64) array {
	a := zeros(shape)
	own := make([]int, len(shape))
	for i, at := range coordinates(shape) {
		copy(own, at)
		a.data[i] = f(own)
	}
	return a
}

// at returns an element. An axis of length 1 is broadcast, and so is a scalar.
func (a array) at(at ...int) float64 { return a.data[a.index(at)] }

func (a array) index(at []int) int {
	i := 0
	for axis, n := range a.shape {
		if n > 1 {
			i = i*n + at[axis]
		}
	}
	return i
}

// each applies f to each element.
func (a array) each(f func(x float64) float64) array {
	b := zeros(a.shape)
	for i, x := range a.data {
		b.data[i] = f(x)
	}
	return b
}

// with applies f to the pairs of elements of two arrays, which are broadcast to one shape.
func (a array) with(b array, f func(x, y float64) float64) array {
	shape := slices.Clone(a.shape)
	if len(shape) == 0 {
		shape = b.shape
	}
	for axis, n := range b.shape {
		shape[axis] = max(shape[axis], n)
	}
	return tabulate(shape, func(at []int) float64 { return f(a.at(at...), b.at(at...)) })
}

// fold combines the elements along some axes, which keep a length of 1.
func (a array) fold(axes []int, first float64, f func(x, y float64) float64) array {
	b := tabulate(withLength(a.shape, 1, axes...), func([]int) float64 { return first })
	for i, at := range coordinates(a.shape) {
		to := &b.data[b.index(at)]
		*to = f(*to, a.data[i])
	}
	return b
}

func (a array) sum(axes ...int) array { return a.fold(axes, 0, add) }
func (a array) max(axes ...int) array { return a.fold(axes, math.Inf(-1), math.Max) }

func (a array) mean(axes ...int) array {
	sum := a.sum(axes...)
	return sum.each(func(x float64) float64 { return x * float64(len(sum.data)) / float64(len(a.data)) })
}

func (a array) reshaped(shape []int) array { return array{shape, a.data} }

// joined returns a vector with the elements of two arrays.
func joined(a, b array) array {
	return array{[]int{len(a.data) + len(b.data)}, slices.Concat(a.data, b.data)}
}

// norm returns the largest magnitude, or NaN if an element is NaN.
func (a array) norm() float64 {
	largest := 0.0
	for _, x := range a.data {
		largest = max(largest, math.Abs(x))
	}
	return largest
}

func add(x, y float64) float64      { return x + y }
func subtract(x, y float64) float64 { return x - y }
func multiply(x, y float64) float64 { return x * y }
func quotient(x, y float64) float64 { return x / y }

// coordinates yields the index and the coordinates of each element. It reuses the slice.
func coordinates(shape []int) iter.Seq2[int, []int] {
	return func(yield func(int, []int) bool) {
		at := make([]int, len(shape))
		for i := range sizeOf(shape) {
			if !yield(i, at) {
				return
			}
			for axis := len(at) - 1; axis >= 0; axis-- {
				at[axis]++
				if at[axis] < shape[axis] {
					break
				}
				at[axis] = 0
			}
		}
	}
}

func sizeOf(shape []int) int {
	size := 1
	for _, n := range shape {
		size *= n
	}
	return size
}

// withLength returns a copy of a shape in which some axes have the length n.
func withLength(shape []int, n int, axes ...int) []int {
	shape = slices.Clone(shape)
	for _, axis := range axes {
		shape[axis] = n
	}
	return shape
}

// without returns a copy of a shape that lacks some axes.
func without(shape []int, axes ...int) []int {
	return slices.DeleteFunc(withLength(shape, 0, axes...), func(n int) bool { return n == 0 })
}

// axesOf returns the numbers of all axes of a shape.
func axesOf(shape []int) []int {
	axes := make([]int, len(shape))
	for i := range axes {
		axes[i] = i
	}
	return axes
}
