package batches

import (
	"cmp"
	"io"
	"slices"
)

// A writeRecord is what the header of a state has about a watched. The states of older releases have none.
type writeRecord struct {
	ID        string `json:"id"`
	IsWritten bool   `json:"written,omitempty"`
	IsInput   bool   `json:"input,omitempty"`
	// LateIn is that of a written entry. Its value may then have writes of the next step already.
	LateIn int `json:"late_in,omitempty"`

	// Label is set if the state has a part with the value. It has the form of the label of a tensor.
	Label string `json:"label,omitempty"`
	// Tensor is the index of the constant whose value from the start of the call that part replaces.
	Tensor    *int `json:"tensor,omitempty"`
	IsRebound bool `json:"rebound,omitempty"`
}

// records returns the same on all peers, and a function that writes each part.
func (l watchlist) records() (records []writeRecord, parts []func(io.Writer) error) {
	byID := func(a, b *watched) int { return cmp.Compare(a.id, b.id) }
	for _, w := range slices.SortedFunc(slices.Values(l), byID) {
		record := writeRecord{ID: w.id, IsWritten: w.isWritten, IsInput: w.isDemoted}
		if w.isWritten {
			record.LateIn = w.lateIn
		}
		if w.hasValueInState() {
			record.Label = w.name
			record.IsRebound = w.isRebound
			if w.tensor != nil {
				record.Tensor = &w.tensor.number
			}
			parts = append(parts, w.start.elements.Write)
		}

		if record.IsWritten || record.IsInput || record.Label != "" {
			records = append(records, record)
		}
	}
	return records, parts
}

// load gives the entries their saved values. It passes over records of graphs that this program has not built.
func (l watchlist) load(saved *savedState) error {
	for i, record := range saved.Writes {
		w := l.withID(record.ID)
		if w == nil || record.Label == "" {
			continue
		}
		if w.name != record.Label || !w.set(saved.written[i], record.IsRebound) {
			return refuse("this program has %s in place of %s %s", w.name, record.Label, elsewhere)
		}

		w.isInput = false
		w.isSaved = true
		w.takeStart()
	}
	return nil
}

// install is load, after which this peer knows of the same writes as the state. isOtherStep is set if the state has
// nothing from the runs of the body so far.
func (l watchlist) install(saved *savedState, isOtherStep bool) error {
	if err := l.load(saved); err != nil {
		return err
	}

	for _, w := range l {
		record := saved.recordOf(w.id)
		w.isWritten = record.IsWritten
		w.isSaved = record.Label != "" && !record.IsWritten
		w.isRebound = record.IsRebound
		w.isDemoted = record.IsInput
		w.isContested = false
		if isOtherStep || record.IsWritten {
			w.lateIn = record.LateIn
		}
		if record.IsInput {
			w.becomeInput()
		}
	}
	l.takeStarts()
	return nil
}

// recordOf returns the zero value if the state has no such record.
func (s *savedState) recordOf(id string) writeRecord {
	if at := slices.IndexFunc(s.Writes, func(r writeRecord) bool { return r.ID == id }); at >= 0 {
		return s.Writes[at]
	}
	return writeRecord{}
}
