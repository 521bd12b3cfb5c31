package batches

import (
	"strings"

	"github.com/zeebo/xxh3"
)

// This file has what ringrun check needs of a Ring; see elastic/trials.go.

// ReplaceValues overwrites some tensors. They are numbered as package saved of the ringrun command lists them: without the
// inputs, and the statistics of graphs that evaluate.
func (s *ringState) ReplaceValues(values map[int][]byte, isStart bool) error {
	saved, err := s.take(false)
	if err != nil || s.pending != nil {
		return err
	}
	defer s.release()

	vs := &s.variables
	vs.mu.Lock()
	defer vs.mu.Unlock()
	number := -1
	for _, record := range saved.variables {
		if strings.HasPrefix(record.label, inputLabel) || strings.HasPrefix(record.label, copyLabel) {
			continue
		}

		// A variable that is not trained may be an input that has yet to change.
		number++
		v := record.source
		if values[number] == nil || v == nil || (!isStart && v.Role == otherRole) {
			continue
		}

		record.elements, record.IsNeeded = pieces{values[number]}, true
		hadFirst := !v.IsTrained && xxh3.Hash(bytesOf(v.value())) == v.First
		if err := vs.set(v, record); err != nil {
			return err
		}
		if hadFirst {
			v.First = xxh3.Hash(values[number])
		}
	}
	return nil
}
