package elastic

import (
	"io"

	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
)

// An Heir is for adapters: it is a State that also resumes from the checkpoints of another kind of program. That may
// have described the same data by other Samples, so the Heir compares these itself.
//
// It may have no use for a part of such a checkpoint. So the file is also kept in the subdirectory inherited,
// from which the run removes nothing.
type Heir interface {
	Annexed

	// Inherits reports whether a checkpoint with this annex is of the other kind.
	Inherits(annex []byte) bool

	// Inherit is called in place of LoadAnnex for such a checkpoint.
	Inherit(annex []byte, from Legacy) error
}

// A Legacy is for adapters: it tells an Heir how far the program that wrote a checkpoint had come.
type Legacy struct {
	// Folder is the subdirectory in which the checkpoint is kept.
	Folder string `json:"folder"`
	// Steps is the number of its steps, in which each local step counts.
	Steps uint64 `json:"steps"`

	// Count is the number of its samples.
	Count int `json:"count"`
	// Batch is the size of its global batch.
	Batch int `json:"batch"`
	// Seed is the seed of its order of samples.
	Seed uint64 `json:"seed"`

	// Epoch is the epoch that it was in.
	Epoch int `json:"epoch"`
	// Cursor is the first position that no step had reached.
	Cursor int `json:"cursor"`
	// Left has the earlier positions that no step had consumed.
	Left []int `json:"left,omitempty"`
}

// inherits reports whether the State is the Heir of a checkpoint. It reads only the beginning.
func (r *replica) inherits(saved io.Reader) bool {
	heir, isHeir := r.state.(Heir)
	if !isHeir {
		return false
	}
	_, annex, err := readCheckpointHead(saved)
	return err == nil && heir.Inherits(annex)
}

// resumeAnnex loads the annex of a checkpoint.
func (r *replica) resumeAnnex(s Annexed, p progress, annex []byte) error {
	heir, isHeir := s.(Heir)
	r.hasInherited = isHeir && p.Ledger != nil && heir.Inherits(annex)
	if !r.hasInherited {
		return s.LoadAnnex(annex)
	}

	at := p.Ledger
	return heir.Inherit(annex, Legacy{
		Folder: checkpoint.InheritedFolder, Steps: p.Steps + at.Own,
		Count: at.Samples.Count, Batch: at.Samples.Batch, Seed: at.Samples.Seed,
		Epoch: at.Epoch, Cursor: at.Cursor, Left: at.Back,
	})
}
