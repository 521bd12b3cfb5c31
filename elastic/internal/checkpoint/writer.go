package checkpoint

import (
	"cmp"
	"errors"
	"io"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"
)

// This file writes checkpoints. Between two steps the training goroutine calls Writer.Begin, which copies the
// state into memory (Copy). Another goroutine writes the copy to a temporary file, syncs and renames it, and
// removes old checkpoints of the same lineage (training), while training continues.

// The end of a run waits for a checkpoint for endTimeout, plus the time that a slow disk needs for its size.
const (
	endTimeout      = 30 * time.Second
	slowDiskPerByte = time.Second / 5e6
)

var errDiskSlow = errors.New("elastic: the disk is still writing")

// A Config is elastic.Checkpoint, with the defaults filled in.
type Config struct {
	Dir      string
	Every    uint64
	Interval time.Duration
	Keep     int
	Anew     bool
	Anyway   bool
}

// A Writer writes a peer's checkpoints, and restores from them. Its methods are for the training goroutine. The
// copy belongs to the writing goroutine until busy is closed.
type Writer struct {
	Config
	Told   []string // see Header
	Logger *zap.Logger
	Wrote  func(steps uint64, path string, err error)         // called after each write
	Write  func(c *Copy, dir string) (path string, err error) // Copy.Save; tests replace it

	wrote atomic.Uint64 // steps in the newest checkpoint that is on disk
	last  uint64        // steps in the checkpoint that was last begun or restored
	at    time.Time     // when the last checkpoint was begun
	bytes int64         // in its state
	busy  chan struct{} // closed when the write under way has ended
	spare [][]byte      // buffers of the last copy, for reuse; not valid during a write

	failure error // of the last write; not valid during a write
	failed  *Copy // its copy, which shares spare

	named string        // the file of the checkpoint that was last begun or restored
	noted chan struct{} // closed when the last note is written; nil: there was none

	hasMemory bool         // a copy was made, or Preallocate has acted
	reserving *reservation // may be nil
}

// NewWriter returns a Writer that calls wrote after each write, whether it succeeded or not.
func NewWriter(c Config, l *zap.Logger, wrote func(steps uint64, path string, err error)) *Writer {
	k := &Writer{Config: c, Logger: l, Wrote: wrote, Write: (*Copy).Save, at: time.Now(), busy: make(chan struct{})}
	close(k.busy)
	return k
}

// Join gives a Writer without a folder the Config of other peers on its host.
func (k *Writer) Join(c Config) error {
	if _, err := os.Stat(c.Dir); err != nil { // this process may see another file system
		return err
	}
	if err := writable(c.Dir); err != nil {
		return err
	}
	k.Config = c
	return nil
}

// Due reports whether to write a checkpoint after this many steps. While the previous write is under way it is
// false; the checkpoint is then due after a later step.
func (k *Writer) Due(steps uint64) bool {
	if k.Dir == "" {
		return false
	}
	return k.Every > 0 && steps/k.Every > k.last/k.Every && !k.Writing() || k.Overdue()
}

// Overdue reports whether a checkpoint is due by Interval.
func (k *Writer) Overdue() bool {
	return k.Dir != "" && k.Interval > 0 && time.Since(k.at) >= k.Interval && !k.Writing()
}

// Next returns the first step number above steps at which a checkpoint is due by Every; 0: there is none.
func (k *Writer) Next(steps uint64) uint64 {
	if k.Dir == "" || k.Every == 0 {
		return 0
	}
	return (steps/k.Every + 1) * k.Every
}

// Last returns the steps in the newest checkpoint that this peer has begun to write, or
// has restored; 0: there is none.
func (k *Writer) Last() uint64 { return k.last }

// Written returns the steps in the newest checkpoint that is on disk, as far as this peer
// knows; 0: there is none. It may be called from any goroutine.
func (k *Writer) Written() uint64 { return k.wrote.Load() }

// Writing reports whether a write is under way.
func (k *Writer) Writing() bool {
	select {
	case <-k.busy:
		return false
	default:
		return true
	}
}

// Begin copies the state by calling save, and starts to write the copy in the background. It fills in Bytes and
// Told of the header.
func (k *Writer) Begin(h Header, save func(w io.Writer) error) error {
	began, steps := time.Now(), h.Steps
	k.last, k.at = steps, began
	k.named = h.name()
	h.Told = k.Told
	k.takeReserved()
	k.hasMemory = true
	k.failed = nil
	c := &Copy{header: h, spare: k.spare}
	if err := save(c); err != nil {
		return err
	}
	pause := time.Since(began)
	k.spare = nil
	k.bytes = c.header.Bytes
	k.busy = make(chan struct{})
	go func() {
		defer close(k.busy)
		path, err := k.save(c)
		k.Wrote(steps, path, err)
		k.failure = err
		if err != nil {
			k.failed = c
			k.Logger.Warn("cannot write a checkpoint", zap.Uint64("steps", steps), zap.Error(err))
		} else {
			k.wrote.Store(steps)
			k.Logger.Info("checkpoint", zap.String("file", path), zap.Int64("bytes", c.header.Bytes),
				zap.Duration("pause", pause), zap.Duration("took", time.Since(began)))
		}
		k.spare = c.pieces
	}()
	return nil
}

// Wait waits for the write under way.
func (k *Writer) Wait() error {
	k.takeReserved()
	timeout := time.After(endTimeout + time.Duration(k.bytes)*slowDiskPerByte)
	for _, written := range []chan struct{}{k.busy, cmp.Or(k.noted, k.busy)} {
		select {
		case <-written:
		case <-timeout:
			return errDiskSlow
		}
	}
	return nil
}

// Failure returns the error of the last write, which must have ended.
func (k *Writer) Failure() error { return k.failure }

// Rescue writes the copy whose write has failed into another folder.
func (k *Writer) Rescue(dir string) (path string, err error) {
	if k.Writing() || k.failed == nil {
		return "", errors.New("there is no copy of the state")
	}
	removeAbandoned(dir)
	return k.failed.Save(dir)
}

// save writes a checkpoint and removes old ones. If the disk is full, it makes room and tries again.
func (k *Writer) save(c *Copy) (path string, err error) {
	_ = os.Remove(noteFile(k.Dir, c.header.name())) // an earlier run may have left one; Write reports a folder that fails
	if path, err = k.Write(c, k.Dir); full(err) {
		path, err = k.makeRoom(c, err)
	}
	if isGone(err) { // a faster host has taken the temporary file for that of a dead writer
		if later := overtaken(k.Dir, c.header); later != "" {
			return later, nil
		}
	}
	if err != nil {
		return "", err
	}

	if err := prune(k.Dir, c.header, k.Keep); err != nil {
		k.Logger.Warn("cannot remove old checkpoints", zap.Error(err))
	}
	return path, nil
}

func full(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// makeRoom deletes what dead writers have left, and then older checkpoints of this training, until the new one can be
// written. The newest intact one stays, so a disk needs room for two.
func (k *Writer) makeRoom(c *Copy, why error) (path string, err error) {
	if removeAbandoned(k.Dir) {
		if path, err = k.Write(c, k.Dir); !full(err) {
			return path, err
		}
	}

	for _, old := range dispensable(k.Dir, c.header) {
		if err := remove(old); err != nil {
			return "", err
		}
		if path, err = k.Write(c, k.Dir); !full(err) {
			k.Logger.Warn("the disk has no room for the requested number of checkpoints, so fewer are kept", zap.Int("keep", k.Keep))
			return path, err
		}
	}
	return "", why
}
