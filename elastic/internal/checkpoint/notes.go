package checkpoint

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"go.uber.org/zap"
)

// A note holds what a program learns only after a checkpoint was taken, such as the inputs of the next step. It is a
// hidden file beside the checkpoint, so that this is never written twice. A checkpoint is complete without it.

const noteSuffix = ".next"

func noteFile(dir, checkpoint string) string { return filepath.Join(dir, "."+checkpoint+noteSuffix) }

// Annotate writes a note for the checkpoint that was last begun or restored, in the background.
func (k *Writer) Annotate(note []byte) {
	path := noteFile(k.Dir, k.named)
	checkpointWritten, earlier := k.busy, cmp.Or(k.noted, k.busy)
	noted := make(chan struct{})
	k.noted = noted

	go func() {
		defer close(noted)
		<-checkpointWritten
		<-earlier
		if err := os.WriteFile(path, note, 0o600); err != nil {
			k.Logger.Debug("checkpoint", zap.Error(err))
		}
	}()
}

// NoteOf returns the note of the checkpoint that Restore has loaded, or nil. A kill may have cut it short.
func (k *Writer) NoteOf(h Header) []byte {
	k.named = h.name()
	note, _ := os.ReadFile(noteFile(k.Dir, k.named)) // the last checkpoint of a run has none
	return note
}

// pruneNotes removes the notes of a lineage whose checkpoints are gone.
func pruneNotes(dir string, h Header) (err error) {
	notes, _ := filepath.Glob(noteFile(dir, h.Lineage.ID()+"-*.ckpt"))
	for _, note := range notes {
		checkpoint := strings.TrimSuffix(filepath.Base(note)[1:], noteSuffix)
		if _, statErr := os.Stat(filepath.Join(dir, checkpoint)); isGone(statErr) {
			err = errors.Join(err, remove(note))
		}
	}
	return err
}
