package readable

import (
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// OnlyThroughGorgoniaRead is the value of a node that is not readable. It has the node's shape and type, and panics when it is
// asked for elements. Its name is a message too, since a failed type assertion to *tensor.Dense prints nothing else.
//
// It is a tensor.Tensor, because Gorgonia's other machines accept nothing else as the old value of a node. They may also clone
// it or copy into it.
type OnlyThroughGorgoniaRead struct {
	// Dense is nil until one of Gorgonia's machines copies into the stand-in, which is then an ordinary tensor.
	*tensor.Dense

	node *gorgonia.Node
	// why follows the name of the node in the message.
	why string
}

const notKept = "has no value, because a pass that trains keeps only variables, their gradients, scalars and predictions: " +
	"name the node with gorgonia.Read before the machine is created"

// StandIn returns the value for a node that is not readable.
func StandIn(n *gorgonia.Node) *OnlyThroughGorgoniaRead { return StandInBecause(n, notKept) }

// StandInBecause is StandIn with another reason and remedy, such as "has no value, because …: do this".
func StandInBecause(n *gorgonia.Node, why string) *OnlyThroughGorgoniaRead {
	return &OnlyThroughGorgoniaRead{node: n, why: why}
}

// IsStandIn reports whether a value is a stand-in.
func IsStandIn(v gorgonia.Value) bool {
	_, is := v.(*OnlyThroughGorgoniaRead)
	return is
}

// Hide makes the stand-in the value of its node. It also drops a gradient that the node holds.
func (s *OnlyThroughGorgoniaRead) Hide() {
	bound := unexported.Bound(s.node)
	if s.Dense != nil { // the program may hold it
		*bound = StandInBecause(s.node, s.why)
	} else if *bound != gorgonia.Value(s) {
		*bound = s
	}
}

// These methods describe the node.

func (s *OnlyThroughGorgoniaRead) Shape() tensor.Shape { return s.node.Shape() }
func (s *OnlyThroughGorgoniaRead) Dtype() tensor.Dtype { return s.node.Dtype() }
func (s *OnlyThroughGorgoniaRead) Size() int           { return s.node.DataSize() }
func (s *OnlyThroughGorgoniaRead) Dims() int           { return s.node.Dims() }
func (s *OnlyThroughGorgoniaRead) IsScalar() bool      { return s.node.Dims() == 0 }

// String returns the message.
func (s *OnlyThroughGorgoniaRead) String() string {
	if s.Dense != nil {
		return s.Dense.String()
	}

	var of []string
	for _, n := range s.node.DerivOf() {
		of = append(of, n.Name())
	}
	if of != nil {
		return fmt.Sprintf("ringrun: node %s, the gradient of %s, %s", s.node.Name(), strings.Join(of, " and of "), s.why)
	}
	return fmt.Sprintf("ringrun: node %s of shape %v %s", s.node.Name(), s.node.Shape(), s.why)
}

// Format prints the message.
func (s *OnlyThroughGorgoniaRead) Format(state fmt.State, verb rune) {
	if s.Dense != nil {
		s.Dense.Format(state, verb)
		return
	}
	fmt.Fprint(state, s.String())
}

// Clone panics, except that it returns zeros to the Lisp machine, for a gradient, and to the Clone of a graph.
func (s *OnlyThroughGorgoniaRead) Clone() any {
	if s.Dense == nil && isCalledBy("constantDV", "(*Node).Clone") {
		return s.zeros()
	}
	return s.elements().Clone()
}

// RequiresIterator panics, except when a tape machine is about to copy into the stand-in, as it does with TraceExec.
func (s *OnlyThroughGorgoniaRead) RequiresIterator() bool {
	s.prepareCopy()
	return s.elements().RequiresIterator()
}

// Iterator is like RequiresIterator.
func (s *OnlyThroughGorgoniaRead) Iterator() tensor.Iterator {
	s.prepareCopy()
	return s.elements().Iterator()
}

// These methods panic with the message.

func (s *OnlyThroughGorgoniaRead) Data() any                   { return s.elements().Data() }
func (s *OnlyThroughGorgoniaRead) DataSize() int               { return s.elements().DataSize() }
func (s *OnlyThroughGorgoniaRead) DataOrder() tensor.DataOrder { return s.elements().DataOrder() }
func (s *OnlyThroughGorgoniaRead) Strides() []int              { return s.elements().Strides() }
func (s *OnlyThroughGorgoniaRead) ScalarValue() any            { return s.elements().ScalarValue() }
func (s *OnlyThroughGorgoniaRead) At(at ...int) (any, error)   { return s.elements().At(at...) }
func (s *OnlyThroughGorgoniaRead) SetAt(x any, at ...int) error {
	return s.elements().SetAt(x, at...)
}
func (s *OnlyThroughGorgoniaRead) Slice(ranges ...tensor.Slice) (tensor.View, error) {
	return s.elements().Slice(ranges...)
}
func (s *OnlyThroughGorgoniaRead) Apply(f any, options ...tensor.FuncOpt) (tensor.Tensor, error) {
	return s.elements().Apply(f, options...)
}
func (s *OnlyThroughGorgoniaRead) Materialize() tensor.Tensor { return s.elements().Materialize() }
func (s *OnlyThroughGorgoniaRead) IsMaterializable() bool     { return s.elements().IsMaterializable() }
func (s *OnlyThroughGorgoniaRead) Reshape(shape ...int) error { return s.elements().Reshape(shape...) }
func (s *OnlyThroughGorgoniaRead) T(axes ...int) error        { return s.elements().T(axes...) }
func (s *OnlyThroughGorgoniaRead) UT()                        { s.elements().UT() }
func (s *OnlyThroughGorgoniaRead) Transpose() error           { return s.elements().Transpose() }
func (s *OnlyThroughGorgoniaRead) Zero()                      { s.elements().Zero() }
func (s *OnlyThroughGorgoniaRead) Memset(x any) error         { return s.elements().Memset(x) }
func (s *OnlyThroughGorgoniaRead) Eq(other any) bool          { return s.elements().Eq(other) }
func (s *OnlyThroughGorgoniaRead) Float32s() []float32        { return s.elements().Float32s() }
func (s *OnlyThroughGorgoniaRead) Float64s() []float64        { return s.elements().Float64s() }
func (s *OnlyThroughGorgoniaRead) Uintptr() uintptr           { return s.elements().Uintptr() }
func (s *OnlyThroughGorgoniaRead) MemSize() uintptr           { return s.elements().MemSize() }
func (s *OnlyThroughGorgoniaRead) Engine() tensor.Engine      { return s.elements().Engine() }
func (s *OnlyThroughGorgoniaRead) IsNativelyAccessible() bool {
	return s.elements().IsNativelyAccessible()
}
func (s *OnlyThroughGorgoniaRead) IsManuallyManaged() bool    { return s.elements().IsManuallyManaged() }
func (s *OnlyThroughGorgoniaRead) WriteNpy(w io.Writer) error { return s.elements().WriteNpy(w) }
func (s *OnlyThroughGorgoniaRead) ReadNpy(r io.Reader) error  { return s.elements().ReadNpy(r) }
func (s *OnlyThroughGorgoniaRead) GobEncode() ([]byte, error) { return s.elements().GobEncode() }
func (s *OnlyThroughGorgoniaRead) GobDecode(b []byte) error   { return s.elements().GobDecode(b) }

func (s *OnlyThroughGorgoniaRead) elements() *tensor.Dense {
	if s.Dense == nil {
		panic(s.String())
	}
	return s.Dense
}

func (s *OnlyThroughGorgoniaRead) prepareCopy() {
	if s.Dense == nil && isCalledBy("(*Node).bindCopy", "(*readInstr).exec") {
		s.Dense = s.zeros()
	}
}

func (s *OnlyThroughGorgoniaRead) zeros() *tensor.Dense {
	return tensor.New(tensor.Of(s.Dtype()), tensor.WithShape(s.Shape()...))
}

// isCalledBy reports whether one of these functions of Gorgonia is among the nearest callers. Gorgonia's machines reach a value
// through the same exported functions as a program does, so nothing else tells the two apart.
func isCalledBy(functions ...string) bool {
	var callers [8]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers[:])])
	for {
		frame, hasMore := frames.Next()
		if slices.ContainsFunc(functions, func(name string) bool { return frame.Function == "gorgonia.org/gorgonia."+name }) {
			return true
		}
		if !hasMore {
			return false
		}
	}
}
