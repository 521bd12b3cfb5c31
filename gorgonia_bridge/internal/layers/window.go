package layers

import (
	"fmt"
	"slices"

	"gorgonia.org/tensor"
)

// The geometry of convolution and pooling, and im2col and col2im, which turn a convolution into a matrix
// product. A place is one position of the window on the image, and so one element of a result channel.

// A Window is the size, padding, stride and dilation of a kernel; index 0 is for rows, 1 for columns.
type Window struct {
	Kernel, Pad, stride, dilation [2]int

	// Pad lies before the first pixel, and PadAfter behind the last.
	PadAfter [2]int
}

func NewWindow(kernel tensor.Shape, pad, stride, dilation []int) (Window, error) {
	if pad == nil {
		pad = []int{0, 0}
	}
	if dilation == nil {
		dilation = []int{1, 1}
	}
	least := []int{1, 0, 1, 1}
	for i, from := range [][]int{kernel, pad, stride, dilation} {
		if len(from) != 2 {
			return Window{}, fmt.Errorf("blas: kernel %v, pad %v, stride %v, dilation %v: expected two numbers each", kernel, pad, stride, dilation)
		}
		if x := slices.Min(from); x < least[i] {
			return Window{}, fmt.Errorf("blas: kernel %v, pad %v, stride %v, dilation %v: %d is too small", kernel, pad, stride, dilation, x)
		}
	}
	return Window{[2]int(kernel), [2]int(pad), [2]int(stride), [2]int(dilation), [2]int(pad)}, nil
}

// OutputSize returns the number of places along axis 0 or 1 of n pixels, or 0 if the window
// does not fit.
func (w Window) OutputSize(axis, n int) int {
	free := n + w.Pad[axis] + w.PadAfter[axis] - w.dilation[axis]*(w.Kernel[axis]-1) - 1
	if free < 0 {
		return 0
	}
	return free/w.stride[axis] + 1
}

// inside returns the range of places, out of all, at which offset k of the window falls on one
// of the n pixels of an axis and not on padding, and the pixel at place lo.
func (w Window) inside(axis, k, n, all int) (lo, hi, first int) {
	at := k*w.dilation[axis] - w.Pad[axis] // of place 0
	if at < 0 {
		lo = (-at + w.stride[axis] - 1) / w.stride[axis]
	}
	if hi = 0; at < n {
		hi = (n-at-1)/w.stride[axis] + 1
	}
	lo, hi = min(lo, all), min(hi, all)
	return lo, max(lo, hi), at + lo*w.stride[axis]
}

// An image is the size of an input, channels×h×w, and of a channel of the output, oh×ow.
type image struct {
	channels, h, w int
	oh, ow         int
}

func (w Window) image(s tensor.Shape) image {
	return image{s[1], s[2], s[3], w.OutputSize(0, s[2]), w.OutputSize(1, s[3])}
}

func (m image) pixels() int { return m.channels * m.h * m.w }
func (m image) places() int { return m.oh * m.ow }

// rows walks through the matrix of im2col, in which row k belongs to a channel and an offset in the
// window. It calls f for each run of n places that come from the image, beginning at pixel, and
// zero for each run that comes from the padding.
func (w Window) rows(m image, f func(pixel, k, place, n int), zero func(k, place, n int)) {
	k := 0
	for c := range m.channels {
		for ky := range w.Kernel[0] {
			top, bottom, y := w.inside(0, ky, m.h, m.oh)
			for kx := range w.Kernel[1] {
				left, right, x := w.inside(1, kx, m.w, m.ow)
				zero(k, 0, top*m.ow)
				zero(k, bottom*m.ow, (m.oh-bottom)*m.ow)
				for oy := top; oy < bottom; oy++ {
					at := oy * m.ow
					zero(k, at, left)
					zero(k, at+right, m.ow-right)
					if right > left {
						f((c*m.h+y+(oy-top)*w.stride[0])*m.w+x, k, at+left, right-left)
					}
				}
				k++
			}
		}
	}
}

// im2col fills cols, which has a row for each channel and offset in the window, and a column for
// each place.
func im2col[T float](w Window, m image, cols, pixels []T) {
	places, step := m.places(), w.stride[1]
	if w.sameSize(m) {
		w.shifts(m, func(k, channel, shift, lo, hi, left, right int) {
			to := cols[k*places:][:places]
			clear(to[:lo])
			copy(to[lo:hi], pixels[channel+lo+shift:])
			clear(to[hi:])
			clearEdges(to, m.ow, left, right)
		})
		return
	}
	w.rows(m, func(pixel, k, place, n int) {
		to, from := cols[k*places+place:][:n], pixels[pixel:]
		for i := range to {
			to[i] = from[i*step]
		}
	}, func(k, place, n int) { clear(cols[k*places+place:][:n]) })
}

// col2im is the gradient of im2col: it adds each element of cols to the pixel that it came from. It
// may overwrite the elements of cols that came from the padding.
func col2im[T float](w Window, m image, pixels, cols []T, add func(dst, x, y []T)) {
	places, step := m.places(), w.stride[1]
	if w.sameSize(m) {
		w.shifts(m, func(k, channel, shift, lo, hi, left, right int) {
			from := cols[k*places:][:places]
			clearEdges(from, m.ow, left, right)
			to := pixels[channel+lo+shift:][:hi-lo]
			add(to, to, from[lo:hi])
		})
		return
	}
	w.rows(m, func(pixel, k, place, n int) {
		from, to := cols[k*places+place:][:n], pixels[pixel:]
		for i, x := range from {
			to[i*step] += x
		}
	}, func(int, int, int) {})
}

// sameSize reports whether the result has the size of the image. A row of im2col is then a shifted
// copy of a channel, except at the edges.
func (w Window) sameSize(m image) bool {
	return w.stride == [2]int{1, 1} && m.oh == m.h && m.ow == m.w
}

// shifts calls f for every row k of im2col; channel is the index of the first pixel of its channel.
// Each place p in [lo, hi) whose column is in [left, right) comes from pixel p+shift of the channel.
func (w Window) shifts(m image, f func(k, channel, shift, lo, hi, left, right int)) {
	k, places := 0, m.places()
	for c := range m.channels {
		for ky := range w.Kernel[0] {
			for kx := range w.Kernel[1] {
				across := kx*w.dilation[1] - w.Pad[1]
				shift := (ky*w.dilation[0]-w.Pad[0])*m.w + across
				lo := min(max(0, -shift), places)
				hi := max(lo, min(places, places-shift))
				left := min(max(0, -across), m.w)
				right := max(left, min(m.w, m.w-across))
				if lo == hi {
					shift = 0 // the range is empty; keep the index in bounds
				}
				f(k, c*places, shift, lo, hi, left, right)
				k++
			}
		}
	}
}

// clearEdges clears the columns before left and from right on.
func clearEdges[T float](x []T, width, left, right int) {
	clearColumn := func(i int) {
		for ; i < len(x); i += width {
			x[i] = 0
		}
	}
	for i := range left {
		clearColumn(i)
	}
	for i := right; i < width; i++ {
		clearColumn(i)
	}
}
