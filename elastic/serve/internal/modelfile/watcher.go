// Package modelfile notices changes of a model file, and reads consistent copies of it while other programs write it.
package modelfile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/zeebo/xxh3"
)

// ErrChanging reports that a file was being written while it was read.
var ErrChanging = errors.New("the file changed while it was being read")

// A file with the same identity, size and modification time may still have other contents. So the contents are
// compared too, with pauses that are pauseFactor times as long as a comparison.
const pauseFactor = 200

// A Watcher follows the model at Path. It is not safe for concurrent use.
type Watcher struct {
	Path string

	// info and checksum describe the contents that Read last returned. info is nil if Read has failed since.
	info     os.FileInfo
	checksum xxh3.Uint128

	nextComparison time.Time
}

// Changed reports whether the model may differ from the result of the last Read.
func (w *Watcher) Changed() bool {
	info, err := os.Stat(w.Path)
	if err != nil || w.info == nil {
		return true
	}
	if !os.SameFile(info, w.info) || info.Size() != w.info.Size() || !info.ModTime().Equal(w.info.ModTime()) {
		return true
	}
	if time.Now().Before(w.nextComparison) {
		return false
	}

	src, err := open(w.Path)
	if err != nil {
		return true
	}
	defer src.close()
	return !w.matches(src)
}

// Read returns the contents of the model, provided that they are still the same after the time settle.
// It keeps a single file open meanwhile, so renaming another file over it is not a change.
func (w *Watcher) Read(ctx context.Context, settle time.Duration) ([]byte, error) {
	w.info = nil
	src, err := open(w.Path)
	if err != nil {
		return nil, err
	}
	defer src.close()

	contents := bytes.NewBuffer(make([]byte, 0, src.info.Size()+bytes.MinRead))
	if err := src.copyTo(contents); err != nil {
		return nil, err
	}
	w.checksum = xxh3.Hash128(contents.Bytes())

	select {
	case <-time.After(settle):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if !w.matches(src) {
		return nil, fmt.Errorf("%s: %w", w.Path, ErrChanging)
	}

	w.info = src.info
	return contents.Bytes(), nil
}

// matches reports whether src is readable and has w.checksum. It also schedules the next comparison.
func (w *Watcher) matches(src *source) bool {
	began := time.Now()
	hash := xxh3.New()
	err := src.copyTo(hash)

	w.nextComparison = time.Now().Add(pauseFactor * time.Since(began))
	return err == nil && hash.Sum128() == w.checksum
}
