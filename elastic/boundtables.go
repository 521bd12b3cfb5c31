package elastic

import (
	"context"

	"github.com/ringrun/ringrun/elastic/internal/bound"
	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
)

// boundTables holds what the Bounds of a group have learned about each peer, across views and restarts.
//
// The tables are not part of the State, since they may differ between peers: a newcomer knows less about the others
// than they do. A checkpoint stores those of its writer. When a run resumes, the peer whose state all get also hands
// out the tables of its checkpoint, because other hosts may have older checkpoints or none.
type boundTables struct {
	noHooks

	peers  []string      // the IDs of the view, by rank
	rank   int           // of this peer
	tables []bound.Table // one for each Bound, in the order of NewBound
	bounds int           // calls of NewBound so far; a checkpoint may have brought more tables

	resumed *resumedBounds // of the checkpoint that this peer's state comes from; may be nil
	offered *resumedBounds // by the source of the state, while the state is being transferred
}

// resumedBounds is the encoded tables of a checkpoint. They hold until the next step is committed.
type resumedBounds struct {
	Steps  uint64
	Tables [][]byte
}

// add returns the number of the table for a new Bound.
func (b *boundTables) add() int {
	if b.bounds == len(b.tables) {
		b.tables = append(b.tables, make(bound.Table, len(b.peers)))
	}
	b.bounds++
	return b.bounds - 1
}

func (b *boundTables) fillCheckpoint(h *checkpoint.Header) {
	for _, t := range b.tables {
		h.Bounds = append(h.Bounds, t.Encode())
	}
}

func (b *boundTables) readCheckpoint(h checkpoint.Header) {
	b.resumed = &resumedBounds{Steps: h.Steps, Tables: h.Bounds}
}

func (b *boundTables) fillStatus(_ *generation, s *status) {
	if b.resumed != nil && b.resumed.Steps == s.Steps {
		s.Bounds = b.resumed
	}
}

func (b *boundTables) readStatuses(_ *generation, all []status, p plan) error {
	b.offered = all[p.Source].Bounds
	return nil
}

// afterSync gives every table the ranks of the new view.
func (b *boundTables) afterSync(_ context.Context, gen *generation, _ []status, _ bool) error {
	peers := ids(gen.view)
	for i, t := range b.tables {
		b.tables[i] = t.Reorder(b.peers, peers)
	}
	b.peers = peers
	b.rank = gen.rank

	b.resumed = b.offered
	if b.resumed == nil {
		return nil
	}
	for i, encoded := range b.resumed.Tables {
		if i == len(b.tables) {
			b.tables = append(b.tables, nil)
		}
		b.tables[i] = bound.DecodeTable(encoded).Resume(len(peers))
	}
	return nil
}
