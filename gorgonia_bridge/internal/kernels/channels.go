package kernels

// A ChannelLayout views a flat tensor as outer × size × inner elements, where size is the number of channels: the columns
// of a matrix, or the planes of a batch of images.
//
// A call of an inner loop for each short row would take longer than its arithmetic. So the tensor is processed in blocks
// of one or more outer indices, and a number for each channel is first spread over the length of a block.
type ChannelLayout struct{ Outer, Size, Inner int }

// Block returns the length of a block. The last one of a tensor may be shorter.
func (c ChannelLayout) Block() int {
	period := c.Size * c.Inner
	return min(c.Outer, CeilDiv(Chunk, period)) * period
}

// Spread sets each element of a block to the number of its channel.
func Spread[T float](c ChannelLayout, block, numbers []T) {
	if c.Inner == 1 {
		copy(block, numbers)
	} else {
		for i, v := range numbers {
			Fill(block[i*c.Inner:][:c.Inner], v)
		}
	}
	Extend(block, c.Size*c.Inner)
}

// Fold sets the sum of each channel of a block, which it overwrites.
func (l Loops[T]) Fold(c ChannelLayout, sums, block []T) {
	first := block[:c.Size*c.Inner]
	for rest := block[len(first):]; len(rest) > 0; rest = rest[len(first):] {
		l.Add(first, first, rest)
	}

	if c.Inner == 1 {
		copy(sums, first)
		return
	}
	for i := range sums {
		sums[i] = Total(first[i*c.Inner:][:c.Inner])
	}
}

// WithBlock applies f to each block of x and to the same second operand.
func WithBlock[T float](f func(dst, x, y []T), dst, x, block []T) {
	for len(x) > 0 {
		n := min(len(x), len(block))
		f(dst[:n], x[:n], block[:n])
		dst, x = dst[n:], x[n:]
	}
}

// Fill sets all elements to x.
func Fill[T float](dst []T, x T) {
	first := dst[:min(len(dst), 16)]
	for i := range first {
		first[i] = x
	}
	Extend(dst, len(first))
}

// Extend repeats the first n elements of x up to its end.
func Extend[T float](x []T, n int) {
	for n < len(x) {
		n += copy(x[n:], x[:n])
	}
}
