package batches

import (
	"fmt"
	"slices"
	"sync"
	"weak"

	"github.com/zeebo/xxh3"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// variables are those of the graphs whose machines have the option VM, as far as they belong into the state:
//
//   - all variables of a graph with gradients, and its running statistics;
//   - of any other graph, those with the name or the shape of a weight, such as a moving average or a target network. The
//     rest are the inputs of an evaluation.
//
// Nodes that share their memory are one variable. Only trained ones are kept alive, so a program can drop its graphs.
type variables struct {
	// mu guards all fields, since a machine that evaluates may be created on any goroutine.
	mu sync.Mutex

	all       []*variable
	byNode    map[weak.Pointer[gorgonia.Node]]*variable
	byAddress map[uintptr]*variable
	// weightTraits has the names and the shapes of the weights, and the keys of what may be frozen ones.
	weightTraits map[string]bool
	// models has, for each form of a graph with gradients, the first weight of each model that was built with it.
	models map[uint64][]weak.Pointer[variable]
	// forms counts the graphs of each Form so far.
	forms map[uint64]int
	// undecided are variables of graphs without gradients that resemble no weight so far.
	undecided []*variable
	// fewest is the least length of all since collectIfGrown last collected garbage.
	fewest int

	// replaced has the labels of the variables that training has never changed, and to which a state has given other values.
	replaced []string

	// now is where the program is. loops counts the loops that it has begun, and steps the runs of the body.
	now          origin
	loops, steps int
	// hasNewWeights is set if the body that is running has created weights, which may differ between the peers.
	hasNewWeights bool
}

// An origin is where the program has created a machine or a solver.
type origin struct {
	// Epoch is the zero value outside of a loop over Epochs.
	Epoch  epochID `json:"epoch,omitzero"`
	InBody bool    `json:"in_body,omitempty"`
	// Call is the name of the call, and Batch that of the step, if InBody is set.
	Call  string `json:"call,omitempty"`
	Batch int    `json:"batch,omitempty"`
	// isSolo is set in Once, Save and Sum, which not all peers run alike.
	isSolo bool
}

// A role is what a variable is for.
type role string

const (
	weightRole    role = "weight"    // it has a gradient, or was given to Frozen
	statisticRole role = "statistic" // a running mean or variance of a graph with gradients
	otherRole     role = "other"     // any other variable of such a graph: an input, a setting or a frozen weight
	copyRole      role = "copy"      // a variable of a graph without gradients
)

// A binding is how the program gives a variable its values. A saved value must not be written into a tensor that the
// program has only lent to the node, such as a slice of its data.
type binding int

const (
	oneTensor binding = iota
	newTensorInCalls
	newTensorInSteps
)

// A variableRecord is what the state has about a variable besides its value. All peers adopt it.
type variableRecord struct {
	// Key has its name, shape and type.
	Key  string `json:"key"`
	Role role   `json:"role"`
	// Form tells apart variables with the same Key; see variables.formOf.
	Form uint64 `json:"form,omitempty"`
	// Graph counts the earlier graphs of that Form.
	Graph   int    `json:"graph,omitempty"`
	Created origin `json:"created,omitzero"`
	// IsLate is set if the program had begun a loop by then.
	IsLate bool `json:"late,omitempty"`
	// Promoted is where it has become a weight, if an earlier graph has had it without a gradient.
	Promoted origin `json:"promoted,omitzero"`

	// IsTrained is set once a step has computed its gradient.
	IsTrained bool `json:"trained,omitempty"`
	// First is a hash of the value that it had when the first step could change it.
	First uint64 `json:"first,omitempty"`

	Binding binding `json:"binding,omitempty"`
	// Bound is a hash of the value with which its tensor came, with newTensorInCalls.
	Bound uint64 `json:"bound,omitempty"`
}

type variable struct {
	variableRecord
	// name is that in messages and in the label. It is quoted, unless the node has none.
	name  string
	shape tensor.Shape
	dtype tensor.Dtype

	// The value is that of the node, as long as the program has that. Then it is the last one that was seen.
	node    weak.Pointer[gorgonia.Node]
	graph   weak.Pointer[gorgonia.ExprGraph]
	last    weak.Pointer[tensor.Dense]
	held    gorgonia.Value
	address uintptr

	// isStatistic is set for a running mean or variance, which has no node. norm is the op of a mean.
	isStatistic bool
	norm        weak.Pointer[gorgonia.BatchNormOp]

	// isNew is set until First is known, isOwn for a peer's own rows under RandomInputs, and isFrozen by Frozen.
	isNew, isOwn, isFrozen bool
	// hasMoved is set if a new machine has found it in other memory, which settle has yet to note.
	hasMoved bool
	// seenIn is the last step in which a machine was created with it, or has computed its gradient.
	seenIn int
	// copied is its value at the end of the last call of Batches.
	copied []byte
	// atCall is a sample of its value at the start of the call; see ringState.habit.
	atCall uint64
}

func (vs *variables) init() {
	vs.byNode = map[weak.Pointer[gorgonia.Node]]*variable{}
	vs.byAddress = map[uintptr]*variable{}
	vs.weightTraits = map[string]bool{}
	vs.forms = map[uint64]int{}
	vs.models = map[uint64][]weak.Pointer[variable]{}
}

func keyOf(node *gorgonia.Node) string { return fmt.Sprint(graph.KeyOf(node), " of ", node.Dtype()) }

// liveNode returns nil if the program has dropped the node, or has released it for reuse.
func (v *variable) liveNode() *gorgonia.Node {
	if node := v.node.Value(); node != nil && node.Graph() != nil && node.Graph() == v.graph.Value() {
		return node
	}
	return nil
}

// value returns nil if the variable has none yet, or the program has dropped it.
func (v *variable) value() gorgonia.Value {
	if node := v.liveNode(); node != nil && node.Value() != nil {
		return node.Value()
	}
	if d := v.last.Value(); v.held == nil && d != nil {
		return d
	}
	return v.held
}

func (v *variable) isDropped() bool { return v.value() == nil && v.liveNode() == nil }

// isGone reports whether the record of a dropped variable can go too. That of a trained graph stays, since the state of
// another peer may still have the variable: their garbage collectors do not run at the same time.
func (v *variable) isGone() bool { return v.isDropped() && (v.Created.InBody || !v.isReplaceable()) }

func (v *variable) isReplaceable() bool {
	return v.Created.InBody || v.Role == otherRole || v.Role == statisticRole
}

// follow notes the present value of a variable, and reports whether that is in other memory than before.
func (vs *variables) follow(v *variable, value gorgonia.Value) (hasMoved bool) {
	if v.held != nil || v.IsTrained {
		v.held = value
	}
	address := addressOf(value)
	if address == v.address && (v.held != nil || v.last.Value() != nil) {
		return false
	}

	if d, isDense := value.(*tensor.Dense); isDense {
		v.last = weak.Make(d)
	}
	if vs.byAddress[v.address] == v {
		delete(vs.byAddress, v.address)
	}
	if address != 0 {
		vs.byAddress[address] = v
	}
	hasMoved, v.address = address != v.address, address
	return hasMoved
}

func (vs *variables) forget(v *variable) {
	if vs.byNode[v.node] == v {
		delete(vs.byNode, v.node)
	}
	if vs.byAddress[v.address] == v {
		delete(vs.byAddress, v.address)
	}
}

// moveTo records where the program is, and returns where it was.
func (vs *variables) moveTo(now origin) (before origin) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	before, vs.now = vs.now, now
	return before
}

// beginLoop is called for each loop over Epochs, and for the first call of each loop outside of those.
func (vs *variables) beginLoop() {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	vs.loops++
}

// noteTrained is called when a step computes the gradients of some weights.
func (vs *variables) noteTrained(weights []*variable) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	for _, v := range weights {
		v.IsTrained = true
		v.seenIn = vs.steps
	}
}

// settle is called at the start of a call and after each run of the body, which are the places at which the state may be
// taken. It returns a hash of the variables that are new since the last time.
func (vs *variables) settle(after binding) (news uint64) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	vs.decide(after == newTensorInSteps)

	// A graph that is built again, as for each batch or epoch, has new inputs, which take the places of the last ones.
	replaced := map[traits]bool{}
	for _, v := range vs.all {
		if v.isNew && v.isReplaceable() {
			replaced[v.traits()] = true
		}
	}

	vs.all = slices.DeleteFunc(vs.all, func(v *variable) bool {
		value := v.value()
		isInUse := v.isNew || (v.Created.InBody && v.seenIn == vs.steps)
		if (!isInUse && v.isReplaceable() && replaced[v.traits()]) || v.isGone() {
			vs.forget(v)
			return true
		}
		if v.isDropped() {
			return false
		}

		hasMoved := vs.follow(v, value) || v.hasMoved
		v.hasMoved = false
		switch {
		case v.isNew:
			v.isNew = false
			v.First = xxh3.Hash(bytesOf(value))
			if !v.isOwn {
				news += mix(xxh3.HashString(v.Key), v.First)
			}
		case hasMoved && v.Binding <= after:
			v.Binding = after
			if after == newTensorInCalls {
				v.Bound = xxh3.Hash(bytesOf(value))
			}
		}
		return false
	})
	return news
}

// beginStep is called before each run of the body.
func (vs *variables) beginStep() {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	vs.steps++
	vs.hasNewWeights = false
	for _, v := range vs.all {
		if !v.IsTrained && !v.isFrozen {
			v.held = nil
		}
	}
	vs.collectIfGrown()
}

// beginReplay is beginStep for a replay. Only the state says which variables are trained, so all stay alive until it is installed.
func (vs *variables) beginReplay() {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	vs.steps++
}

// list returns the variables as they are now.
func (vs *variables) list() []*variable {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	return slices.Clone(vs.all)
}

// trained calls f for each variable that a step has trained. It leaves out those that the body creates, unless it has done
// so in this step: a new process may not have reached the others yet.
func (vs *variables) trained(f func(v *variable, memory []byte)) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	for _, v := range vs.all {
		if v.IsTrained && (!v.Created.InBody || v.seenIn == vs.steps) {
			f(v, bytesOf(v.value()))
		}
	}
}

func (vs *variables) isWeight(value gorgonia.Value) bool {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	v := vs.find(value)
	return v != nil && v.Role == weightRole
}

// hasWeights is false as long as the program has shown no model.
func (vs *variables) hasWeights() bool {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	return slices.ContainsFunc(vs.all, func(v *variable) bool { return v.Role == weightRole && !v.isFrozen })
}
