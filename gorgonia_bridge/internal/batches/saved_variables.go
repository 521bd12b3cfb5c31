package batches

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/zeebo/xxh3"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// A savedVariable is a variable in a state.
type savedVariable struct {
	variableRecord

	// IsNeeded is set if training has changed it, so that a new process cannot make it by itself.
	IsNeeded bool `json:"needed,omitempty"`
	// Graphs counts all graphs of its Form.
	Graphs int `json:"graphs,omitempty"`
	// IsLent is set if its tensor may be a part of the program's data, which must not be overwritten.
	IsLent        bool `json:"lent,omitempty"`
	IsColumnMajor bool `json:"column_major,omitempty"`
	// HasGradient is set if passes have added to its gradient since the last update.
	HasGradient bool `json:"gradient,omitempty"`
	// Accumulates is set if it has a gradient of its own, which may be zero.
	Accumulates bool `json:"accumulates,omitempty"`
	// IsFixed is set for the running mean of a batch norm that is in evaluation mode.
	IsFixed bool `json:"fixed,omitempty"`

	// label describes it for people and for ringrun model.
	label              string
	elements, gradient pieces
	// isCopyOfWeight is set in a loaded state if it began with the values of a weight, as a target network does.
	isCopyOfWeight bool
	// source is the variable of this process from which it was taken, or nil.
	source *variable
}

// The labels of tensors that are no part of the model begin with these words.
const (
	inputLabel = "the input "
	copyLabel  = "a copy of "
)

// capture returns the variables for a state. With makesCopies they stay valid while the program goes on.
// isOutside reports the nodes whose gradients come from outside of the loop, and so belong into no step.
func (vs *variables) capture(makesCopies, hasOwnInputs bool, isOutside func(*gorgonia.Node) bool) []savedVariable {
	vs.mu.Lock()
	defer vs.mu.Unlock()

	var all []savedVariable
	for _, v := range vs.all {
		saved, belongs := vs.save(v, hasOwnInputs)
		if !belongs {
			continue
		}

		if node := v.liveNode(); node != nil && v.IsTrained {
			saved.Accumulates = graph.Accumulates(node)
		}
		if gradient := v.accumulated(); gradient != nil && !isOutside(v.liveNode()) {
			saved.HasGradient = true
			saved.gradient = pieces{gradient}
		}
		if makesCopies {
			v.copied = append(v.copied[:0], saved.elements[0]...)
			saved.elements = pieces{v.copied}
			saved.gradient = pieces{saved.gradient.join()}
			saved.source = nil
		}
		all = append(all, saved)
	}
	return withoutPassing(all)
}

// withoutPassing leaves out the graphs that the body has built for one batch, and that only the garbage collector has yet to
// find. A new process would have to replay their steps. The last one with gradients stays, since the program may still use it.
func withoutPassing(all []savedVariable) []savedVariable {
	lasts := map[origin]bool{}
	var last origin
	for _, v := range all {
		if v.IsNeeded {
			lasts[v.Created] = true
		}
		if v.Created.InBody && v.Role != copyRole {
			last = v.Created
		}
	}
	return slices.DeleteFunc(all, func(v savedVariable) bool { return v.Created.InBody && !lasts[v.Created] && v.Created != last })
}

// save returns false for a variable that does not belong into the state at this time.
func (vs *variables) save(v *variable, hasOwnInputs bool) (saved savedVariable, belongs bool) {
	value := v.value()
	elements := bytesOf(value)
	if len(elements) != sizeOf(v.dtype, v.shape) || len(elements) == 0 || v.isOwn {
		return saved, false
	}

	saved = savedVariable{variableRecord: v.variableRecord, Graphs: vs.forms[v.Form], elements: pieces{elements}, source: v}
	var hash uint64
	if !v.IsTrained {
		hash = xxh3.Hash(elements)
	}
	hasChanged := v.IsTrained || hash != v.First

	// The statistics of a graph that evaluates are copies, which the program makes before it needs them.
	saved.IsNeeded = hasChanged && !(v.isStatistic && v.Role == copyRole)
	saved.IsLent = v.Binding == newTensorInSteps || (v.Binding == newTensorInCalls && hash == v.Bound)
	if d, isDense := value.(*tensor.Dense); isDense {
		saved.IsColumnMajor = d.DataOrder().IsColMajor()
	}
	if op := v.norm.Value(); op != nil {
		saved.IsFixed = !*graph.TrainingFlag(op)
	}

	isInput := v.Role == otherRole && hasChanged && (v.Binding == newTensorInSteps || !vs.resemblesWeight(v))
	switch {
	case isInput && hasOwnInputs:
		return saved, false
	case isInput:
		saved.label = fmt.Sprintf("%s%s %v of %v", inputLabel, v.name, v.shape, v.dtype)
	case v.isStatistic && v.Role == copyRole:
		saved.label = copyLabel + v.Key
	case v.isStatistic:
		saved.label = fmt.Sprint(v.name, " of ", v.dtype)
	case v.Role == copyRole:
		saved.label = fmt.Sprintf("the variable %s %v in graph 2 of %v", v.name, v.shape, v.dtype)
	case v.Role == weightRole:
		saved.label = fmt.Sprintf("the weight %s %v of %v", v.name, v.shape, v.dtype)
	default:
		saved.label = fmt.Sprintf("the variable %s %v of %v", v.name, v.shape, v.dtype)
	}
	return saved, true
}

// markCopies sets isCopyOfWeight. Such a copy differs between processes whenever their first weights do.
func markCopies(all []savedVariable) {
	isOfWeight := map[uint64]bool{}
	for _, v := range all {
		isOfWeight[v.First] = isOfWeight[v.First] || v.Role == weightRole
	}
	for i, v := range all {
		all[i].isCopyOfWeight = v.First != 0 && isOfWeight[v.First]
	}
}

// accumulated returns the memory of a gradient to which the next pass would add, or nil if that is zero.
func (v *variable) accumulated() []byte {
	node := v.liveNode()
	if node == nil || !graph.HasLeftoverGradient(node) {
		return nil
	}
	gradient, _ := node.Grad()
	return memoryOf(gradient)
}

// set gives a variable a saved value.
func (vs *variables) set(v *variable, saved savedVariable) error {
	value, node := v.value(), v.liveNode()
	if value == nil && node == nil { // the program has dropped it
		return nil
	}
	if saved.elements.len() != sizeOf(v.dtype, v.shape) {
		return fmt.Errorf("%w: it has %d bytes for %s", graph.ErrState, saved.elements.len(), saved.label)
	}
	if saved.elements.equal(bytesOf(value)) {
		return nil
	}

	// A variable of a later graph may follow from the training, and so may any once this process has run the body.
	if !saved.IsNeeded && !saved.isCopyOfWeight && v.Role == otherRole && !saved.IsLate && !v.IsLate && vs.steps == 0 {
		vs.replaced = append(vs.replaced, saved.label)
	}

	d, isDense := value.(*tensor.Dense)
	isOfData := saved.IsLent || (isDense && d.IsView() && v.Role != weightRole)
	isOtherOrder := isDense && d.DataOrder().IsColMajor() != saved.IsColumnMajor
	if node != nil && (isOfData || isOtherOrder || memoryOf(value) == nil) {
		value = newValueFor(node, saved.IsColumnMajor)
		if err := gorgonia.Let(node, value); err != nil {
			return fmt.Errorf("bridge: restore %s: %w", saved.label, err)
		}
		vs.follow(v, value)
	}
	saved.elements.copyTo(memoryOf(value))
	return nil
}

// adopt is set, after which the variable is in all respects that of the state.
func (vs *variables) adopt(v *variable, saved savedVariable) error {
	if err := vs.set(v, saved); err != nil {
		return err
	}

	// The rest of the record describes this program's graph, which an older release or an edit may have changed.
	if saved.Created.InBody == v.Created.InBody {
		v.Created = saved.Created
	}
	v.IsLate = saved.IsLate
	v.Promoted = cmp.Or(saved.Promoted, v.Promoted)
	v.IsTrained, v.First, v.Binding, v.Bound = saved.IsTrained, saved.First, saved.Binding, saved.Bound
	v.isNew, v.hasMoved = false, false
	vs.follow(v, v.value())
	if op := v.norm.Value(); op != nil && saved.IsNeeded {
		*graph.TrainingFlag(op) = !saved.IsFixed
	}

	// The program may use a gradient before this process has made a pass.
	node := v.liveNode()
	if node != nil && (saved.HasGradient || saved.Accumulates) && !graph.Accumulates(node) {
		gorgonia.WithGrad(newValueFor(node, saved.IsColumnMajor))(node)
	}
	if !saved.HasGradient || node == nil {
		clear(v.accumulated())
		return nil
	}
	gradient, _ := node.Grad()
	saved.gradient.copyTo(memoryOf(gradient))
	return nil
}
