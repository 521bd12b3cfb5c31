package batches

import (
	"bytes"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// A watched is a part of the model to which the body of a loop may write: a weight, another variable of a graph, a kept
// slice of floats, or the options of a solver. See watchlist.go.
type watched struct {
	// id is the same on all peers, and name is for messages.
	id, name string

	// tensor is set if the state has it as a weight or a constant.
	tensor *knownTensor
	// node is that of a variable. memory stands in for it once the node is released, and for what has no node.
	node   graph.NodeRef
	memory array.Array
	// solver is set for options.
	solver *ringSolver

	// isWritten is set once the body has changed it. All peers agree on that with each update.
	isWritten bool
	// isSaved is set if the state has its value although the body has not changed it yet.
	isSaved bool
	// isRead is set if the body's passes read it in a graph that no Step shows, as those of a target network do.
	isRead bool
	// isInput is set if it has turned out to depend on the batch. It is then left alone.
	isInput bool
	// isDemoted is set if only the steps have shown that, and the state has to tell newcomers.
	isDemoted bool
	// wasInput is set on a constant that releases up to 448a37b took for an input, so that their states lack it.
	wasInput bool
	// mustAgree is set if it cannot be an input, so that batches which leave other values in it are a mistake.
	mustAgree bool
	// isContested is set if this peer's own batches have, until the next ballot.
	isContested bool
	// isTrained is set for the weights of the present call's solvers.
	isTrained bool
	// hasChanged is set once a step has changed it, and wasRepeated once a probe has tried that again.
	hasChanged, wasRepeated bool
	// isRebound is set once the body has given its node another tensor.
	isRebound bool

	// start is the value at the start of the step. A weight has none unless the step may need it.
	start snapshot
	// lateIn is the number of the Step, from 1 on, before which the body has run while it had no start; otherwise 0.
	lateIn int
	// mark is the fingerprint when it was last looked at.
	mark uint64
}

// A snapshot is a copy of a watched.
type snapshot struct {
	isTaken  bool
	elements array.Array
	// isShared is set if elements belong to a knownTensor too.
	isShared bool

	// node had the tensor value at that time.
	node  *gorgonia.Node
	value gorgonia.Value
}

func (w *watched) isWeight() bool { return w.tensor != nil && w.tensor.kind == weightTensor }

// hasValueInState reports whether the state has a part for it. Weights and options have their own places there.
func (w *watched) hasValueInState() bool {
	return (w.isWritten || w.isSaved) && !w.isInput && !w.isWeight() && w.solver == nil
}

func (w *watched) currentNode() *gorgonia.Node {
	if w.isWeight() {
		return w.tensor.node.Get()
	}
	return w.node.Get()
}

// elements returns the present memory. It is empty for a variable without a value, or with a view of the data.
func (w *watched) elements() array.Array {
	switch node := w.node.Get(); {
	case w.isWeight():
		return w.tensor.elements()
	case w.solver != nil:
		return array.Array{F64: w.solver.agreed}
	case node != nil:
		return ownElements(node.Value())
	}
	return w.memory
}

// ownElements returns the memory of a value of floats, unless that is a view.
func ownElements(v gorgonia.Value) array.Array {
	if d, isDense := v.(*tensor.Dense); isDense && d.IsView() {
		return array.Array{}
	}
	a, _ := array.Of(v) // it is empty after an error
	return a
}

// takeStart makes the present value that of the start.
func (w *watched) takeStart() {
	w.noteRebinding()
	w.start.take(w)
}

// noteRebinding waits for a write, since a peer that does not run the body learns only of those.
func (w *watched) noteRebinding() {
	if s := &w.start; w.isWritten && s.node != nil && s.node == w.currentNode() && s.value != nil && s.node.Value() != s.value {
		w.isRebound = true
	}
}

// dropStart frees the copy of a weight.
func (w *watched) dropStart() { w.start = snapshot{} }

func (s *snapshot) take(w *watched) {
	now := w.elements()
	switch {
	case s.elements.Len() != now.Len() || s.elements.Size() != now.Size():
		s.elements = cloneArray(now)
		s.isShared = false
	case !s.isShared:
		s.elements.CopyFrom(now)
	case !s.has(now):
		s.elements = cloneArray(now)
		s.isShared = false
	}

	s.isTaken = true
	s.node = w.currentNode()
	s.value = nil
	if s.node != nil {
		s.value = s.node.Value()
	}
}

func (s *snapshot) has(a array.Array) bool { return bytes.Equal(s.elements.Bytes(), a.Bytes()) }

// differs compares all elements with those of the start.
func (w *watched) differs() bool { return w.start.isTaken && !w.start.has(w.elements()) }

// restore returns to a snapshot. It writes only what has changed, since a write ends the sharing of a host's model.
func (w *watched) restore(s *snapshot) {
	if !s.isTaken || (!w.mustAgree && s.has(w.elements())) {
		return
	}

	// The tensor that the body has given to the node may be one that it uses again.
	if node := w.currentNode(); node != nil && node == s.node && s.value != nil && node.Value() != s.value {
		w.isRebound = w.isRebound || w.isWritten
		_ = gorgonia.Let(node, s.value) // cannot fail: the node has had this value
	}
	if now := w.elements(); now.Len() == s.elements.Len() && !s.has(now) {
		now.CopyFrom(s.elements)
	}
}

// set adopts the value of another peer or of a checkpoint. It reports whether that fits.
func (w *watched) set(elements []byte, isRebound bool) bool {
	now := w.elements()
	if len(now.Bytes()) != len(elements) {
		return false
	}
	w.isRebound = w.isRebound || isRebound
	if bytes.Equal(now.Bytes(), elements) {
		return true
	}

	if node := w.currentNode(); node != nil && w.isRebound {
		if clone, err := gorgonia.CloneValue(node.Value()); err == nil {
			_ = gorgonia.Let(node, clone) // cannot fail: the clone has the same shape
		}
	}
	copy(w.elements().Bytes(), elements)
	return true
}

func hashOf(memory []byte) uint64 { return allreduce.Of(memory).Hash() }

// A fingerprint covers so many windows of so many bytes.
const (
	windows     = 8
	windowBytes = 128
)

// fingerprint hashes small memory whole, and otherwise some windows that move with the step. So it costs the same for a
// tensor of any size. It shows a change of most elements at once, and a recurring change of a few sooner or later.
func fingerprint(memory []byte, step uint64) uint64 {
	if len(memory) <= windows*windowBytes {
		return hashOf(memory)
	}

	const scatter = 0x9e3779b1
	stride := len(memory) / windows
	offset := int(step * scatter % uint64(stride-windowBytes+1))

	var sum uint64
	for i := range windows {
		sum = 31*sum + hashOf(memory[i*stride+offset:][:windowBytes])
	}
	return sum
}
