package graph

import (
	"reflect"
	"unsafe"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// This file reaches the unexported fields that show in which mode a graph is.

// TrainingFlag returns the field that holds the mode of a batch norm. Unlike SetTraining, setting it resets nothing.
func TrainingFlag(op *gorgonia.BatchNormOp) *bool { return fieldOf[bool](op, "training") }

// DropoutFlag is TrainingFlag for the op of gorgonia.Dropout. It returns nil for any other.
func DropoutFlag(op gorgonia.TrainModeOp) *bool {
	if t := reflect.TypeOf(op); t.Kind() != reflect.Pointer || t.Elem().PkgPath() != "gorgonia.org/gorgonia" || t.Elem().Name() != "dropoutOp" {
		return nil
	}
	return fieldOf[bool](op, "isTraining")
}

// Marker binds a tensor with an engine to a constant node, whose Value does not show that. A new machine on the graph replaces
// the engine. All callers get the same tensor.
func Marker(constant *gorgonia.Node, engine tensor.Engine) *tensor.Dense {
	bound := fieldOf[gorgonia.Value](constant, "boundTo")
	marker, isMarked := (*bound).(*tensor.Dense)
	if !isMarked {
		marker = tensor.New(tensor.FromScalar(constant.Value().Data()))
		*bound = marker
	}

	tensor.WithEngine(engine)(marker)
	return marker
}

func fieldOf[T any](pointer any, name string) *T {
	return (*T)(unsafe.Pointer(reflect.ValueOf(pointer).Elem().FieldByName(name).UnsafeAddr()))
}
