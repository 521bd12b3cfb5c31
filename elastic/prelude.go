package elastic

import (
	"context"
	"errors"
	"slices"
)

// A prelude is the use of the ring before training, as for a first evaluation. The program has not named its samples
// yet, so no checkpoint can be chosen. The peers only compare their models and make their states equal. When training
// begins, they share the state again, as if they had not met.
type prelude struct {
	// active is set from the first use of the ring until training begins.
	active bool
	// metAs is the ID under which this peer has had the state of the others in the prelude.
	metAs string
	// missed is set once this peer knows that the others have begun to train.
	missed bool
}

// errBegun reports to a peer in its prelude that the others have begun to train. These wait for it.
var errBegun = errors.New("elastic: the other peers have begun to train")

// endPrelude is called when the program begins to train.
func (m *member) endPrelude() {
	if !m.prelude.active {
		return
	}

	m.prelude.active = false
	m.prelude.missed = false
	if gen := m.current(); gen != nil {
		gen.stateSynced = false
	}
}

// checkPrelude returns an error if some peers are in their prelude, and others are not.
func (m *member) checkPrelude(all []status) error {
	switch {
	case !slices.ContainsFunc(all, func(s status) bool { return s.Prelude != m.prelude.active }):
		return nil
	case m.prelude.active:
		m.prelude.missed = true
		return errBegun
	}
	return errNotYet
}

// met ends member.syncState in the prelude.
func (m *member) met(ctx context.Context, gen *generation, all []status) error {
	mine := all[gen.rank]
	m.prelude.metAs = mine.ID
	m.common.Store(&common{ID: mine.ID, Processor: mine.Processor, Alike: m.cfg.alikeEnv(), Prelude: true, mustMatch: mine.mustMatch})
	m.excluded.Store(false)
	return m.attend(ctx, gen, all)
}

// syncAgain undoes a Sync before the first step: this peer looks for a checkpoint again, and the peers then share the
// state anew, as after a prelude.
func (m *member) syncAgain() {
	m.prelude.metAs = m.syncedID
	m.syncedID = ""
	m.current().stateSynced = false

	m.disk.folder.Release(false)
	m.disk.folder = nil
	m.disk.locked = false
	m.disk.restored = false
	m.disk.isPostponed = false
}
