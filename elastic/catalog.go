package elastic

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
	"github.com/ringrun/ringrun/elastic/internal/preprocessing"
)

// This file lets a tool read the weights in a checkpoint without the program that wrote it. A saved state has the
// form that training needs. The catalogs in the checkpoint's header map it to the tensors that the user knows. They
// play no part in resuming, so they may differ between peers and between releases.

// Cataloged is for adapters: it is a State that describes its models in each checkpoint.
type Cataloged interface {
	State

	// Catalogs returns a Catalog for each model in what Save writes now. A Catalog without entries stands for the
	// model's values as they are stored.
	Catalogs() ([]Catalog, error)
}

// Catalog is for adapters: it lists the tensors of one model as a model file would have them.
type Catalog struct {
	// Entries are the tensors.
	Entries []CatalogEntry `json:"entries,omitempty"`
	// Metadata is the metadata of the model file.
	Metadata map[string]string `json:"metadata,omitempty"`
}

// CatalogEntry is for adapters: it describes one tensor of a Catalog. One without elements needs no View.
type CatalogEntry struct {
	// Name is the name in a model file.
	Name string `json:"name"`
	// Type is the type of the elements, by its name in the safetensors format or in PyTorch.
	Type string `json:"type,omitempty"`
	// Shape lists the dimensions.
	Shape []int `json:"shape,omitempty"`
	// View locates the elements in the saved state.
	View *CatalogView `json:"view,omitempty"`
	// Watched is the key under which the annex of a PyTorch script has this buffer, once it has changed.
	Watched *int `json:"watched,omitempty"`
	// Omitted, if not empty, is the reason why the tensor cannot be exported.
	Omitted string `json:"omitted,omitempty"`
}

// CatalogView is for adapters: it selects elements from one value of a saved state. Tied weights have equal views.
type CatalogView struct {
	// Value is the index of the value among those of the model: its parameters, and then its batch norm statistics.
	Value int `json:"value"`
	// Type is the type of the stored elements. It is the type of the tensor, or a wider float.
	Type string `json:"type"`
	// Offset is the index of the first element.
	Offset int `json:"offset,omitempty"`
	// Strides are the distances between elements in each dimension. By default the order is row-major.
	Strides []int `json:"strides,omitempty"`
	// MayBeBlank is set for a constant that may stay at its site. The state then has only NaNs, or bytes of 0xFF.
	MayBeBlank bool `json:"may_be_blank,omitempty"`
}

// CatalogsOf is for adapters: it returns the catalogs of a State, or nil if it is not Cataloged.
func CatalogsOf(s State) ([]Catalog, error) {
	if c, ok := s.(Cataloged); ok {
		return c.Catalogs()
	}
	return nil, nil
}

// encodeCatalogs returns the value of checkpoint.Header.Catalogs.
func encodeCatalogs(s State) (json.RawMessage, error) {
	catalogs, err := CatalogsOf(s)
	if err != nil {
		return nil, err
	}
	if catalogs = withMissingScaling(catalogs); len(catalogs) == 0 {
		return nil, nil
	}

	encoded, err := json.Marshal(catalogs)
	if len(encoded) > checkpoint.MaxCatalogs {
		return nil, fmt.Errorf("their description has %d bytes, but the limit is %d", len(encoded), checkpoint.MaxCatalogs)
	}
	return encoded, err
}

// withMissingScaling marks the models of a program that uses scaled data, so that a server refuses their exported weights.
func withMissingScaling(catalogs []Catalog) []Catalog {
	mark := func(metadata map[string]string) map[string]string {
		return preprocessing.Process.MarkMissing(maps.Clone(metadata), "it was exported from a checkpoint")
	}
	if metadata := mark(nil); len(catalogs) == 0 && metadata != nil {
		return []Catalog{{Metadata: metadata}}
	}

	catalogs = slices.Clone(catalogs)
	for i := range catalogs {
		catalogs[i].Metadata = mark(catalogs[i].Metadata)
	}
	return catalogs
}

// CheckpointFile is for tools: it is an open checkpoint whose checksum is right.
type CheckpointFile struct {
	// Path is the name of the file.
	Path string
	// Size is its size in bytes.
	Size int64
	// Steps counts the steps of the optimizer, including local ones.
	Steps uint64
	// HasRounds is set if the peers have taken local steps.
	HasRounds bool
	// Digest is the argument of Group.SetDigest.
	Digest []byte
	// Catalogs describes the models in State. It is empty in files up to version 0.4.0.
	Catalogs []Catalog
	// State reads what State.Save has written.
	State *io.SectionReader
	// Annex is the result of Annexed.SaveAnnex.
	Annex []byte
	// Skipped has an error for each newer file of the directory that is damaged.
	Skipped []error

	file io.Closer
}

// IsCheckpoint is for tools: it reports whether path is a file that begins like a checkpoint, or a directory with
// checkpoints.
func IsCheckpoint(path string) bool { return checkpoint.IsAt(path) }

// OpenCheckpoint is for tools: it opens a checkpoint, or the intact one with the most steps in a directory.
func OpenCheckpoint(path string) (*CheckpointFile, error) {
	f, skipped, err := checkpoint.OpenNewest(path)
	if err != nil {
		return nil, err
	}

	c := &CheckpointFile{Path: f.Path, Size: f.Size, Steps: f.Steps, Digest: f.Digest, Skipped: skipped, file: f}
	if err := c.read(f); err != nil {
		f.Close()
		return nil, fmt.Errorf("%s: %w", f.Path, err)
	}
	return c, nil
}

// Close closes the file.
func (c *CheckpointFile) Close() error { return c.file.Close() }

// read decodes the catalogs, and finds the State behind the progress record and the annex.
func (c *CheckpointFile) read(f *checkpoint.File) error {
	if len(f.Catalogs) > 0 {
		if err := json.Unmarshal(f.Catalogs, &c.Catalogs); err != nil {
			return fmt.Errorf("the description of its tensors: %w", err)
		}
	}

	p, annex, err := readCheckpointHead(f.Saved)
	if err != nil {
		return err
	}
	c.Annex = annex
	if p.Ledger != nil {
		c.HasRounds = p.Ledger.Own > 0
		c.Steps += p.Ledger.Own
	}

	start, err := f.Saved.Seek(0, io.SeekCurrent)
	c.State = io.NewSectionReader(f.Saved, start, f.Saved.Size()-start)
	return err
}
