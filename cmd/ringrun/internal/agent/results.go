package agent

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/membership/input"
)

// Whichever peer has rank 0 at the end saves the model, on its own host. So the agent of another host looks for new files
// after its last worker: in the workers' folder, and at the paths that their command line or script names.

// A Written is a file that has changed while the workers ran.
type Written struct {
	Path     string    `json:"path"`
	Modified time.Time `json:"modified"`

	// Name is the path from the workers' folder, or for a file outside of it from the root.
	Name string `json:"name"`
	// IsOfRun is set for checkpoints and logs, which ringrun has written.
	IsOfRun bool `json:"is_of_run,omitempty"`
}

// results says where to look for them. It is set before the first worker starts.
type results struct {
	roots    []string
	since    time.Time
	runDirs  []string // of -checkpoint and -output
	isRemote bool     // this is not the host of the first launcher
}

const (
	searchTime  = 500 * time.Millisecond // within the time that the launcher gives a killed worker
	mostWritten = 1000
)

// watchResults notes where a worker that is about to start in dir may write.
func (a *agent) watchResults(s Start, dir string) {
	if a.results.roots != nil {
		return
	}

	roots := []string{dir}
	if a.script != nil {
		roots = append(roots, a.script.place.Results...)
	}
	for _, arg := range slices.Concat(s.Args, pathsInScript(s), []string{value(s.Env, "RINGRUN_CHECKPOINT_DIR")}) {
		path, err := input.Path(arg[strings.IndexByte(arg, '=')+1:])
		if strings.HasPrefix(path, "../") {
			path = filepath.Join(dir, path)
		}
		if err == nil && filepath.IsAbs(path) && !systemPath.MatchString(filepath.Clean(path)) {
			roots = append(roots, filepath.Clean(path))
		}
	}
	a.results = results{roots: roots, since: time.Now(), isRemote: s.Remote}

	for _, name := range []string{value(s.Env, "RINGRUN_CHECKPOINT_DIR"), s.Output} {
		path, err := input.Path(name)
		if !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}
		if name != "" && err == nil {
			a.results.runDirs = append(a.results.runDirs, filepath.Clean(path))
		}
	}
}

var (
	quotedPath = regexp.MustCompile(`["']((?:~|\.\.)?/[^"'{%\n]+)`)
	systemPath = regexp.MustCompile(`^/($|(proc|sys|dev)(/|$))`)
)

// pathsInScript returns the strings in a worker's script that lead out of its working directory.
func pathsInScript(s Start) (paths []string) {
	if s.Script == nil || s.Script.File == "" {
		return nil
	}

	file := s.Script.File
	if at := s.Script.At; s.Script.Python == "" {
		file = s.Path
	} else if filepath.IsAbs(s.Args[at]) { // it may be a copy
		file = s.Args[at]
	}

	text, _ := os.ReadFile(file) // Python reports that
	for _, match := range quotedPath.FindAllSubmatch(text, -1) {
		paths = append(paths, string(match[1]))
	}
	return paths
}

// reportResults sends EvWritten if no worker is left.
func (a *agent) reportResults() {
	a.liveMu.Lock()
	isIdle := len(a.live) == 0
	a.liveMu.Unlock()

	// A launcher on this host has the files already.
	isWanted := a.results.isRemote || a.wasUnattended.Load() || a.hub.attendance().sessions > 1
	if !isIdle || !isWanted {
		return
	}

	if files := a.results.search(time.Now().Add(searchTime)); len(files) > 0 {
		a.send(Event{Kind: EvWritten, Files: files})
	}
}

// search returns the new files, the nearest first, as far as it gets by the deadline. It skips hidden ones.
func (r results) search(deadline time.Time) (files []Written) {
	seen := map[string]bool{}
	queue := slices.Clone(r.roots)
	for i := 0; i < len(queue) && len(files) < mostWritten && time.Now().Before(deadline); i++ {
		path := queue[i]
		stat := os.Lstat
		if i < len(r.roots) {
			stat = os.Stat
		}
		info, err := stat(path)
		if err != nil || seen[path] {
			continue
		}
		seen[path] = true

		if info.Mode().IsRegular() && info.ModTime().After(r.since) {
			files = append(files, r.describe(path, info))
		}
		if info.IsDir() {
			queue = append(queue, someEntries(path)...)
		}
	}
	return files
}

var runFile = regexp.MustCompile(`\.ckpt$|^worker-\d+.*\.log$`)

func (r results) describe(path string, info os.FileInfo) Written {
	name, err := filepath.Rel(r.roots[0], path)
	if err != nil || !filepath.IsLocal(name) {
		name = strings.TrimPrefix(path, "/")
	}

	isInRunDir := slices.ContainsFunc(r.runDirs, func(dir string) bool { return strings.HasPrefix(path, dir+"/") })
	return Written{Path: path, Modified: info.ModTime(), Name: name, IsOfRun: isInRunDir && runFile.MatchString(info.Name())}
}

// someEntries returns the paths of the first entries of a folder. A data set may have millions.
func someEntries(dir string) (paths []string) {
	f, err := os.Open(dir)
	if err != nil {
		return nil
	}
	defer f.Close()

	names, _ := f.Readdirnames(2 * mostWritten) // those before an error will do
	for _, name := range names {
		if !strings.HasPrefix(name, ".") && name != "__pycache__" {
			paths = append(paths, filepath.Join(dir, name))
		}
	}
	return paths
}
