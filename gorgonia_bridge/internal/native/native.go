// Package native accesses, by reflection, the options and the state of Gorgonia's solvers, which are
// unexported. It expects the fields of gorgonia v0.9.18, and rejects solvers of a version in which
// they differ.
package native

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"unsafe"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// A Solver gives access to the unexported fields of one of Gorgonia's solvers: its numbers
// (options, and a step counter), and its state of two or three values for each parameter. The
// bridge saves and loads them, and package solver makes steps with them.
type Solver struct {
	numbers []field

	// Pairs has two values for each parameter, nil before the first step. It is the solver's
	// own cache, or prevDV, a []*dualValue. It is nil if the solver has neither.
	Pairs *[]*[2]gorgonia.Value

	// states points to AdamW's map[*Node]*adamwState. It is nil for other solvers.
	states *map[*gorgonia.Node]*[3]tensor.Tensor
}

// A field is a float64, int or bool.
type field struct {
	name string
	reflect.Value
}

// Open returns access to the fields of s, or an error if its type or layout is unknown.
func Open(s gorgonia.Solver) (*Solver, error) {
	switch s.(type) {
	case nil:
		return nil, errors.New("the solver is nil")
	case *gorgonia.VanillaSolver, *gorgonia.Momentum, *gorgonia.AdamSolver, *gorgonia.AdamW,
		*gorgonia.RMSPropSolver, *gorgonia.AdaGradSolver, *gorgonia.BarzilaiBorweinSolver:
		return open(reflect.ValueOf(s))
	}
	return nil, fmt.Errorf("%T is not one of Gorgonia's own solvers, and has no Save and Load methods, so its state cannot be sent to peers that join later: "+
		"if it only embeds one of Gorgonia's solvers, pass that one; otherwise give it the methods of elastic.State", s)
}

func open(p reflect.Value) (*Solver, error) {
	if p.IsNil() {
		return nil, fmt.Errorf("the %v is nil", p.Type())
	}
	s, v := &Solver{}, p.Elem()
	for i := range v.NumField() {
		f, at := v.Type().Field(i), unsafe.Pointer(v.Field(i).UnsafeAddr())
		switch {
		case kindOf(f.Type) != 0:
			s.numbers = append(s.numbers, field{f.Name, reflect.NewAt(f.Type, at).Elem()}) // settable, unlike v.Field(i)
		case s.Values() > 0:
			return nil, fmt.Errorf("%v keeps its state in more than one field, unlike in the supported version, gorgonia v0.9.18", v.Type())
		case f.Type.Kind() == reflect.Slice && isRecord[gorgonia.Value](f.Type.Elem(), "dualValue", "Value", "d"):
			s.Pairs = (*[]*[2]gorgonia.Value)(at)
		case f.Type.Kind() == reflect.Map && f.Type.Key() == reflect.TypeFor[*gorgonia.Node]() &&
			isRecord[tensor.Tensor](f.Type.Elem(), "adamwState", "expMA", "expMASq", "denom"):
			s.states = (*map[*gorgonia.Node]*[3]tensor.Tensor)(at)
		default:
			return nil, fmt.Errorf("field %s of %v has type %v, unlike in the supported version, gorgonia v0.9.18", f.Name, v.Type(), f.Type)
		}
	}
	return s, nil
}

// isRecord reports whether t points to a struct of that name with exactly those fields, all
// of type T. In memory it is an array of T.
func isRecord[T any](t reflect.Type, name string, fields ...string) bool {
	if t.Kind() != reflect.Pointer || t.Elem().Kind() != reflect.Struct {
		return false
	}
	if t = t.Elem(); t.Name() != name || t.NumField() != len(fields) {
		return false
	}
	for i, f := range fields {
		if t.Field(i).Name != f || t.Field(i).Type != reflect.TypeFor[T]() {
			return false
		}
	}
	return true
}

func kindOf(t reflect.Type) byte {
	switch t.Kind() {
	case reflect.Float64:
		return 'f'
	case reflect.Int:
		return 'i'
	case reflect.Bool:
		return 'b'
	}
	return 0
}

// A Number is an option of a solver, or its counter of steps.
type Number struct {
	Name string
	Kind byte   // 'f', 'i' or 'b'
	Bits uint64 // of the float64 or integer
}

func (n Number) String() string {
	switch n.Kind {
	case 'f':
		return fmt.Sprintf("%s %v", n.Name, math.Float64frombits(n.Bits))
	case 'b':
		return fmt.Sprintf("%s %t", n.Name, n.Bits == 1)
	}
	return fmt.Sprintf("%s %d", n.Name, int64(n.Bits))
}

// Numbers returns all numbers, in the order of the fields.
func (s *Solver) Numbers() []Number {
	out := make([]Number, len(s.numbers))
	for i, f := range s.numbers {
		out[i] = Number{Name: f.name, Kind: kindOf(f.Type())}
		switch {
		case f.CanFloat():
			out[i].Bits = math.Float64bits(f.Float())
		case f.CanInt():
			out[i].Bits = uint64(f.Int())
		case f.Bool():
			out[i].Bits = 1
		}
	}
	return out
}

// SetNumbers is the reverse of Numbers.
func (s *Solver) SetNumbers(all []Number) {
	for i, f := range s.numbers {
		switch bits := all[i].Bits; {
		case f.CanFloat():
			f.SetFloat(math.Float64frombits(bits))
		case f.CanInt():
			f.SetInt(int64(bits))
		default:
			f.SetBool(bits == 1)
		}
	}
}

// Floats returns the names and addresses of the numbers that are float64.
func (s *Solver) Floats() (names []string, at []*float64) {
	for _, f := range s.numbers {
		if f.CanFloat() {
			names, at = append(names, f.name), append(at, f.Addr().Interface().(*float64))
		}
	}
	return names, at
}

// Get returns the named number, with 1 for true. It returns 0 if the solver has no such field.
func (s *Solver) Get(name string) float64 {
	for _, f := range s.numbers {
		switch {
		case f.name != name:
		case f.CanFloat():
			return f.Float()
		case f.CanInt():
			return float64(f.Int())
		case f.Bool():
			return 1
		}
	}
	return 0
}

// Count increments the solver's step counter, if it has one.
func (s *Solver) Count() {
	for _, f := range s.numbers {
		if f.name == "iter" && f.CanInt() {
			f.SetInt(f.Int() + 1)
		}
	}
}

// Values returns how many values the solver keeps for each parameter.
func (s *Solver) Values() int {
	switch {
	case s.Pairs != nil:
		return 2
	case s.states != nil:
		return 3
	}
	return 0
}

// Kept returns the values that the solver keeps for each parameter, not copies, or nil if it has
// none yet, as before the first step.
func (s *Solver) Kept(params gorgonia.Nodes) ([][]gorgonia.Value, error) {
	out, all, found := make([][]gorgonia.Value, len(params)), 0, 0
	if s.Pairs != nil {
		all = len(*s.Pairs)
		for i, p := range (*s.Pairs)[:min(all, len(params))] {
			if p != nil {
				out[i] = []gorgonia.Value{p[0], p[1]}
				found++
			} else {
				all-- // Step has not been given this parameter yet
			}
		}
	}
	if s.states != nil {
		all = len(*s.states)
		for i, n := range params {
			if state := (*s.states)[n]; state != nil {
				for _, t := range state {
					v, _ := t.(gorgonia.Value)
					out[i] = append(out[i], v)
				}
				found++
			}
		}
	}
	if all != found {
		return nil, fmt.Errorf("the solver has state for %d parameters, but only %d of them are attached", all, found)
	}
	if all == 0 {
		return nil, nil
	}
	return out, nil
}

// KeptByPosition is Kept for a solver with Pairs, which needs no parameters to find its values.
func (s *Solver) KeptByPosition() (all [][]gorgonia.Value) {
	if s.Pairs == nil {
		return nil
	}
	for _, pair := range *s.Pairs {
		if pair == nil {
			all = append(all, nil)
		} else {
			all = append(all, []gorgonia.Value{pair[0], pair[1]})
		}
	}
	return all
}

// Keep sets the values that Kept returns.
func (s *Solver) Keep(params gorgonia.Nodes, values [][]gorgonia.Value) {
	if s.Pairs != nil {
		*s.Pairs = nil // Gorgonia takes nil to mean the first step
		for _, v := range values {
			var p *[2]gorgonia.Value
			if v != nil {
				p = (*[2]gorgonia.Value)(v)
			}
			*s.Pairs = append(*s.Pairs, p)
		}
	}
	if s.states != nil {
		*s.states = make(map[*gorgonia.Node]*[3]tensor.Tensor)
		for i, v := range values {
			if v != nil {
				(*s.states)[params[i]] = &[3]tensor.Tensor{v[0].(tensor.Tensor), v[1].(tensor.Tensor), v[2].(tensor.Tensor)}
			}
		}
	}
}
