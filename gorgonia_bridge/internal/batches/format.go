package batches

import (
	"cmp"
	"encoding/json"
	"io"

	"github.com/ringrun/ringrun/elastic/loop/state"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// In the format of a state, each field after the version is in pieces, as package state describes. The header lists them.
//
//	+--------+---------+------------------+-------------+-------------+--------------------+--------+---------+
//	| "RRSR" | version | ringHeader, JSON | each tensor | each solver | each kept variable | others | CRC-32C |
//	+--------+---------+------------------+-------------+-------------+--------------------+--------+---------+
//
// The others are the gradients that have accumulated, the kept variables from the start of the epoch, and the outer optimizer
// of local steps. Package saved of the ringrun command reads all that comes before them, in both versions.
const (
	ringMagic   = "RRSR"
	ringVersion = 2
)

// A ringHeader has a label and a record for each tensor, and a name and a record for each kept variable.
type ringHeader struct {
	ringPosition

	Labels      []string        `json:"tensors"`
	ColumnMajor []int           `json:"column_major,omitempty"`
	Records     []savedVariable `json:"records"`
	Solvers     []savedSolver   `json:"solvers"`
	Names       []string        `json:"variables,omitempty"`
	Kept        []savedKept     `json:"kept,omitempty"`
	KeptAtEpoch []savedKept     `json:"kept_at_epoch,omitempty"`

	Outer   savedOuter `json:"outer,omitzero"`
	Replays []epochID  `json:"replays,omitempty"`
	Old     *oldState  `json:"old,omitempty"`
}

func (s *savedState) encode(w io.Writer) error {
	header := ringHeader{
		ringPosition: s.ringPosition, Records: s.variables, Solvers: s.solvers, Kept: s.kept, KeptAtEpoch: s.keptAtEpoch,
		Outer: s.outer, Replays: s.replays, Old: s.old,
	}
	parts := []func(io.Writer) error{func(w io.Writer) error { return json.NewEncoder(w).Encode(header) }}

	for i, v := range s.variables {
		header.Labels = append(header.Labels, v.label)
		if v.IsColumnMajor {
			header.ColumnMajor = append(header.ColumnMajor, i)
		}
		parts = append(parts, v.elements.writeTo)
	}
	for _, solver := range s.solvers {
		parts = append(parts, solver.writeTo)
	}
	for _, k := range s.kept {
		header.Names = append(header.Names, k.Name)
		parts = append(parts, graph.WriterOf(k.encoded))
	}
	for _, v := range s.variables {
		if v.HasGradient {
			parts = append(parts, v.gradient.writeTo)
		}
	}
	for _, k := range s.keptAtEpoch {
		parts = append(parts, graph.WriterOf(k.encoded))
	}
	parts = append(parts, s.outer.encoded.writeTo)

	e := state.NewEncoder(w, ringMagic, ringVersion)
	even := evenWriter{buffer: make([]byte, 0, pieceBytes)}
	var err error
	for _, write := range parts {
		err = cmp.Or(err, e.Pieces(func(w io.Writer) error {
			even.to = w
			return cmp.Or(write(&even), even.flush())
		}))
	}
	return cmp.Or(err, e.Close())
}

// pieceBytes is the length of a piece in package state.
const pieceBytes = 64 << 10

// An evenWriter passes on full pieces only. So a state has the same bytes whether its parts come from the program or from a
// state that was loaded.
type evenWriter struct {
	to     io.Writer
	buffer []byte
}

func (w *evenWriter) Write(b []byte) (written int, err error) {
	for rest := b; len(rest) > 0 && err == nil; {
		if whole := len(rest) / pieceBytes * pieceBytes; len(w.buffer) == 0 && whole > 0 {
			_, err = w.to.Write(rest[:whole])
			rest = rest[whole:]
			continue
		}

		n := min(len(rest), pieceBytes-len(w.buffer))
		w.buffer = append(w.buffer, rest[:n]...)
		rest = rest[n:]
		if len(w.buffer) == pieceBytes {
			err = w.flush()
		}
	}
	return len(b), err
}

func (w *evenWriter) flush() error {
	_, err := w.to.Write(w.buffer)
	w.buffer = w.buffer[:0]
	return err
}

func decodeState(r io.Reader) (*savedState, error) {
	d := state.NewDecoder(r, "bridge", graph.ErrState)
	magic := make([]byte, len(ringMagic))
	if d.Bytes(magic); string(magic) != ringMagic {
		d.Fail("it begins with %q, expected %q: it was not saved by a loop over Batches", magic, ringMagic)
	}

	var saved *savedState
	switch version := d.Uint(2); version {
	case 1:
		saved = decodeVersion1(d)
	case ringVersion:
		saved = decodeVersion2(d)
	default:
		d.Fail("it has format version %d, but this build reads up to version %d", version, ringVersion)
	}
	if err := d.Close(); err != nil {
		return nil, err
	}

	if saved.Next < 0 || saved.Next > saved.Batches || (saved.Break != nil && (saved.Break.Next < 0 || saved.Break.Next > saved.Batches)) {
		d.Fail("it is at batch %d of %d", saved.Next, saved.Batches)
	}
	if saved.Epoch.Loop < 0 || saved.Epoch.Loop > len(saved.Loops) || saved.Epoch.Number < 0 {
		d.Fail("it is in epoch %d of loop %d, but has %d loops", saved.Epoch.Number, saved.Epoch.Loop, len(saved.Loops))
	}
	return saved, d.Err()
}

func decodeVersion2(d *state.Decoder) *savedState {
	var h ringHeader
	if err := json.Unmarshal(d.Pieces(), &h); err != nil {
		d.Fail("its header: %v", err)
	}
	if len(h.Labels) != len(h.Records) {
		d.Fail("it has %d tensors, but %d records of them", len(h.Labels), len(h.Records))
		return nil
	}

	s := &savedState{
		ringPosition: h.ringPosition, variables: h.Records, solvers: h.Solvers, kept: h.Kept, keptAtEpoch: h.KeptAtEpoch,
		outer: h.Outer, replays: h.Replays, old: h.Old,
	}
	for i := range s.variables {
		s.variables[i].label, s.variables[i].elements = h.Labels[i], d.EachPiece()
	}
	for i := range s.solvers {
		s.solvers[i].encoded = d.EachPiece()
	}
	for i := range s.kept {
		s.kept[i].encoded = d.Pieces()
	}
	for i, v := range s.variables {
		if v.HasGradient {
			s.variables[i].gradient = d.EachPiece()
		}
	}
	for i := range s.keptAtEpoch {
		s.keptAtEpoch[i].encoded = d.Pieces()
	}
	s.outer.encoded = d.EachPiece()
	return s
}
