package datafiles

import (
	"crypto/sha256"
	"encoding/gob"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/zeebo/xxh3"
	"golang.org/x/sys/unix"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/atomicfile"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
)

// Sums computes the checksums of a project's files, and remembers them from run to run. They detect mistakes, not
// forgeries. Any goroutine may use a Sums.
type Sums struct {
	file string // in the cache; "": there is none

	mu      sync.Mutex // guards the fields below
	earlier map[string]knownSum
	used    map[string]knownSum
	hasNews bool
}

// A knownSum holds while the file has this size and this time of its last change, which no program can set.
type knownSum struct {
	Size, Changed int64
	Sum           string
}

// settleTime is longer than a tick of any file system's clock. A file may change again within a tick, and keep its time.
const settleTime = 3 * time.Second

// OpenSums returns the checksums for the files of a project on this host.
func OpenSums(project string) *Sums {
	s := &Sums{used: map[string]knownSum{}}
	cache, err := xdg.Cache()
	if err != nil {
		return s
	}

	s.file = filepath.Join(cache, "ringrun", "sums", fmt.Sprintf("%.8x", sha256.Sum256([]byte(project))))
	s.earlier = ownfiles.Get(func() (earlier map[string]knownSum) {
		if file, err := os.Open(s.file); err == nil {
			_ = gob.NewDecoder(file).Decode(&earlier) // what is lost is computed again
			file.Close()
		}
		return earlier
	})
	return s
}

// Of returns the checksum of a file, or "" if it cannot be read.
func (s *Sums) Of(path string) string {
	file, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer file.Close()

	var info unix.Stat_t
	if unix.Fstat(int(file.Fd()), &info) != nil {
		return ""
	}
	now := knownSum{Size: info.Size, Changed: info.Ctim.Nano()}
	if sum := s.recall(path, now); sum != "" {
		return sum
	}

	isSettled := time.Since(time.Unix(0, now.Changed)) > settleTime
	if now.Sum, err = SumOf(file); err != nil {
		return ""
	}
	if isSettled {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.used[path] = now
		s.hasNews = true
	}
	return now.Sum
}

func (s *Sums) recall(path string, now knownSum) (sum string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, known := range []knownSum{s.used[path], s.earlier[path]} {
		if known.Sum != "" && known.Size == now.Size && known.Changed == now.Changed {
			s.used[path] = known
			return known.Sum
		}
	}
	return ""
}

// Save keeps the checksums that were asked for, and no others.
func (s *Sums) Save() {
	_ = ownfiles.Do(func() error { // they are only computed again
		s.mu.Lock()
		defer s.mu.Unlock()
		if !s.hasNews || s.file == "" {
			return nil
		}

		s.hasNews = false
		if err := xdg.Make(filepath.Dir(s.file)); err != nil {
			return err
		}
		return atomicfile.Replace(s.file, func(file *os.File) error { return gob.NewEncoder(file).Encode(s.used) })
	})
}

var buffers = sync.Pool{New: func() any { return new([256 << 10]byte) }}

// SumOf returns the checksum of some contents.
func SumOf(contents io.Reader) (string, error) {
	buffer := buffers.Get().(*[256 << 10]byte)
	defer buffers.Put(buffer)

	// The wrapper hides the WriteTo of a file, which would allocate a buffer of its own.
	hash := xxh3.New()
	_, err := io.CopyBuffer(hash, struct{ io.Reader }{contents}, buffer[:])
	return fmt.Sprintf("%x", hash.Sum128().Bytes()), err
}
