package checkpoint

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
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
		if err != nil {
			k.Logger.Warn("checkpoint", zap.Uint64("steps", steps), zap.Error(err))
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
	if err == nil {
		err = prune(k.Dir, c.header, k.Keep)
	}
	return path, err
}

func full(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// makeRoom deletes older checkpoints of this training, the oldest first, until the new one can be written. It
// overwrites the last of them only if the new one is no larger; meanwhile only the peers have the state.
func (k *Writer) makeRoom(c *Copy, why error) (path string, err error) {
	own, err := list(k.Dir)
	if err != nil {
		return "", err
	}
	lineage := c.header.Lineage.ID()
	own = slices.DeleteFunc(own, func(s stored) bool { return s.lineage != lineage || s.steps >= c.header.Steps })
	for ; len(own) > 1; own = own[:len(own)-1] {
		if err := remove(own[len(own)-1].path); err != nil {
			return "", err
		}
		if path, err = k.Write(c, k.Dir); !full(err) {
			k.Logger.Warn("the disk has no room for the requested number of checkpoints, so fewer are kept", zap.Int("keep", k.Keep), zap.Int("room", len(own)))
			return path, err
		}
	}
	if len(own) == 0 {
		return "", why
	}
	old, err := os.Stat(own[0].path)
	if err != nil || old.Size() < c.size() {
		return "", errors.Join(why, err)
	}
	k.Logger.Warn("the disk has room for one checkpoint: the new one overwrites it", zap.Int("keep", k.Keep), zap.String("file", own[0].path))
	return c.overwrite(own[0].path, k.Dir)
}

// stored is a checkpoint in a folder, as its file name describes it.
type stored struct {
	path    string
	lineage string
	steps   uint64
	begun   string // Lineage.Begun, once the header was read
}

// writable creates a folder if necessary, and returns an error if no file can be created in it.
func writable(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, ".try.*.tmp")
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}

// list returns the checkpoints in a folder, the most advanced first. A folder that
// does not exist has none.
func list(dir string) ([]stored, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	var all []stored
	for _, e := range entries {
		m := fileName.FindStringSubmatch(e.Name())
		if m == nil {
			continue
		}
		if steps, err := strconv.ParseUint(m[2], 10, 64); err == nil {
			all = append(all, stored{path: filepath.Join(dir, e.Name()), lineage: m[1], steps: steps})
		}
	}
	slices.SortFunc(all, func(a, b stored) int { return cmp.Compare(b.steps, a.steps) })
	return all, err
}

// prune removes all but the newest keep checkpoints up to h, and the temporary files of writers that died. It
// does not touch files of other lineages, or files that are more advanced than h, which no peer could use.
func prune(dir string, h Header, keep int) error {
	all, err := list(dir)
	if err != nil {
		return err
	}
	own := h.Lineage.ID()
	for _, s := range all {
		if s.lineage != own || s.steps > h.Steps {
			continue
		}
		if keep--; keep < 0 {
			err = errors.Join(err, remove(s.path))
		}
	}
	left, _ := filepath.Glob(filepath.Join(dir, "."+own+"-*.ckpt.*.tmp"))
	for _, path := range left {
		if filepath.Base(path) < "."+h.name() {
			err = errors.Join(err, remove(path))
		}
	}
	return errors.Join(err, pruneNotes(dir, h))
}

// remove removes a file, unless the writer of another host that shares the folder was faster.
func remove(path string) error {
	if err := os.Remove(path); !isGone(err) {
		return err
	}
	return nil
}

// isGone reports whether an error says that a file was removed. NFS reports that as a stale handle if it was open.
func isGone(err error) bool { return errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ESTALE) }

// overtaken returns the path of a later checkpoint of the same training in dir, or "".
func overtaken(dir string, h Header) string {
	all, _ := list(dir) // the caller has an error to report already
	for _, s := range all {
		if s.lineage == h.Lineage.ID() && s.steps > h.Steps {
			return s.path
		}
	}
	return ""
}

// A Copy is a checkpoint in memory.
type Copy struct {
	header Header
	pieces [][]byte
	spare  [][]byte // buffers to reuse
}

const pieceBytes = 1 << 20

// Write implements [io.Writer]: it adds to the state.
func (c *Copy) Write(b []byte) (int, error) {
	n := len(b)
	for len(b) > 0 {
		last := len(c.pieces) - 1
		if last < 0 || len(c.pieces[last]) == pieceBytes {
			c.pieces = append(c.pieces, c.memory())
			last++
		}
		k := min(len(b), pieceBytes-len(c.pieces[last]))
		c.pieces[last] = append(c.pieces[last], b[:k]...)
		b = b[k:]
	}
	c.header.Bytes += int64(n)
	return n, nil
}

func (c *Copy) memory() []byte {
	if n := len(c.spare); n > 0 {
		b := c.spare[n-1]
		c.spare = c.spare[:n-1]
		return b[:0]
	}
	return make([]byte, 0, pieceBytes)
}

// size returns the size of the file.
func (c *Copy) size() int64 { return int64(len(c.header.encode())) + c.header.Bytes + sha256.Size }

// Save writes the checkpoint into dir atomically and durably.
func (c *Copy) Save(dir string) (path string, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	f, err := os.CreateTemp(dir, "."+c.header.name()+".*.tmp")
	if err != nil {
		return "", err
	}
	return c.writeAndRename(f, dir)
}

// overwrite is Save for a disk without room for another file: it reuses the file old. Until it is done, neither
// checkpoint exists.
func (c *Copy) overwrite(old, dir string) (path string, err error) {
	temporary := filepath.Join(dir, "."+c.header.name()+".over.tmp")
	if err := os.Rename(old, temporary); err != nil {
		return "", err
	}
	f, err := os.OpenFile(temporary, os.O_WRONLY, 0)
	if err != nil {
		return "", err
	}
	return c.writeAndRename(f, dir)
}

// writeAndRename writes the checkpoint to the temporary file f, syncs it and renames it. On an error it removes f.
func (c *Copy) writeAndRename(f *os.File, dir string) (path string, err error) {
	defer func() {
		if err != nil {
			f.Close()
			os.Remove(f.Name())
		}
	}()
	if err := c.writeTo(f); err != nil {
		return "", err
	}
	end, err := f.Seek(0, io.SeekCurrent)
	if err := errors.Join(err, f.Truncate(end), f.Chmod(0o600), f.Sync(), f.Close()); err != nil {
		return "", err
	}
	path = filepath.Join(dir, c.header.name())
	if err := os.Rename(f.Name(), path); err != nil {
		return "", err
	}
	d, err := os.Open(dir)
	if err != nil {
		return path, err
	}
	return path, errors.Join(d.Sync(), d.Close())
}

func (c *Copy) writeTo(w io.Writer) error {
	sum := sha256.New()
	both := io.MultiWriter(w, sum)
	for _, b := range append([][]byte{c.header.encode()}, c.pieces...) {
		if _, err := both.Write(b); err != nil {
			return err
		}
	}
	_, err := w.Write(sum.Sum(nil))
	return err
}
