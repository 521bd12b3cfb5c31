// Package checkpoint keeps the state of a run on disk, for when all of its peers die.
//
// A [Writer] writes checkpoints to a folder and finds the one to resume from. A [Lineage] identifies the training
// that a file belongs to, and a [Lock] keeps other runs of the same lineage out of the folder.
//
// A checkpoint file has this format, with little-endian integers:
//
//	+--------+-----------------+----------------+-----------------+
//	| "RRCK" | version, uint32 | length, uint32 | Header, JSON    |
//	+--------+-----------------+----------------+-----------------+
//	| the saved state, as it is sent between peers (see transfer) |
//	+-------------------------------------------------------------+
//	| SHA-256 of all the above                                    |
//	+-------------------------------------------------------------+
//
// Its name is the ID of its lineage and its number of steps: "1b2c3d4e-000000000300.ckpt". It is renamed to that
// once it is completely on disk; until then its name begins with a dot and ends in ".tmp".
package checkpoint

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// ErrUnusable reports a file that is no checkpoint, is damaged, or belongs to
// another model or another data set.
var ErrUnusable = errors.New("elastic: not a usable checkpoint")

// A Header is the JSON header of a checkpoint file.
type Header struct {
	Steps uint64
	Bytes int64 // in the saved state
	Lineage

	// Told is the numeric options of the program that wrote the file.
	Told []string `json:",omitempty"`

	// Command is a hash of all its arguments, and Inputs describes the files that it has read. Both come from the launcher,
	// and older files lack them.
	Command string          `json:",omitempty"`
	Inputs  json.RawMessage `json:",omitempty"`

	// Bounds is what each elastic.Bound of the program has learned: see bound.Table. Older files lack it.
	Bounds [][]byte `json:",omitempty"`

	// Tradeoffs describes the options -local and -codec of the run, for messages. Older files lack it.
	Tradeoffs string `json:",omitempty"`

	// Catalogs describes the tensors in the state: see elastic.Catalog. Older files lack it, and resuming does not read it.
	Catalogs json.RawMessage `json:",omitempty"`

	// Updates compares the updates of the run with its first one: see elastic.NoteUpdate. Older files lack it.
	Updates json.RawMessage `json:",omitempty"`

	head int64 // bytes before the state, in a file that was read
}

// A Lineage identifies the training that a checkpoint belongs to. It does not include the number of peers, their
// shares, or when training ends, so these may change.
type Lineage struct {
	Count  int    // samples in the data set
	Seed   uint64 // of their order
	Digest []byte // of the model, from the program
	Data   []byte `json:",omitempty"` // digest of the samples; older files lack it, and it is not part of ID

	// Begun is the time and the peer at which a training was started with Anew. It keeps the files apart from
	// earlier ones, and sorts by time.
	Begun string `json:",omitempty"`

	// Name is the ID of the checkpoint from which the training has resumed, if it has. It keeps the file names
	// the same when the Digest changes, as with other options of the solver.
	Name string `json:",omitempty"`
}

const (
	fileMagic   = "RRCK"
	fileVersion = 1
	fileHead    = len(fileMagic) + 8
	maxHeader   = 64 << 20
	headerUnit  = 512
)

// MaxCatalogs is the limit for the size of Header.Catalogs. No release could resume from a file with too large a header.
const MaxCatalogs = maxHeader * 3 / 4

var lineageName = regexp.MustCompile(`^[0-9a-f]{8}$`)

var fileName = regexp.MustCompile(`^([0-9a-f]{8})-([0-9]{12,20})\.ckpt$`)

var temporaryName = regexp.MustCompile(`^\.[0-9a-f]{8}-[0-9]{12,20}\.ckpt\.\w+\.tmp$`)

// ID returns the prefix of the lineage's file names.
func (l Lineage) ID() string {
	if l.Name != "" {
		return l.Name
	}
	l.Data = nil
	b, err := json.Marshal(l)
	if err != nil {
		panic(fmt.Sprintf("elastic: lineage %+v: %v", l, err)) // numbers and bytes
	}
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:4])
}

func (h Header) name() string { return fmt.Sprintf("%s-%012d.ckpt", h.Lineage.ID(), h.Steps) }

// encode returns the bytes that precede the state. They are padded with spaces, so that the files of a training
// are equally long, whatever their steps.
func (h Header) encode() []byte {
	b, err := json.Marshal(h)
	if err != nil {
		panic(fmt.Sprintf("elastic: header %+v: %v", h, err))
	}
	for (fileHead+len(b))%headerUnit != 0 {
		b = append(b, ' ')
	}
	head := binary.LittleEndian.AppendUint32([]byte(fileMagic), fileVersion)
	return append(binary.LittleEndian.AppendUint32(head, uint32(len(b))), b...)
}

// Unusable returns an error that wraps [ErrUnusable].
func Unusable(format string, args ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{ErrUnusable}, args...)...)
}

// readHeader reads up to where the state begins.
func readHeader(r io.Reader) (Header, error) {
	var head [fileHead]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return Header{}, Unusable("the file is truncated within its first %d bytes", fileHead)
	}
	if string(head[:4]) != fileMagic {
		return Header{}, Unusable("the file begins with %q, but a checkpoint begins with %q", head[:4], fileMagic)
	}
	if v := binary.LittleEndian.Uint32(head[4:]); v != fileVersion {
		return Header{}, Unusable("the file has format version %d, but this build reads version %d", v, fileVersion)
	}
	n := int64(binary.LittleEndian.Uint32(head[8:]))
	if n > maxHeader {
		return Header{}, Unusable("the file has a header of %d bytes, but the limit is %d", n, maxHeader)
	}
	b, err := io.ReadAll(io.LimitReader(r, n)) // allocates only for bytes that exist, whatever n claims
	if err != nil {
		return Header{}, err
	}
	var h Header
	if int64(len(b)) < n {
		return Header{}, Unusable("the file is truncated in its header")
	}
	if err := json.Unmarshal(b, &h); err != nil {
		return Header{}, Unusable("cannot parse its header: %v", err)
	}
	if h.Name != "" && !lineageName.MatchString(h.Name) {
		return Header{}, Unusable("its header has the invalid training name %q", h.Name)
	}
	if h.Bytes < 0 || h.Count < 0 {
		return Header{}, Unusable("its header has a negative size: a state of %d bytes, %d samples", h.Bytes, h.Count)
	}
	h.head = int64(fileHead) + n
	return h, nil
}

// verify reads a whole checkpoint of size bytes and checks its SHA-256.
func verify(r io.Reader, size int64) (Header, error) {
	sum := sha256.New()
	in := io.TeeReader(r, sum)
	h, err := readHeader(in)
	if err != nil {
		return Header{}, err
	}
	if rest := size - h.head - sha256.Size; rest != h.Bytes {
		return Header{}, Unusable("the file has %d bytes of state, but its header specifies %d", max(rest, 0), h.Bytes)
	}
	if _, err := io.CopyN(io.Discard, in, h.Bytes); err != nil {
		return Header{}, Unusable("the file is truncated in the state: %v", err)
	}
	want, got := sum.Sum(nil), make([]byte, sha256.Size)
	if _, err := io.ReadFull(r, got); err != nil {
		return Header{}, Unusable("the file is truncated in its checksum")
	}
	if !bytes.Equal(got, want) {
		return Header{}, Unusable("the file is damaged: its SHA-256 is %x, but the stored checksum is %x", want, got)
	}
	return h, nil
}

// A Lock keeps other runs of the same lineage out of a checkpoint folder. It is a file that names the run, on
// which each of the run's peers holds a shared flock. The system releases that when a peer dies.
//
// The run may outlive all holders, on other hosts. So the file also lists some of its peers, which the next run can ask.
// It has three lines: the run's name, its start time, and a roster in JSON.
type Lock struct {
	file *os.File
	dir  string // absolute
	head int64  // the length of the first two lines

	roster  atomic.Pointer[[]byte] // the newest third line
	writers sync.WaitGroup
	writing sync.Mutex
}

// A Peer is a peer of the run that has a folder.
type Peer struct{ ID, Addr string }

type roster struct {
	Dir   string // in a copy of the folder, the roster does not count
	Peers []Peer
}

const (
	maxRoster   = 16      // peers
	maxLockFile = 1 << 14 // bytes
)

// A Search returns the address of a peer that is still in a run, or "".
type Search func(run string, peers []Peer) string

// ErrTaken reports that another run has the folder.
var ErrTaken = errors.New("elastic: the checkpoint directory is in use")

// retryPause is the time between two attempts to get the lock.
const retryPause = 150 * time.Millisecond

// Hold locks a folder against other runs of the same lineage. It waits while one of them has the lock or is found by
// search, which may be nil, and fails with [ErrTaken] when ctx ends. Where files cannot be locked, no run is kept out.
func Hold(ctx context.Context, dir string, l Lineage, run string, search Search) (*Lock, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	path := filepath.Join(dir, "."+l.ID()+".run")

	for {
		var c *Lock
		err := checkSurvivors(path, run, search)
		if err == nil {
			c, err = tryHold(path, run)
		}
		if !errors.Is(err, ErrTaken) {
			return c, err
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
			return nil, err
		}
	}
}

// checkSurvivors returns an error if the lock file names another run, and search finds a peer of it.
func checkSurvivors(path, run string, search Search) error {
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	name, since, r := readLock(f)
	f.Close()
	if search == nil || name == run || r.Dir != filepath.Dir(path) {
		return nil
	}

	addr := search(name, r.Peers)
	if addr == "" {
		return nil
	}
	return fmt.Errorf("%w. It has a peer at %s: ringrun -join %[2]s adds workers to it, and ringrun stop %[2]s stops it", takenBy(r.Dir, name, since), addr)
}

func takenBy(dir, run, since string) error {
	return fmt.Errorf("%w: %s, by run %s, since %s, with the same number of samples and the same seed: give each run its own directory, or stop that run",
		ErrTaken, dir, run, since)
}

// tryHold is one attempt to lock the file.
func tryHold(path, run string) (*Lock, error) {
	for {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
		if err != nil {
			return nil, err
		}
		err = lockFor(f, run)
		if err == nil && !isSameFile(f, path) {
			f.Close() // its last holder has removed it meanwhile
			continue
		}

		name, since, _ := readLock(f)
		if err == nil && name != run {
			err = takenBy(filepath.Dir(path), name, since)
		}
		if err != nil {
			f.Close()
			return nil, err
		}
		return &Lock{file: f, dir: filepath.Dir(path), head: int64(len(name + "\n" + since + "\n"))}, nil
	}
}

// lockFor takes a shared lock on the file. If no run had the lock, it first writes the name and the start time of this one.
func lockFor(f *os.File, run string) error {
	if alone, err := lockAlone(f); err != nil {
		return err
	} else if alone {
		if err := replaceFrom(f, 0, []byte(run+"\n"+time.Now().Format(time.DateTime)+"\n")); err != nil {
			return err
		}
	}
	return lockTogether(f)
}

// replaceFrom replaces the contents of a file from an offset on.
func replaceFrom(f *os.File, offset int64, text []byte) error {
	_, err := f.WriteAt(text, offset)
	return errors.Join(err, f.Truncate(offset+int64(len(text))))
}

// readLock returns the lines of a lock file. A line that cannot be read counts as empty.
func readLock(f *os.File) (run, since string, r roster) {
	b, _ := io.ReadAll(io.NewSectionReader(f, 0, maxLockFile))
	run, rest, _ := strings.Cut(string(b), "\n")
	since, rest, _ = strings.Cut(rest, "\n")
	_ = json.NewDecoder(strings.NewReader(rest)).Decode(&r)
	return run, since, r
}

// Record lists the peers of the run in the file, or an even sample of them. It writes in the background, since
// training must not wait for a slow disk.
func (c *Lock) Record(peers []Peer) {
	if c == nil {
		return
	}
	r := roster{Dir: c.dir, Peers: make([]Peer, min(len(peers), maxRoster))}
	for i := range r.Peers {
		r.Peers[i] = peers[i*len(peers)/len(r.Peers)]
	}
	line, _ := json.Marshal(r) // it has only strings
	c.roster.Store(&line)

	c.writers.Go(func() {
		c.writing.Lock()
		defer c.writing.Unlock()
		_ = replaceFrom(c.file, c.head, *c.roster.Load()) // the checkpoints report a disk that fails
	})
}

// isSameFile reports whether path still names the open file f.
func isSameFile(f *os.File, path string) bool {
	a, err := f.Stat()
	b, err2 := os.Stat(path)
	return err == nil && err2 == nil && os.SameFile(a, b)
}

// Release unlocks the folder. The last peer removes the file, unless the run may go on elsewhere.
func (c *Lock) Release(mayGoOn bool) {
	if c == nil {
		return
	}
	c.writers.Wait()
	if last, err := lockAlone(c.file); err == nil && last && !mayGoOn {
		os.Remove(c.file.Name())
	}
	c.file.Close()
}
