// Package unexported reads and writes the unexported fields of the nodes and ops of Gorgonia v0.9.18.
package unexported

import (
	"reflect"
	"strings"
	"unsafe"

	"gorgonia.org/gorgonia"
)

// Field returns a field of an addressable struct in a form that can be read and set.
func Field(of reflect.Value, name string) reflect.Value {
	f := of.FieldByName(name)
	return reflect.NewAt(f.Type(), unsafe.Pointer(f.UnsafeAddr())).Elem()
}

// A search by name would take longer than most uses of these fields.
var (
	nameAt     = offsetOf("name")
	operandsAt = offsetOf("children")
	valueAt    = offsetOf("boundTo")
	groupAt    = offsetOf("group")
	groupsAt   = offsetOf("groups")
)

func offsetOf(name string) uintptr {
	f, exists := reflect.TypeFor[gorgonia.Node]().FieldByName(name)
	if !exists {
		panic("gorgonia.Node has no field " + name + ": ringrun needs gorgonia v0.9.18")
	}
	return f.Offset
}

// Name returns the name that the program has given to a node, or "". The node's method makes one up.
func Name(n *gorgonia.Node) string { return *(*string)(unsafe.Add(unsafe.Pointer(n), nameAt)) }

// Operands returns the children of a node. The caller must not change them.
func Operands(n *gorgonia.Node) gorgonia.Nodes {
	return *(*gorgonia.Nodes)(unsafe.Add(unsafe.Pointer(n), operandsAt))
}

// Bound returns the field in which a node holds its value, or the pair of its value and its gradient.
func Bound(n *gorgonia.Node) *gorgonia.Value {
	return (*gorgonia.Value)(unsafe.Add(unsafe.Pointer(n), valueAt))
}

// IsMarkedAsGradient reports whether gorgonia.Grad has marked a node as its own. It leaves some of its nodes unmarked, and
// marks a node of the program if it needs an equal one.
func IsMarkedAsGradient(n *gorgonia.Node) bool {
	return *(*string)(unsafe.Add(unsafe.Pointer(n), groupAt)) == "gradients"
}

// IsOfConvolution reports whether a node is one of those that gorgonia.Conv2d builds.
func IsOfConvolution(n *gorgonia.Node) bool {
	groups := reflect.NewAt(reflect.TypeOf((*gorgonia.Node).Groups).Out(0), unsafe.Add(unsafe.Pointer(n), groupsAt)).Elem()
	for i := range groups.Len() {
		if groups.Index(i).FieldByName("Name").String() == "Convolution" {
			return true
		}
	}
	return false
}

// Kind returns the name of the type of an op of Gorgonia or of package layers, such as "sumOp". For any other op it includes the
// package, and for nil it is "".
func Kind(op gorgonia.Op) string {
	if op == nil {
		return ""
	}

	t := reflect.TypeOf(op)
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t.PkgPath() == "gorgonia.org/gorgonia" || strings.HasSuffix(t.PkgPath(), "/gorgonia_bridge/internal/layers") {
		return t.Name()
	}
	return t.String()
}

// Fields returns the struct of an op. Its fields can be read with methods such as Int.
func Fields(op gorgonia.Op) reflect.Value { return reflect.Indirect(reflect.ValueOf(op)) }

// Edit returns a shallow copy of an op, after change has set some of its fields.
func Edit(op gorgonia.Op, change func(fields reflect.Value)) gorgonia.Op {
	copied := reflect.New(Fields(op).Type())
	copied.Elem().Set(Fields(op))
	change(copied.Elem())

	if reflect.TypeOf(op).Kind() != reflect.Pointer {
		copied = copied.Elem()
	}
	return copied.Interface().(gorgonia.Op)
}
