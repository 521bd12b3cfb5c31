package adapter

import (
	"errors"
	"slices"

	"github.com/ringrun/ringrun/elastic/internal/host"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// A BlockUpdater is a Sharer whose tensors lie in this process, and whose optimizer treats each element by itself.
type BlockUpdater interface {
	Sharer

	// BeginUpdate changes no weight. It returns nil if the update that Pass was given must make this step. If sound is
	// true, no mean of a tensor is NaN or above 2^60 in magnitude.
	BeginUpdate(mean func(i int) array.Array, sound bool) BlockUpdate
}

// A BlockUpdate is a step of an optimizer, in parts. It may be dropped before the first Apply.
type BlockUpdate interface {
	// Arrays returns the weights of parameter i, and the optimizer's state of it. Unused arrays are empty.
	Arrays(i int) [3][]byte
	// Signature is equal on peers whose Apply does the same.
	Signature() uint64
	// Apply updates a range of these arrays, or a copy of it, that begins at an offset in bytes.
	Apply(i, offset int, arrays [3][]byte)
	// End counts the step, and zeroes the framework's gradients.
	End()
}

// update makes the update of a step with the team, or else calls alone.
func (h *Host) update(alone func() error) error {
	team := h.peer.Team()
	if team == nil {
		return alone()
	}

	team.Steps++
	if h.adapter.nonFinite.is { // the update may have to be undone
		h.peer.EndTeam()
	}
	updater, inGo := h.adapter.framework.(BlockUpdater)
	if !inGo {
		return alone()
	}
	if !h.adapter.nonFinite.is && h.updateBlocks(updater) {
		return nil
	}

	h.peer.EndTeam()
	if gs := h.adapter.gradients; h.HasMeans() {
		for _, p := range gs.slots {
			gs.each[p.param].grad.CopyFrom(gs.means().at(p))
		}
	}
	return alone()
}

// updateBlocks reports whether it has made the update. Otherwise it has changed nothing.
func (h *Host) updateBlocks(updater BlockUpdater) bool {
	u := updater.BeginUpdate(h.mean, h.sound())
	if u == nil {
		return false
	}
	tensors, err := h.tensors(u)
	if err != nil {
		h.peer.Object(err.Error())
		return false
	}

	h.peer.Update(tensors, u.Signature(), func(i, offset int, arrays host.Arrays) { u.Apply(i, offset, arrays) })
	u.End()
	return true
}

var errTied = errors.New("two parameters, or their gradients, share their memory")

// tensors returns the memory of the model. Parameters that overlap would have to be updated one after the other.
func (h *Host) tensors(u BlockUpdate) (host.Tensors, error) {
	a := h.adapter
	tensors := host.Tensors{Trained: make([]host.Arrays, len(a.Params)), Frozen: make([]host.Arrays, len(a.Frozen))}
	for i := range a.Params {
		tensors.Trained[i] = u.Arrays(i)
	}
	for i := range a.Frozen {
		weights, err := a.framework.Weights(len(a.Params) + i)
		if err != nil {
			return tensors, err
		}
		tensors.Frozen[i][0] = weights.Bytes()
	}
	if h.checked == h.peer.Team() {
		return tensors, nil
	}

	var all [][]byte
	for _, arrays := range slices.Concat(tensors.Trained, tensors.Frozen) {
		all = append(all, arrays[0])
	}
	for i := range a.Params {
		all = append(all, a.gradients.each[i].grad.Bytes())
	}
	if host.Overlap(all) {
		return tensors, errTied
	}
	h.checked = h.peer.Team()
	return tensors, nil
}
