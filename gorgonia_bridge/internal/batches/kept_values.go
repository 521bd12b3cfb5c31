package batches

import (
	"encoding"
	"encoding/gob"
	"fmt"
	"io"
	"math/rand"
	randv2 "math/rand/v2"
	"reflect"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
)

// This file encodes the arguments of Keep. One that is a pointer gets a new value when it is loaded. A slice, a map or a
// tensor is filled in place, since the program's variable refers to that memory.

func init() {
	// These may be in variables of the types gorgonia.Value and tensor.Tensor.
	for _, value := range []any{new(tensor.Dense), new(gorgonia.F32), new(gorgonia.F64)} {
		gob.Register(value)
	}
}

// statesOf returns the State that saves a variable, and the one of package adapter, which is nil for most types of gob.
func statesOf(what any) (state, plain elastic.State, err error) {
	plain, err = adapter.StateOf(what)
	switch what.(type) {
	case nil:
		return nil, nil, err
	case elastic.State, encoding.BinaryUnmarshaler:
		if err == nil {
			return plain, plain, nil
		}
	case *rand.Rand, *randv2.Rand, **rand.Rand, **randv2.Rand:
		generator := keptGenerator{reflect.ValueOf(what)}
		return generator, generator, generator.Save(io.Discard)
	}

	at := reflect.ValueOf(what)
	if kind := at.Kind(); (kind != reflect.Pointer && kind != reflect.Slice && kind != reflect.Map) || (kind != reflect.Slice && at.IsNil()) {
		return nil, nil, fmt.Errorf("a %T cannot be restored: pass a pointer to the variable", what)
	}
	if listsVariables(at) {
		return nil, nil, fmt.Errorf("the variables to which this %T points would not be restored: give them to Ring.KeepAll", what)
	}
	if field := hiddenField(at.Type(), map[reflect.Type]bool{}); field != "" {
		return nil, nil, fmt.Errorf("the field %s would be lost: export it, or give the type the methods Save and Load", field)
	}

	// A slice behind a pointer may grow, which the plain form does not allow.
	if err == nil && (at.Kind() != reflect.Pointer || at.Elem().Kind() != reflect.Slice) {
		return plain, plain, nil
	}
	state = gobState{at}
	return state, plain, state.Save(io.Discard)
}

// listsVariables reports whether a slice or a map has pointers to variables, as in []any{&step, &best}. A load would
// replace these pointers, and leave the variables as they are. Pointers to structs are usual elements, and so are tensors.
func listsVariables(at reflect.Value) bool {
	if kind := at.Type().Elem().Kind(); at.Kind() == reflect.Pointer || (kind != reflect.Pointer && kind != reflect.Interface) {
		return false
	}

	for _, element := range at.Seq2() {
		_, isValue := element.Interface().(gorgonia.Value)
		to := reflect.ValueOf(element.Interface())
		if !isValue && to.Kind() == reflect.Pointer && !to.IsNil() && to.Elem().Kind() != reflect.Struct {
			return true
		}
	}
	return false
}

// hiddenField returns the name of a field that gob would leave out without an error, or "".
func hiddenField(t reflect.Type, seen map[reflect.Type]bool) string {
	encodesItself := func(as reflect.Type) bool { return reflect.PointerTo(t).Implements(as) }
	if seen[t] || encodesItself(reflect.TypeFor[gob.GobEncoder]()) || encodesItself(reflect.TypeFor[encoding.BinaryMarshaler]()) {
		return ""
	}
	seen[t] = true

	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return hiddenField(t.Elem(), seen)
	case reflect.Struct:
		for field := range t.Fields() {
			kind := field.Type.Kind()
			if field.Name == "_" {
				continue
			}
			if !field.IsExported() || kind == reflect.Func || kind == reflect.Chan {
				return field.Name + " of " + t.String()
			}
			if name := hiddenField(field.Type, seen); name != "" {
				return name
			}
		}
	}
	return ""
}

// A gobState is the State of an argument of Keep, in the encoding of package gob.
type gobState struct{ at reflect.Value }

// variable returns the value that is encoded, and whether a new one can be assigned to it.
func (g gobState) variable() (v reflect.Value, isAssignable bool) {
	if _, isTensor := g.at.Interface().(*tensor.Dense); isTensor || g.at.Kind() != reflect.Pointer {
		return g.at, false
	}
	return g.at.Elem(), true
}

// boxesOf returns the type in which values of a type are encoded. gob accepts nil only as the field of a struct, and a
// program's best weights are nil at first, or a slice of nils. So the value, or each element of such a slice, gets a struct.
func boxesOf(t reflect.Type) (boxes reflect.Type, isForElements bool) {
	isForElements = t.Kind() == reflect.Slice && (t.Elem().Kind() == reflect.Pointer || t.Elem().Kind() == reflect.Interface)
	if isForElements {
		t = t.Elem()
	}
	return reflect.SliceOf(reflect.StructOf([]reflect.StructField{{Name: "Value", Type: t}})), isForElements
}

func (g gobState) Save(w io.Writer) error {
	v, _ := g.variable()
	boxesType, isForElements := boxesOf(v.Type())
	if !isForElements {
		boxes := reflect.MakeSlice(boxesType, 1, 1)
		boxes.Index(0).Field(0).Set(v)
		return gob.NewEncoder(w).EncodeValue(boxes)
	}

	boxes := reflect.MakeSlice(boxesType, v.Len(), v.Len())
	for i := range v.Len() {
		boxes.Index(i).Field(0).Set(v.Index(i))
	}
	return gob.NewEncoder(w).EncodeValue(boxes)
}

func (g gobState) Load(r io.Reader) error {
	v, isAssignable := g.variable()
	boxesType, isForElements := boxesOf(v.Type())
	decoded := reflect.New(boxesType)
	if err := gob.NewDecoder(r).DecodeValue(decoded); err != nil {
		return err
	}

	boxes := decoded.Elem()
	loaded := reflect.New(v.Type()).Elem()
	switch {
	case isForElements:
		for i := range boxes.Len() {
			loaded = reflect.Append(loaded, boxes.Index(i).Field(0))
		}
	case boxes.Len() == 1:
		loaded = boxes.Index(0).Field(0)
	default:
		return fmt.Errorf("the saved value is a list of %d, expected a %v", boxes.Len(), v.Type())
	}

	// gob does not tell an empty map from a nil one, to which the program could not add.
	if isAssignable && v.Kind() == reflect.Map && loaded.IsNil() && !v.IsNil() {
		loaded = reflect.MakeMap(v.Type())
	}
	if isAssignable {
		v.Set(loaded)
		return nil
	}
	if !fill(v, loaded) {
		return fmt.Errorf("the saved value has another size than this %v: pass a pointer to a variable that grows", v.Type())
	}
	return nil
}

// fill copies the contents of a slice, a map or a tensor into another. It returns false if they do not fit.
func fill(to, from reflect.Value) bool {
	if own, isTensor := to.Interface().(*tensor.Dense); isTensor && own != nil {
		saved, _ := from.Interface().(*tensor.Dense)
		return saved != nil && saved.Dtype() == own.Dtype() && saved.Shape().Eq(own.Shape()) && tensor.Copy(own, saved) == nil
	}

	switch {
	case to.Kind() == reflect.Map && !to.IsNil():
		to.Clear()
		for key, value := range from.Seq2() {
			to.SetMapIndex(key, value)
		}
		return true

	case to.Kind() == reflect.Slice && to.Len() == from.Len():
		for i := range to.Len() {
			if !fill(to.Index(i), from.Index(i)) {
				to.Index(i).Set(from.Index(i))
			}
		}
		return true
	}
	return false
}
