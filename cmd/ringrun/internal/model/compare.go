package model

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

// The comparison of two files. Bytes decide whether two tensors are equal, so that this holds for every type. Numbers
// are decoded only to describe a difference.

// A Difference describes a tensor that differs between the first file and another.
type Difference struct {
	Name     string  `json:"name"`
	First    string  `json:"first,omitempty"` // type and shape in the first file; "": missing
	Here     string  `json:"here,omitempty"`
	Elements int     `json:"elements,omitempty"` // how many differ, if the shapes are equal and that can be told
	Largest  float64 `json:"largest,omitempty"`  // the largest finite absolute difference
	Note     string  `json:"note,omitempty"`     // what Elements and Largest do not show
}

// A side is a weight and its file.
type side struct {
	weights.Weight
	file *safetensors.File
}

// A verdict is the result of comparing two tensors.
type verdict int

const (
	different verdict = iota
	converted         // a weight has the same numbers in another form
	identical
)

// compare returns the tensors that differ, and the weights that are only in another form, in the order of the first file.
// The comparison is exact, so -0 differs from 0.
func compare(first, here *safetensors.File) (differ, inOtherForm []Difference, err error) {
	firstWeights := weights.List(first)
	hereWeights := weights.List(here)
	partners := pair(firstWeights, hereWeights)

	paired := make(map[string]bool)
	for _, a := range firstWeights {
		d := Difference{Name: a.Name, First: typeAndShape(a)}
		b, there := partners[a.Name]
		if !there {
			differ = append(differ, d)
			continue
		}

		paired[b.Name] = true
		d.Here = typeAndShape(b)
		v, err := d.judge(side{a, first}, side{b, here})
		switch {
		case err != nil:
			return nil, nil, err
		case v == different:
			differ = append(differ, d)
		case v == converted:
			inOtherForm = append(inOtherForm, d)
		}
	}

	for _, b := range hereWeights {
		if !paired[b.Name] {
			differ = append(differ, Difference{Name: b.Name, Here: typeAndShape(b)})
		}
	}
	return differ, inOtherForm, nil
}

// pair returns the counterparts in here of the weights in first, by the names of the latter. Equal names come first.
// The name of a pruned weight may lack the suffix ".weight" that its counterpart has.
func pair(first, here []weights.Weight) map[string]weights.Weight {
	unpaired := make(map[string]weights.Weight)
	for _, b := range here {
		unpaired[b.Name] = b
	}

	partners := make(map[string]weights.Weight)
	take := func(a weights.Weight, name string) {
		b, there := unpaired[name]
		_, done := partners[a.Name]
		if there && !done {
			partners[a.Name] = b
			delete(unpaired, name)
		}
	}
	for _, a := range first {
		take(a, a.Name)
	}
	for _, a := range first {
		if isPruned(a) {
			take(a, a.Name+".weight")
		}
		short := strings.TrimSuffix(a.Name, ".weight")
		if isPruned(unpaired[short]) {
			take(a, short)
		}
	}
	return partners
}

// isPruned does not look at Form.Keep, which is 0 also if no element was kept.
func isPruned(w weights.Weight) bool { return isWeight(w) && w.Stored[0].Name != w.Name }

// judge compares two tensors, and describes in d how they differ.
func (d *Difference) judge(a, b side) (verdict, error) {
	if !slices.Equal(a.Shape, b.Shape) {
		return different, nil
	}
	same, err := storedAlike(a, b)
	if same || err != nil {
		return identical, err
	}
	if !a.hasNumbers() || !b.hasNumbers() {
		return different, d.measureBytes(a, b)
	}

	err = d.measureNumbers(a, b)
	if err != nil || d.Elements > 0 {
		return different, err
	}

	sameForm := a.Type == b.Type && isPruned(a.Weight) == isPruned(b.Weight)
	switch {
	case sameForm && len(a.Stored) == 1 && len(b.Stored) == 1: // NaNs whose bits the decoding does not keep apart
		return different, d.measureBytes(a, b)
	case sameForm:
		d.Note = "equal numbers, stored differently"
	case isWeight(a.Weight) && isWeight(b.Weight):
		d.Note = "equal numbers in another form"
		return converted, nil
	default:
		d.Note = "equal numbers of another type"
	}
	return different, nil
}

// hasNumbers reports whether reader returns the numbers that the tensor stands for.
func (s side) hasNumbers() bool {
	_, known := kinds[s.Type]
	return isWeight(s.Weight) || (known && !hasUnreadScales(s.Weight))
}

// storedAlike reports whether all tensors that a and b consist of have the same types, shapes and bytes.
func storedAlike(a, b side) (bool, error) {
	alike := slices.EqualFunc(a.Stored, b.Stored, func(x, y safetensors.Tensor) bool {
		sameRole := strings.TrimPrefix(x.Name, a.Name) == strings.TrimPrefix(y.Name, b.Name) || x.Name == y.Name
		return sameRole && x.Type == y.Type && slices.Equal(x.Shape, y.Shape)
	})
	if !alike {
		return false, nil
	}

	for i := range a.Stored {
		err := inPairedBytes(a, b, i, func(x, y []byte) bool {
			alike = bytes.Equal(x, y)
			return alike
		})
		if !alike || err != nil {
			return false, err
		}
	}
	return true, nil
}

// inPairedBytes calls do with corresponding chunks of the tensors Stored[i], until it returns false. They must be equally
// long. No element of a byte or more is split between two chunks.
func inPairedBytes(a, b side, i int, do func(x, y []byte) bool) error {
	readerA, err := a.file.Reader(a.Stored[i].Name)
	if err != nil {
		return err
	}
	readerB, err := b.file.Reader(b.Stored[i].Name)
	if err != nil {
		return err
	}

	const chunkBytes = 64 << 10
	var x, y bytes.Buffer
	for {
		x.Reset()
		y.Reset()
		if _, err := x.ReadFrom(io.LimitReader(readerA, chunkBytes)); err != nil {
			return err
		}
		if _, err := y.ReadFrom(io.LimitReader(readerB, chunkBytes)); err != nil {
			return err
		}
		if x.Len() == 0 || !do(x.Bytes(), y.Bytes()) {
			return nil
		}
	}
}

// measureBytes describes the difference of tensors whose numbers cannot be compared.
func (d *Difference) measureBytes(a, b side) error {
	if a.Type != b.Type || isPruned(a.Weight) || isPruned(b.Weight) {
		d.Note = "types that cannot be compared"
		return nil
	}

	unlikeBytes := 0
	err := inPairedBytes(a, b, 0, func(x, y []byte) bool {
		unlikeBytes += countUnlike(x, y, 8)
		d.Elements += countUnlike(x, y, elementBits(a.Type))
		return true
	})
	if unlikeBytes == 0 {
		d.Note = "equal bytes with other scales or zero points"
	} else {
		d.Note = fmt.Sprintf("unlike bytes: %s", grouped(int64(unlikeBytes)))
	}
	return err
}

// elementBits returns the size of an element, which is the first number in the name of its type, except in BOOL.
func elementBits(t safetensors.Type) int {
	bits := 8
	_, _ = fmt.Sscanf(strings.TrimLeft(string(t), "BCFIU"), "%2d", &bits)
	return bits
}

// countUnlike counts the elements of the given size that differ. It returns 0 for 6 bits, since the format does not say
// how such elements are packed.
func countUnlike(x, y []byte, bits int) (n int) {
	switch {
	case bits == 4:
		for i := range x {
			unlike := int(x[i] ^ y[i])
			n += min(unlike&0xf, 1) + min(unlike>>4, 1)
		}
	case bits%8 == 0:
		size := bits / 8
		for at := 0; at < len(x); at += size {
			if !bytes.Equal(x[at:at+size], y[at:at+size]) {
				n++
			}
		}
	}
	return n
}

// measureNumbers counts the elements that are not identical, and finds their largest distance.
func (d *Difference) measureNumbers(a, b side) error {
	readA, err := reader(a.file, a.Weight)
	if err != nil {
		return err
	}
	readB, err := reader(b.file, b.Weight)
	if err != nil {
		return err
	}

	var notFinite, signsOfZero int
	err = inChunks(a.Len(), func(n int) error {
		x, err := readA(n)
		if err != nil {
			return err
		}
		y, err := readB(n)
		if err != nil {
			return err
		}

		for i := range x {
			if x[i].identical(y[i]) {
				continue
			}
			d.Elements++
			switch {
			case !x[i].finite() || !y[i].finite():
				notFinite++
			case x[i] == y[i]:
				signsOfZero++
			default:
				d.Largest = max(d.Largest, min(x[i].distance(y[i]), math.MaxFloat64))
			}
		}
		return nil
	})

	var notes []string
	if notFinite > 0 {
		notes = append(notes, grouped(int64(notFinite))+" infinite or NaN")
	}
	if signsOfZero > 0 {
		notes = append(notes, grouped(int64(signsOfZero))+" in the sign of 0")
	}
	d.Note = strings.Join(notes, ", ")
	return err
}
