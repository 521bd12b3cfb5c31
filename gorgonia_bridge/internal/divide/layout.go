package divide

import (
	"iter"

	"gorgonia.org/tensor"
)

// A layout says what a peer has of a node.
//
// A positive layout is a cut: the peer has the elements of its own rows. The number is how many consecutive elements belong to one
// row. The rows follow each other, and then begin again until the node ends:
//
//	rows × width               width
//	width × rows               1
//	time × rows × width        width
//	(rows · time) × width      time · width
//
// So a reshape keeps a layout, as long as the rows stay within one axis.
type layout int

const (
	// whole is all of the node.
	whole layout = 0
	// term has the shape of the whole, which is the sum over the peers.
	term layout = -1
	// maxima is like term, for the largest of the peers' elements.
	maxima layout = -2
)

func (l layout) isCut() bool { return l > 0 }

// cutAlong returns the layout in which each row has step consecutive indices of an axis.
func (n *node) cutAlong(axis, step int) layout { return layout(step * n.shape[axis+1:].TotalSize()) }

// axisOf is the inverse of cutAlong. It reports whether the node can have the layout.
func (n *node) axisOf(l layout, rows int) (axis, step int, ok bool) {
	inner := 1
	for axis = len(n.shape) - 1; axis >= 0 && int(l)%inner == 0; axis-- {
		if step = int(l) / inner; n.shape[axis]%(step*rows) == 0 {
			return axis, step, true
		}
		inner *= n.shape[axis]
	}
	return 0, 0, false
}

// A span is the rows from lo to hi-1, among all of a batch.
type span struct{ lo, hi, all int }

func (s span) count() int { return s.hi - s.lo }

// scale returns the span's share of a multiple of all rows.
func (s span) scale(length int) int { return length / s.all * s.count() }

// shapeOf returns the shape of what a peer with these rows has of a node.
func (s span) shapeOf(n *node, l layout) tensor.Shape {
	shape := append(tensor.Shape{}, n.shape...)
	if l.isCut() {
		axis, _, _ := n.axisOf(l, s.all)
		shape[axis] = s.scale(shape[axis])
	}
	return shape
}

// bytesOf returns the size of that.
func (s span) bytesOf(n *node, l layout) int {
	if l.isCut() {
		return s.scale(n.bytes())
	}
	return n.bytes()
}

// A run is some consecutive elements that a peer has of a cut node. They begin at one index in the whole, and at another in the part.
type run struct{ inWhole, inPart, length int }

// runsOf yields the runs of a node in these rows.
func (s span) runsOf(n *node, l layout) iter.Seq[run] {
	return func(yield func(run) bool) {
		r := run{inWhole: s.lo * int(l), length: s.count() * int(l)}
		for r.inWhole < n.size && yield(r) {
			r.inWhole += s.all * int(l)
			r.inPart += r.length
		}
	}
}

// take copies the elements of these rows from the whole of a node.
func (s span) take(part, all []byte, n *node, l layout) {
	size := n.elementBytes()
	for r := range s.runsOf(n, l) {
		copy(part[r.inPart*size:][:r.length*size], all[r.inWhole*size:])
	}
}

// put is the inverse of take. It leaves the other rows as they are.
func (s span) put(all, part []byte, n *node, l layout) {
	size := n.elementBytes()
	for r := range s.runsOf(n, l) {
		copy(all[r.inWhole*size:], part[r.inPart*size:][:r.length*size])
	}
}
