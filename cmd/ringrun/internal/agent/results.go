package agent

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/elastic"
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
	// IsBackup is set for the copy of a file that another host has saved. Name and Modified are those of the original.
	IsBackup bool `json:"is_backup,omitempty"`
}

// results says where to look for them. It is set before the first worker starts.
type results struct {
	elastic.Results
	since    time.Time
	isRemote bool // this is not the host of the first launcher
}

const (
	searchTime  = 500 * time.Millisecond // within the time that the launcher gives a killed worker
	mostWritten = 1000

	longestVariable = 32 << 10 // bytes
)

// watchResults notes where a worker that is about to start in dir may write.
func (a *agent) watchResults(s Start, dir string) {
	if a.results.Roots != nil {
		return
	}

	roots := append([]string{dir}, a.resultDirs...)
	for _, arg := range slices.Concat(s.Args, pathsInScript(s), []string{value(s.Env, checkpointVariable)}) {
		path, err := input.Path(arg[strings.IndexByte(arg, '=')+1:])
		if strings.HasPrefix(path, "../") {
			path = filepath.Join(dir, path)
		}
		if err == nil && filepath.IsAbs(path) && !systemPath.MatchString(filepath.Clean(path)) {
			roots = append(roots, filepath.Clean(path))
		}
	}

	a.results = results{Results: elastic.Results{Roots: roots}, since: time.Now(), isRemote: s.Remote}
	a.results.LauncherFiles = s.LauncherFiles
	if a.post != nil {
		a.results.Backup = filepath.Join(a.post.Dir, "backup")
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

	if !isIdle {
		return
	}

	// A launcher on this host has the workers' own files already.
	deadline := time.Now().Add(searchTime)
	files := a.results.backups(deadline)
	if a.results.isRemote || a.wasUnattended.Load() || a.hub.attendance().sessions > 1 {
		files = append(files, a.results.search(deadline)...)
	}
	if len(files) > 0 {
		a.send(Event{Kind: EvWritten, Files: files})
	}
}

// search returns the new files, the nearest first, as far as it gets by the deadline.
func (r results) search(deadline time.Time) (files []Written) {
	for path, info := range r.Files(deadline) {
		if info.ModTime().After(r.since) {
			files = append(files, Written{Path: path, Modified: info.ModTime(), Name: r.Name(path), IsOfRun: r.IsOfRun(path)})
		}
		if len(files) == mostWritten {
			break
		}
	}
	return files
}

// backups returns the copies that peers on other hosts have sent.
func (r results) backups(deadline time.Time) []Written {
	files := results{Results: elastic.Results{Roots: []string{r.Backup}}}.search(deadline)
	for i := range files {
		files[i].IsBackup = true
	}
	return files
}

// variable returns the environment variable from which a worker learns these places.
func (r results) variable() string {
	text, _ := json.Marshal(r.Results) // it has only strings

	// A command line may list a whole data set. Its options are then before or after that list.
	for len(text) > longestVariable && len(r.Roots) > 1 {
		quarter := len(r.Roots) / 4
		r.Roots = slices.Concat(r.Roots[:quarter+1], r.Roots[len(r.Roots)-quarter:])
		text, _ = json.Marshal(r.Results)
	}
	return "RINGRUN_RESULTS=" + string(text)
}
