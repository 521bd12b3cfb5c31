package kernels

// Permute copies a strided tensor to dst in row-major order. Element (i, j, …) is at
// src[i*strides[0] + j*strides[1] + …].
func Permute[T float](dst, src []T, shape, strides []int, interleave interleaver[T]) {
	var room [2][8]int
	shape, strides = MergeDims(shape, strides, room[0][:0], room[1][:0])
	Walk(dst, src, shape, strides, interleave)
}

// MergeDims drops dimensions of size 1, and merges neighbours that are contiguous in memory.
func MergeDims(shape, strides, newShape, newStrides []int) ([]int, []int) {
	for i, n := range shape {
		last := len(newShape) - 1
		switch {
		case n == 1:
		case last >= 0 && newStrides[last] == n*strides[i]:
			newShape[last] *= n
			newStrides[last] = strides[i]
		default:
			newShape, newStrides = append(newShape, n), append(newStrides, strides[i])
		}
	}
	return newShape, newStrides
}

// Walk is the recursion of Permute. It ends in a strided copy or a matrix transpose.
func Walk[T float](dst, src []T, shape, strides []int, interleave interleaver[T]) {
	switch {
	case len(shape) == 0:
		dst[0] = src[0]
	case len(shape) == 1:
		Gather(dst[:shape[0]], src, strides[0])
	case len(shape) == 2 && strides[0] == 1:
		interleave(shape[0], shape[1], src, strides[1], dst, shape[1], 1)
	case len(shape) == 2 && strides[1] == 1:
		for i, width := 0, shape[1]; i < shape[0]; i++ {
			copy(dst[i*width:][:width], src[i*strides[0]:][:width])
		}
	default:
		each := len(dst) / shape[0]
		for i := range shape[0] {
			Walk(dst[i*each:][:each], src[i*strides[0]:], shape[1:], strides[1:], interleave)
		}
	}
}

// Gather copies elements that lie stride apart.
func Gather[T float](dst, src []T, stride int) {
	if stride == 1 {
		copy(dst, src)
		return
	}
	for i := range dst {
		dst[i] = src[i*stride]
	}
}
