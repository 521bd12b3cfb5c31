package host

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"unsafe"
)

// Tensors is the memory of a Go program's model.
type Tensors struct {
	Trained []Arrays
	Frozen  []Arrays // only weights
}

// SizeFor returns the size of a file for a model with so many bytes of gradients, and of frozen weights.
func SizeFor(gradients, frozen int) Size {
	words := 8 * 2 * blocksIn(gradients) // the last block of a parameter may be short
	return Size{Means: gradients, Room: maxArrays*gradients + frozen + words + 2*pageBytes, RoomOfEach: slotBytes}
}

// A model is the part of a program's tensors that lies in a team's file: the whole pages of the large ones. Every peer
// updates the rest for itself.
type model struct {
	update
	tensors  []Arrays // trained, then frozen
	lengths  []int    // of each, the bytes of an array that are in the file
	overlays overlays
	pacer    pacer
}

var (
	errEnded    = errors.New("the peers of this host have stopped sharing the model")
	errReplaced = errors.New("the program replaces the tensors of its weights, or the optimizer's state")
	errWritten  = errors.New("the program changes weights itself")
	errUnlike   = errors.New("the peers' optimizers have different options")
	errLayout   = errors.New("the peers' tensors have different memory layouts")
	errDiffers  = errors.New("the peers have different weights")
	errNoPages  = errors.New("no large tensor begins at a page boundary in ordinary memory")
)

// Update updates all trained tensors, with the team if it can. signature is equal on peers whose apply does the same.
func (p *Peer) Update(tensors Tensors, signature uint64, apply ApplyFunc) {
	m := &p.model
	err := m.prepare(p.team, tensors)
	if err != nil && !errors.Is(err, errEnded) {
		p.Disturb(err.Error())
	}

	for param, arrays := range tensors.Trained {
		from := 0
		if err == nil {
			from = m.lengths[param]
		}
		for length := len(arrays[0]); from < length; from += BlockBytes {
			apply(param, from, arrays.part(from, min(from+BlockBytes, length)))
		}
	}
	if err != nil {
		return
	}

	if m.run(signature, apply) == unlike {
		p.Disturb(errUnlike.Error())
	}
	m.pacer.step()
}

// prepare makes sure that the program's tensors are those in the team's file.
func (m *model) prepare(t *Team, tensors Tensors) error {
	trained := len(tensors.Trained)
	switch {
	case m.team != t:
		return m.adopt(t, tensors)
	case !slices.EqualFunc(m.tensors[:trained], tensors.Trained, sameOrSmall),
		!slices.EqualFunc(m.tensors[trained:], tensors.Frozen, sameOrSmall):
		return errReplaced
	case m.overlays.written():
		return errWritten
	}
	return nil
}

func sameOrSmall(a, b Arrays) bool {
	return len(a[0]) <= BlockBytes || slices.EqualFunc(a[:], b[:], sameMemory)
}

func sameMemory(a, b []byte) bool { return len(a) == len(b) && addressOf(a) == addressOf(b) }

func addressOf(b []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(b))) }

// A placement is an array of the program, and its offset in the file.
type placement struct {
	own []byte
	at  int
}

// adopt moves the tensors into the file of a new team. Each member writes a part of it, and compares all.
func (m *model) adopt(t *Team, tensors Tensors) error {
	m.team = nil
	places, err := m.layOut(t, tensors)
	if err != nil {
		return err
	}

	signature, total := uint64(0), 0
	for _, length := range m.lengths {
		signature = 31*signature + uint64(length)
	}
	for _, p := range places {
		lo, hi := len(p.own)*t.Member/t.Members, len(p.own)*(t.Member+1)/t.Members
		if _, err := t.File.WriteAt(p.own[lo:hi], int64(p.at+lo)); err != nil {
			return fmt.Errorf("the system cannot share it (%w)", err)
		}
		total += len(p.own)
	}

	switch t.barrier(signature) {
	case ended:
		return errEnded
	case unlike:
		return errLayout
	}
	for _, p := range places {
		if !equal(p.own, t.memory[p.at:]) {
			return errDiffers
		}
	}

	if err := m.overlays.replace(t.File, places); err != nil {
		return fmt.Errorf("the system cannot share it (%w)", err)
	}
	m.team = t
	m.pacer.begin(total)
	return nil
}

// layOut divides the team's room: the slots, the arrays, and a word for each block.
func (m *model) layOut(t *Team, tensors Tensors) (places []placement, err error) {
	mayCover, err := m.overlays.coverable()
	if err != nil {
		return nil, fmt.Errorf("the system cannot share it (%w)", err)
	}

	m.tensors = slices.Concat(tensors.Trained, tensors.Frozen)
	m.lengths = make([]int, len(m.tensors))
	m.blocks = nil
	m.slotsAt = t.RoomAt
	at := roundUp(m.slotsAt+t.Members*slotBytes, pageBytes)

	for param, arrays := range m.tensors {
		length := len(arrays[0]) / pageBytes * pageBytes
		own := arrays.part(0, length)
		refused := slices.ContainsFunc(own[:], func(a []byte) bool { return len(a) > 0 && !mayCover(a) })
		if length <= BlockBytes || refused { // Go aligns only larger allocations to pages
			continue
		}

		var shared Arrays
		for i, a := range own {
			if len(a) > 0 {
				shared[i] = t.memory[at:][:length]
				places = append(places, placement{a, at})
				at += length
			}
		}

		m.lengths[param] = length
		for lo := 0; lo < length && param < len(tensors.Trained); lo += BlockBytes {
			hi := min(lo+BlockBytes, length)
			m.blocks = append(m.blocks, block{param, lo, shared.part(lo, hi), own.part(lo, hi)})
		}
	}

	m.wordsAt = at
	if len(places) == 0 {
		return nil, errNoPages
	}
	return places, nil
}

// equal reports whether b begins with a. It compares block by block, since a peer sends no heartbeat within one call.
func equal(a, b []byte) bool {
	for part := range slices.Chunk(a, BlockBytes) {
		if !bytes.HasPrefix(b, part) {
			return false
		}
		b = b[len(part):]
	}
	return true
}

func (m *model) release() {
	m.overlays.removeAll()
	m.update, m.tensors = update{}, nil
}

// Overlap reports whether any two arrays have memory in common.
func Overlap(arrays [][]byte) bool {
	arrays = slices.DeleteFunc(slices.Clone(arrays), func(a []byte) bool { return len(a) == 0 })
	slices.SortFunc(arrays, func(a, b []byte) int { return cmp.Compare(addressOf(a), addressOf(b)) })

	for i := 1; i < len(arrays); i++ {
		if addressOf(arrays[i-1])+uintptr(len(arrays[i-1])) > addressOf(arrays[i]) {
			return true
		}
	}
	return false
}
