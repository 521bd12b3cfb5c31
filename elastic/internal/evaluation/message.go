package evaluation

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
)

// A Message is what a peer sends to all others in a round, as JSON.
type Message struct {
	// Wants is the sum that the sender's program waits for, or nil.
	Wants *Key `json:",omitempty"`
	// About is the sum to which Agreed and Own belong.
	About *Key `json:",omitempty"`
	// Agreed is the sender's total so far. It is sent once in a session.
	Agreed Part `json:",omitzero"`
	// Own is what the sender has computed since.
	Own Part `json:",omitzero"`
	// Changes is set if the sender needs another ring after this round, because a peer joins or leaves.
	Changes bool `json:",omitempty"`
}

// Encode returns the message as it is sent.
func (m Message) Encode() []byte {
	b, err := json.Marshal(m)
	if err != nil {
		panic(err) // strings and integers
	}
	return b
}

// Parse decodes and validates the message of another peer.
func Parse(b []byte) (Message, error) {
	var m Message
	if err := json.Unmarshal(b, &m); err != nil {
		return Message{}, err
	}

	for _, k := range []*Key{m.Wants, m.About} {
		if k != nil && (k.Count < 1 || k.Batch < 1) {
			return Message{}, fmt.Errorf("the message describes an evaluation of %d samples in batches of %d, but both must be at least 1", k.Count, k.Batch)
		}
	}

	batches := 0
	if m.About != nil {
		batches = m.About.batches()
	}
	if !m.Agreed.Batches.valid(batches) || !m.Own.Batches.valid(batches) {
		return Message{}, errors.New("its batches are out of order or out of range")
	}
	return m, nil
}

// A Part is the sum of the results of some batches.
type Part struct {
	Batches Spans
	Result
}

// A Result is what a program computes for a batch, or a sum of such results.
type Result struct {
	Sums Floats
	// Shape tells the program how to interpret Sums. It must be the same for all batches.
	Shape string `json:",omitempty"`
}

// add adds a part with other batches. It does not write to the slices of either.
func (p *Part) add(q Part) error {
	if len(q.Batches) == 0 {
		return nil
	}
	if len(p.Batches) > 0 && (len(p.Sums) != len(q.Sums) || p.Shape != q.Shape) {
		return fmt.Errorf("one batch gives %v, and another %v: the results of all batches must have the same shape", p.Result, q.Result)
	}

	sums := slices.Clone(q.Sums)
	if len(p.Batches) > 0 {
		for i, x := range p.Sums {
			sums[i] += x
		}
	}
	*p = Part{Batches: p.Batches.union(q.Batches), Result: Result{Sums: sums, Shape: q.Shape}}
	return nil
}

// String describes the shape of a result.
func (r Result) String() string {
	if r.Shape == "" {
		return fmt.Sprintf("%d numbers", len(r.Sums))
	}
	return fmt.Sprintf("%d numbers as %.200s", len(r.Sums), r.Shape)
}

// Floats travel as their bytes in base 64, since JSON has no NaN and no infinity.
type Floats []float64

// MarshalText implements encoding.TextMarshaler.
func (f Floats) MarshalText() ([]byte, error) {
	raw, err := binary.Append(nil, binary.LittleEndian, []float64(f))
	return base64.StdEncoding.AppendEncode(nil, raw), err
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (f *Floats) UnmarshalText(text []byte) error {
	raw, err := base64.StdEncoding.AppendDecode(nil, text)
	if err != nil {
		return err
	}
	*f = make(Floats, len(raw)/8)
	_, err = binary.Decode(raw, binary.LittleEndian, []float64(*f))
	return err
}
