// Package compare finds the differences between the states of two runs, and tells faults from rounding and chance.
//
//	entry.go    a small summary of each tensor and scalar
//	sketch.go   the summary of a tensor's elements, from which distances follow
//	gaps.go     the differences between two runs, step by step
//	judge.go    which of them are faults
package compare

import (
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/zeebo/xxh3"
)

// A Kind says how an entry is compared.
type Kind int

const (
	// A Weight is compared by its update.
	Weight Kind = iota
	// A Variable is a Weight that may have another shape or constant value with another number of peers.
	Variable
	// A Statistic is a running statistic of batch norm.
	Statistic
	// A Tensor is any other tensor.
	Tensor
	// A Scalar is a number, a text, a bool or nothing.
	Scalar
	// Opaque bytes can only be equal or not.
	Opaque
)

// IsWeight reports whether k is Weight or Variable.
func (k Kind) IsWeight() bool { return k == Weight || k == Variable }

// An Entry summarises one tensor or scalar. It is never modified.
type Entry struct {
	safetensors.Tensor
	Kind Kind
	// Text is the value of a Scalar.
	Text string

	// hash covers what the sketch cannot: texts, unknown types, and where the numbers are that are not finite.
	hash   uint64
	sketch sketch
}

// A Snapshot is the state of one peer after one step, or the content of a file.
type Snapshot []*Entry

var statisticName = regexp.MustCompile(`(running_mean|running_var|num_batches_tracked|batch norm statistics|running statistics)$`)

// AddTensors reads some tensors, and appends their entries.
func (s *Snapshot) AddTensors(kind Kind, parts ...safetensors.Part) error {
	for _, p := range parts {
		e := &Entry{Tensor: p.Tensor, Kind: kind}
		if statisticName.MatchString(p.Name) {
			e.Kind = Statistic
		}

		w := newSketcher(p.Tensor, kind == Opaque)
		if err := p.Write(w); err != nil {
			return fmt.Errorf("%s: %w", p.Name, err)
		}
		e.sketch, e.hash = w.finish()
		*s = append(*s, e)
	}
	return nil
}

// AddScalars appends the entries of some scalars.
func (s *Snapshot) AddScalars(scalars map[string]any) {
	for _, name := range slices.Sorted(maps.Keys(scalars)) {
		e := &Entry{Tensor: safetensors.Tensor{Name: name}, Kind: Scalar, Text: fmt.Sprint(scalars[name])}
		if x, isNumber := scalars[name].(float64); isNumber && isFinite(x) {
			e.sketch = sketch{x}
			e.Text = fmt.Sprintf("%.6g", x)
		} else {
			e.hash = xxh3.HashString(e.Text)
		}
		*s = append(*s, e)
	}
}

// Share replaces the entries that have not changed since an earlier snapshot by those of that one, to save memory.
// It returns the number of the others.
func (s Snapshot) Share(earlier Snapshot) (changed int) {
	known := earlier.byName()
	for i, e := range s {
		if e.equals(known[e.Name]) {
			s[i] = known[e.Name]
		} else {
			changed++
		}
	}
	return changed
}

func (s Snapshot) byName() map[string]*Entry {
	all := make(map[string]*Entry, len(s))
	for _, e := range s {
		all[e.Name] = e
	}
	return all
}

// hasForm reports whether another entry, which may be nil, has the same type and shape.
func (e *Entry) hasForm(other *Entry) bool {
	return other != nil && e.Type == other.Type && slices.Equal(e.Shape, other.Shape)
}

// isComparable reports whether two entries have a finite distance.
func (e *Entry) isComparable(other *Entry) bool {
	return e.hasForm(other) && e.hash == other.hash && len(e.sketch) == len(other.sketch)
}

func (e *Entry) equals(other *Entry) bool {
	return e.isComparable(other) && slices.Equal(e.sketch, other.sketch)
}

// IsFloat reports whether the elements are floating-point numbers.
func (e *Entry) IsFloat() bool { return epsilons[e.Type] > 0 }

// epsilons has the distance from 1 to the next number of each type.
var epsilons = map[safetensors.Type]float64{"F64": 0x1p-52, "F32": 0x1p-23, "F16": 0x1p-10, "BF16": 0x1p-7}
