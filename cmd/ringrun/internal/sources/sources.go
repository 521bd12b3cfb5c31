// Package sources records the files of code that the workers of a run load in place, such as Python modules, so that a
// later worker is refused if one has changed. It compares bytes only, and knows no file that the workers have not loaded.
//
//	worker ──each file that it loads──▶ the agent's Host ──each new File──▶ the launcher's Run
//	                                    a later agent's Host ◀──Run.For────────┘
package sources

import (
	"crypto/sha256"
	"encoding/hex"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/pinned"
	"golang.org/x/sys/unix"
)

// A File is the run's version of one file.
type File struct {
	// Name is relative to the project, which each host may have in another folder, or absolute for a file outside of it.
	Name string `json:"name"`
	Hash string `json:"sha256"`
	// IsExecutable is set for a compiled program, of which each host may have its own build.
	IsExecutable bool `json:"is_executable,omitempty"`
}

// A Load is a worker's use of a file.
type Load struct {
	Path         string
	Hash         string
	Written      time.Time // the ctime, which no tool can preserve
	IsExecutable bool
}

// Read describes a file as it is now. The hash is empty if it is not a readable, regular file.
func Read(path string) Load {
	load := Load{Path: path}
	var info unix.Stat_t
	if unix.Stat(path, &info) != nil || info.Mode&unix.S_IFMT != unix.S_IFREG {
		return load
	}
	load.Written = time.Unix(info.Ctim.Unix())

	file, err := os.Open(path)
	if err != nil {
		return load
	}
	defer file.Close()
	hash := sha256.New()
	if _, err := io.Copy(hash, file); err == nil {
		load.Hash = hex.EncodeToString(hash.Sum(nil))
	}
	return load
}

// A Host has the run's versions of the files on one host.
type Host struct {
	roots []string // the project's folder, as it was named and without symbolic links
	began time.Time

	mu       sync.Mutex
	versions map[string]version // by File.Name
}

type version struct {
	hash   string
	origin origin
}

// An origin is how a Host knows a version.
type origin int

const (
	inherited origin = iota // from the launcher; no worker of this agent has loaded the file
	original                // the file is older than the agent's first worker
	recent                  // the file was written later, so the workers may generate it
)

// NewHost returns the record for a project's folder, in which the first worker starts at began.
func NewHost(root string, began time.Time, known []File) *Host {
	h := &Host{roots: []string{root}, began: began, versions: map[string]version{}}
	if resolved, err := filepath.EvalSymlinks(root); err == nil {
		h.roots = append(h.roots, resolved)
	}
	for _, f := range known {
		h.versions[f.Name] = version{f.Hash, inherited}
	}
	return h
}

// Check returns an error that names a file which a new worker would load in another version.
func (h *Host) Check() error {
	h.mu.Lock()
	versions := maps.Clone(h.versions)
	h.mu.Unlock()

	for _, name := range slices.Sorted(maps.Keys(versions)) {
		want := versions[name]
		if want.origin == recent {
			continue
		}
		path := name
		if !filepath.IsAbs(name) {
			path = filepath.Join(h.roots[0], name)
		}

		// Another host's file may be elsewhere here, and one outside of the project may have been temporary.
		mayBeMissing := want.origin == inherited || filepath.IsAbs(name)
		hash := Read(path).Hash
		if hash != want.hash && (hash != "" || !mayBeMissing) {
			return pinned.Changed(path)
		}
	}
	return nil
}

// Add records a load by a worker that has started at the given time, and reports whether that has the run's version. It
// also returns the File if the launcher has yet to learn it.
func (h *Host) Add(load Load, started time.Time) (news *File, isSame bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	name := h.nameOf(load.Path)
	known, isKnown := h.versions[name]
	isRecent := !isKnown && load.Written.After(h.began)
	isGeneratedAgain := known.origin == recent && load.Written.After(started)

	switch {
	case isRecent && filepath.IsAbs(name): // libraries generate modules under ever new names
	case isRecent, isGeneratedAgain:
		h.versions[name] = version{load.Hash, recent}
	case isKnown && load.Hash != known.hash:
		return nil, false
	case !isKnown, known.origin == inherited:
		h.versions[name] = version{load.Hash, original}
		news = &File{Name: name, Hash: load.Hash, IsExecutable: load.IsExecutable}
	}
	return news, true
}

// AddSettings is Add for a file of settings. It counts only in the project, and only on this host, since hosts may have
// their own. One that was written since the first worker started may be generated, and does not count either.
func (h *Host) AddSettings(load Load) (isSame bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	name := h.nameOf(load.Path)
	known, isKnown := h.versions[name]
	switch {
	case isKnown:
		return known.origin == recent || load.Hash == known.hash
	case !filepath.IsAbs(name) && !load.Written.After(h.began):
		h.versions[name] = version{load.Hash, original}
	}
	return true
}

// Release lets a file of settings change from now on, because a worker writes it.
func (h *Host) Release(path string) {
	h.mu.Lock()
	defer h.mu.Unlock()

	name := h.nameOf(path)
	if _, isKnown := h.versions[name]; isKnown {
		h.versions[name] = version{origin: recent}
	}
}

func (h *Host) nameOf(path string) string {
	for _, root := range h.roots {
		if name, err := filepath.Rel(root, path); err == nil && filepath.IsLocal(name) {
			return name
		}
	}
	return path
}

// A Run has the files that the agents have reported. The zero value is empty.
type Run struct {
	mu     sync.Mutex
	byHost map[string][]File
	first  string // the host that has reported first
}

// Add records a host's version of a file, unless it has one.
func (r *Run) Add(host string, f File) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.byHost == nil {
		r.byHost = map[string][]File{}
		r.first = host
	}
	if !slices.ContainsFunc(r.byHost[host], func(known File) bool { return known.Name == f.Name }) {
		r.byHost[host] = append(r.byHost[host], f)
	}
}

// For returns the versions that a host must have: those that it has had before, or else those of ForNewHost.
func (r *Run) For(host string) []File {
	r.mu.Lock()
	own := slices.Clone(r.byHost[host])
	r.mu.Unlock()

	if own == nil {
		return r.ForNewHost()
	}
	return own
}

// ForNewHost returns the versions of the first host, without its executables.
func (r *Run) ForNewHost() []File {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(r.byHost[r.first]), func(f File) bool { return f.IsExecutable })
}
