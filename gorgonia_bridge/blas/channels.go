package blas

// A channelLayout views a flat tensor as outer × size × inner elements, where size is the number of channels: the columns
// of a matrix, or the planes of a batch of images.
//
// A call of an inner loop for each short row would take longer than its arithmetic. So the tensor is processed in blocks
// of one or more outer indices, and a number for each channel is first spread over the length of a block.
type channelLayout struct{ outer, size, inner int }

// block returns the length of a block. The last one of a tensor may be shorter.
func (c channelLayout) block() int {
	period := c.size * c.inner
	return min(c.outer, ceilDiv(chunk, period)) * period
}

// spread sets each element of a block to the number of its channel.
func spread[T float](c channelLayout, block, numbers []T) {
	if c.inner == 1 {
		copy(block, numbers)
	} else {
		for i, v := range numbers {
			fill(block[i*c.inner:][:c.inner], v)
		}
	}
	extend(block, c.size*c.inner)
}

// fold sets the sum of each channel of a block, which it overwrites.
func (l loops[T]) fold(c channelLayout, sums, block []T) {
	first := block[:c.size*c.inner]
	for rest := block[len(first):]; len(rest) > 0; rest = rest[len(first):] {
		l.add(first, first, rest)
	}

	if c.inner == 1 {
		copy(sums, first)
		return
	}
	for i := range sums {
		sums[i] = total(first[i*c.inner:][:c.inner])
	}
}

// withBlock applies f to each block of x and to the same second operand.
func withBlock[T float](f func(dst, x, y []T), dst, x, block []T) {
	for len(x) > 0 {
		n := min(len(x), len(block))
		f(dst[:n], x[:n], block[:n])
		dst, x = dst[n:], x[n:]
	}
}

func fill[T float](dst []T, x T) {
	first := dst[:min(len(dst), 16)]
	for i := range first {
		first[i] = x
	}
	extend(dst, len(first))
}

// extend repeats the first n elements of x up to its end.
func extend[T float](x []T, n int) {
	for n < len(x) {
		n += copy(x[n:], x[:n])
	}
}
