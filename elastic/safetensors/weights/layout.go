package weights

import (
	"fmt"
	"math/bits"
	"slices"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

// A file does not record which integers a scale belongs to, so that is inferred from the two shapes. The scales of
// a matrix [4 6] and of a square one are read like this:
//
//	integers  scales          reading
//	[4 6]     [1]             one for all
//	[4 6]     [4], [4 1]      one for each row
//	[4 6]     [1 6]           one for each column
//	[4 6]     [4 2]           groups of 3 in a row
//	[4 6]     [8], [4 2 1]    groups of 3 in a row, with a doubt
//	[4 4]     [4]             one for each row, with a doubt
//	[4 6]     [2 2]           refused: blocks

// A layout says which integers a scale belongs to.
type layout struct {
	length, group int  // elements per row, and per scale
	shared        bool // all rows have the same scales
	doubtful      bool // the shapes also allow another layout
}

// layoutOf infers how the scales s belong to the integers t. ok is false if no layout that is read fits the shapes.
func layoutOf(t, s safetensors.Tensor) (_ layout, ok bool) {
	if s.Len() == 1 {
		return layout{length: t.Len(), group: t.Len()}, true
	}
	if s.Len() == 0 || len(t.Shape) == 0 {
		return layout{}, false
	}

	if l, ok := certainLayout(t, s); ok {
		return l, true
	}
	return likelyLayout(t, s)
}

// certainLayout returns the layout of scales whose shape has only one meaning.
func certainLayout(t, s safetensors.Tensor) (_ layout, ok bool) {
	last := len(t.Shape) - 1
	rows := t.Shape[0]
	columns := t.Shape[last]
	length := t.Len() / rows

	switch {
	case slices.Equal(s.Shape, []int{rows, groups(length)}): // as quantised writes them
		return layout{length: length, group: groupLen}, true
	case slices.Equal(squeezed(s.Shape), squeezed(t.Shape)): // one for each element
		return layout{length: length, group: 1}, true
	case hasLeadingDimensions(t, s): // one for each row, or for each filter of a convolution
		return layout{length: length, group: t.Len() / s.Len()}, true
	case len(s.Shape) != len(t.Shape):
		return layout{}, false
	case s.Shape[last] == columns && s.Len() == columns: // one for each column
		return layout{length: columns, group: 1, shared: true}, true
	}

	group, ok := groupOf(columns, s.Shape[last])
	return layout{length: columns, group: group}, ok && slices.Equal(s.Shape[:last], t.Shape[:last])
}

// hasLeadingDimensions reports whether the dimensions of s are the first ones of t, and cannot be others.
func hasLeadingDimensions(t, s safetensors.Tensor) bool {
	leading := withoutTrailingOnes(s.Shape)
	n := len(leading)
	if n > len(t.Shape) || !slices.Equal(leading, t.Shape[:n]) {
		return false
	}

	placedByOnes := len(s.Shape) > n
	return placedByOnes || !slices.Contains(t.Shape[n:], leading[n-1])
}

func withoutTrailingOnes(shape []int) []int {
	for len(shape) > 0 && shape[len(shape)-1] == 1 {
		shape = shape[:len(shape)-1]
	}
	return shape
}

// groupOf returns the length of n equal groups in a row. ok is false if there are none, or if groups of a
// usual length, a power of two from 32 on, with a shorter one at the end, would be as many: 784 elements
// are 7 groups of 112, but also of 128.
func groupOf(length, n int) (group int, ok bool) {
	if length%n != 0 {
		return 0, false
	}
	group = length / n
	usual := max(32, 1<<bits.Len(uint(group-1)))
	return group, n == 1 || usual == group || (length+usual-1)/usual != n
}

// likelyLayout returns the most common meaning of scales that have several: each row has equally many, in order. Their
// groups are those of Write if there are as many, and equal ones otherwise.
func likelyLayout(t, s safetensors.Tensor) (_ layout, ok bool) {
	rows := t.Shape[0]
	if s.Len()%rows != 0 || !mayFollowRows(t, s) {
		return layout{}, false
	}

	length := t.Len() / rows
	perRow := s.Len() / rows
	if perRow == groups(length) {
		return layout{length: length, group: groupLen, doubtful: true}, true
	}
	return layout{length: length, group: length / perRow, doubtful: true}, length%perRow == 0
}

// mayFollowRows reports whether the shape of s allows that its scales are in the order of the integers. That is not
// so for scales of blocks, of groups down a column, or of the input channels of a convolution.
func mayFollowRows(t, s safetensors.Tensor) bool {
	dimensions := squeezed(s.Shape)
	if len(s.Shape) == len(t.Shape) {
		// Each dimension of s stands for the same one of t. Only the last that is used may be divided.
		last := len(withoutTrailingOnes(s.Shape)) - 1
		if slices.Equal(s.Shape[:last], t.Shape[:last]) {
			return true
		}
		return len(dimensions) == 1 && s.Shape[last] != t.Shape[last]
	}

	// The rows of s must be the first dimensions of t, flattened.
	rows := s.Len() / dimensions[len(dimensions)-1]
	for n := range t.Shape {
		if (safetensors.Tensor{Shape: t.Shape[:n]}).Len() == rows {
			return true
		}
	}
	return false
}

// doubt describes how a doubtful layout is read. It returns "" for a certain one.
func (l layout) doubt(t, s safetensors.Tensor) string {
	if !l.doubtful {
		return ""
	}

	reading := "each row"
	if l.group < l.length {
		reading = fmt.Sprintf("every %d elements of a row", l.group)
	}
	return fmt.Sprintf("tensor %v is read with one scale for %s, but the shape of %v is ambiguous: "+
		"if the scales belong to columns or to other groups, the weight is wrong; in that case, save the model with floats", t, reading, s)
}
