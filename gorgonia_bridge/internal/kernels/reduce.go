package kernels

// The sums and the maxima of rows and of columns.

// AddColumns adds each row of x to sums.
func (l Loops[T]) AddColumns(sums, x []T) {
	width := len(sums)

	// Short rows are first added several at a time, since each addition would wait for the previous one.
	if several := Chunk / width * width; several > width && len(x) >= 2*several {
		room := l.Scratch.Get(Chunk)
		defer l.Scratch.Put(room)

		partial := (*room)[:several]
		FoldRows(l.Add, partial, x, len(x)/several, several)
		l.AddColumns(sums, partial)
		x = x[len(x)-len(x)%several:]
	}

	for ; len(x) > 0; x = x[width:] {
		l.Add(sums, sums, x)
	}
}

// FoldRows combines some rows of x into dst. They have its length, and begin stride elements apart.
func FoldRows[T float](combine func(dst, x, y []T), dst, x []T, rows, stride int) {
	copy(dst, x)
	for i := 1; i < rows; i++ {
		combine(dst, dst, x[i*stride:][:len(dst)])
	}
}

// RowSums sets each element of dst to the sum of a row of x. A sum does not depend on the number of rows.
func (l Loops[T]) RowSums(dst, x []T, width int) {
	switch {
	case width < LongRun:
		for i := range dst {
			dst[i] = Total(x[i*width:][:width])
		}
	case width > len(l.Ones):
		for i := range dst {
			dst[i] = l.Total(x[i*width:][:width])
		}
	default:
		l.rowDots(dst, x, l.Ones[:width])
	}
}

// rowDots multiplies each row of x by y. It repeats the last row to fill a group of four.
func (l Loops[T]) rowDots(dst, x, y []T) {
	four := l.dotRows.Get()
	defer l.dotRows.Put(four)

	for at := 0; at < len(dst); at += len(four.sums) {
		for i := range four.starts {
			four.starts[i] = min(at+i, len(dst)-1) * len(y)
		}
		l.fourDots(y, x, four)
		copy(dst[at:], four.sums[:])
	}
}

// RowMaxima sets each element of dst to the largest of a row of x, or to NaN if that has one.
func (l Loops[T]) RowMaxima(dst, x []T, width int) {
	if l.wideRowMaxima != nil && width*SizeOf[T]() >= wideRowBytes {
		l.wideRowMaxima(dst, x[:len(dst)*width], width)
		return
	}

	for i := range dst {
		largest := x[i*width]
		for _, v := range x[i*width:][:width] {
			largest = max(largest, v)
		}
		dst[i] = largest
	}
}

// Total sums x, with eight accumulators so that the additions can overlap.
func Total[T float](x []T) T {
	var s0, s1, s2, s3, s4, s5, s6, s7 T
	for ; len(x) >= 8; x = x[8:] {
		s0 += x[0]
		s1 += x[1]
		s2 += x[2]
		s3 += x[3]
		s4 += x[4]
		s5 += x[5]
		s6 += x[6]
		s7 += x[7]
	}
	for _, v := range x {
		s0 += v
	}
	return (s0 + s1 + (s2 + s3)) + (s4 + s5 + (s6 + s7))
}

// Total sums x as a dot product with ones, which uses the kernel's assembly.
func (l Loops[T]) Total(x []T) (sum T) {
	for len(x) > 0 {
		n := min(len(x), len(l.Ones))
		sum += l.Dot(x[:n], l.Ones[:n])
		x = x[n:]
	}
	return sum
}

// LongRun is the least number of elements for which a call of a loop pays.
const LongRun = 16
