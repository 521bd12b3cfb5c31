package agent

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/pinned"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/python"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/sources"
	"github.com/ringrun/ringrun/elastic/event"
)

// How all workers come to run the same code, whenever they start:
//
//	if this has changed                             a later worker
//	ringrun, or the program's executable            starts from a copy; see package pinned
//	a script, a module, or a wrapper's executable   is refused; see package sources
//	settings that a script read before it joined    is refused too
//	one of these, while the worker is starting      is killed
//
// Scripts do not start from a copy, since they find their data and put their results by their own path.

// EvSource is the kind of event whose Line is the JSON of a sources.File.
const EvSource = "source"

// Code is what a launcher knows of the run's code. An agent needs it only until it has started a worker.
type Code struct {
	// Program is the path of the executable on the host, and Sum its checksum by package pinned. A Python script has neither.
	Program string `json:"program,omitempty"`
	Sum     string `json:"sum,omitempty"`
	// Sources is empty for the initial workers of a run.
	Sources []sources.File `json:"sources,omitempty"`
}

// hostCode is the run's code on this host.
type hostCode struct {
	program *pinned.File
	sources *sources.Host
	warned  sync.Map // its keys are the paths of the changed files that running workers have loaded
}

// fileClockLag is how far the times of files may be behind the clock.
const fileClockLag = 10 * time.Millisecond

// keepCode makes a worker that is about to start use the run's code, or returns why it cannot.
func (a *agent) keepCode(s *Start) (*codeWatch, error) {
	if err := a.code.resolveProgram(s); err != nil {
		return nil, err
	}
	peer, err := pinned.Executable()
	if err != nil {
		return nil, err
	}

	watch := &codeWatch{agent: a, worker: s.Worker, mayRefuse: s.Follows || s.Code.Sources != nil, peerPath: peer, started: time.Now()}
	watch.peerFile, _ = os.Stat(peer) // the start reports a missing file
	if s.Script == nil {
		watch.started = watch.started.Add(-fileClockLag) // a shell may generate a file at once
	}

	if a.code.sources == nil {
		a.code.sources = sources.NewHost(a.projectRoot(*s), watch.started, s.Code.Sources)
	}
	if watch.mayRefuse {
		if err := a.checkSources(*s); err != nil {
			return nil, err
		}
	}

	for _, path := range s.scripts() {
		if !filepath.IsAbs(path) {
			path = filepath.Join(a.startIn(s.Dir), path)
		}
		if !watch.record(sources.Read(path)) && watch.mayRefuse {
			return nil, pinned.Changed(path)
		}
	}
	watch.isWrapper = s.Script != nil || !remote.MayBePeer(s.Path)
	return watch, nil
}

// resolveProgram points Start.Path at the run's executable.
func (c *hostCode) resolveProgram(s *Start) (err error) {
	if s.Path != s.Code.Program { // Python, or a wrapper of ringrun chaos
		return nil
	}

	if c.program == nil {
		file, err := pinned.Open(s.Path)
		if err != nil {
			return fmt.Errorf("the run's program: %w", err)
		}
		if s.Code.Sum != "" && file.Sum() != s.Code.Sum {
			return pinned.Changed(s.Path)
		}
		c.program = file
	}

	if c.program.IsScript() && !c.program.IsInPlace() && !remote.IsCached(s.Path) {
		return pinned.Changed(s.Path)
	}
	s.Path, err = c.program.Path()
	return err
}

// projectRoot returns the folder on this host to which the names of sources are relative.
func (a *agent) projectRoot(s Start) string {
	if s.Script == nil {
		return a.startIn(s.Dir)
	}
	return cmp.Or(s.Script.CodeIn(a.place.Place), a.startIn(s.Dir))
}

// checkSources returns an error unless this host still has the code that earlier workers have loaded.
func (a *agent) checkSources(s Start) error {
	if s.Script == nil {
		return a.code.sources.Check()
	}

	// A launcher that attaches brings its own executable to a host without an agent.
	if want := s.Script.Ringrun; want != "" && want != python.Build() {
		return fmt.Errorf("the run uses ringrun %s, but this host has got %s: attach with the run's version", want, python.Build())
	}

	notRestored := a.place.Restore()
	err := a.code.sources.Check()
	if err != nil && notRestored != nil {
		return fmt.Errorf("%w (%w)", err, notRestored)
	}
	return err
}

var shellName = regexp.MustCompile(`^(ba|da|k|z)?sh$`)

// scripts returns the arguments of a resolved command line that an interpreter runs.
func (s Start) scripts() (paths []string) {
	switch {
	case s.Script == nil:
	case s.Script.At < 0:
		return nil
	case s.Script.Python == "":
		return []string{s.Path}
	default:
		return []string{s.Args[s.Script.At]}
	}

	followsShell := shellName.MatchString(filepath.Base(s.Path))
	for _, arg := range s.Args {
		if strings.HasPrefix(arg, "-") {
			continue
		}
		if followsShell || strings.HasSuffix(arg, ".sh") {
			paths = append(paths, arg)
		}
		followsShell = shellName.MatchString(filepath.Base(arg))
	}
	return paths
}

// A codeWatch follows what one worker loads. Once that has started, only the reader of its reports uses the watch.
type codeWatch struct {
	agent   *agent
	worker  int
	started time.Time

	// isWrapper is set until the peer has been found, if that is not the process that the agent has started.
	isWrapper bool
	// peerPath is the ringrun that a script is to start as its peer, and peerFile is what that path had at the start.
	peerPath string
	peerFile os.FileInfo

	// mayRefuse is set for a later worker until it has joined. From then on it may have the only copy of the model.
	mayRefuse bool
	isRefused bool
	hasJoined bool

	interrupted []byte // the beginning of a long report, into which a script has written its line
}

// sourceMarker begins the lines of sources.py on the pipe for reports. The hash, the ctime and the path follow.
var sourceMarker = []byte("\x00source ")

// writtenHash stands for the hash in the line about a file of settings that the worker writes.
const writtenHash = "written"

// filter takes a line from the pipe for reports. It returns the report, unless the line is about a source.
func (c *codeWatch) filter(line []byte) (report []byte, isReport bool) {
	before, source, isSource := bytes.Cut(line, sourceMarker)
	if !isSource {
		report = slices.Concat(c.interrupted, line)
		c.interrupted = nil
		return report, true
	}

	c.interrupted = append(c.interrupted, before...)
	if fields := strings.SplitN(string(source), " ", 3); len(fields) == 3 {
		written, _ := strconv.ParseInt(fields[1], 10, 64) // 0 is long ago
		load := sources.Load{Hash: fields[0], Written: time.Unix(0, written), Path: fields[2]}
		if datafiles.HasSettingsType(load.Path) {
			c.compareSettings(load)
		} else {
			c.compare(load)
		}
	}
	return nil, false
}

// follow takes a report of the worker, whose processes are in the given group. It may add a goroutine to tasks.
func (c *codeWatch) follow(report event.Event, group int, tasks *sync.WaitGroup) {
	if c.isWrapper {
		c.isWrapper = false

		// The reader must not wait for the hash: reports that are unread soon after the worker's exit are lost.
		snapshot := *c
		tasks.Go(func() { snapshot.compareExecutables(group) })
	}
	if report.Kind == event.View {
		c.mayRefuse = false
		c.hasJoined = true
	}
}

// compareExecutables compares the peer that a wrapper or a script has started. Without /proc it finds none.
func (c *codeWatch) compareExecutables(group int) {
	all, _ := procfs.AllProcs()
	for _, p := range all {
		if its, err := syscall.Getpgid(p.PID); err != nil || its != group {
			continue
		}
		running := fmt.Sprintf("/proc/%d/exe", p.PID)
		info, err := os.Stat(running)
		if err != nil || os.SameFile(info, c.peerFile) || !remote.MayBePeer(running) {
			continue
		}

		path, _ := p.Executable() // "" if the process has ended, and then there is no hash either
		path = strings.TrimSuffix(path, " (deleted)")
		if path != c.peerPath {
			load := sources.Read(running)
			load.Path = path
			load.IsExecutable = true
			c.compare(load)
		} else if self, err := pinned.Self(); err == nil && pinned.SumOf(running) != self.Sum() {
			c.differs(path) // ringrun was upgraded while the script imported torch
		}
	}
}

func (c *codeWatch) compare(load sources.Load) {
	if !c.record(load) {
		c.differs(load.Path)
	}
}

// compareSettings ignores what a worker reads after it has joined, which the user may be meant to edit.
func (c *codeWatch) compareSettings(load sources.Load) {
	known := c.agent.code.sources
	switch {
	case load.Hash == writtenHash:
		known.Release(load.Path)
	case c.hasJoined, c.isRefused:
	case !known.AddSettings(load) && c.mayRefuse:
		c.differs(load.Path)
	}
}

// record passes a new file on to the launchers. It returns false if the run has another version.
func (c *codeWatch) record(load sources.Load) (isSame bool) {
	if load.Hash == "" || c.isRefused {
		return true
	}

	news, isSame := c.agent.code.sources.Add(load, c.started)
	if news != nil {
		line, _ := json.Marshal(news) // it has only strings and a flag
		c.agent.send(Event{Kind: EvSource, Line: line})
	}
	return isSame
}

// differs acts on a file that the running worker has loaded in another version than the run's.
func (c *codeWatch) differs(path string) {
	a := c.agent
	if c.mayRefuse {
		c.isRefused = true
		a.signal(syscall.SIGKILL, []int{c.worker}, "because "+path+" had changed")
		a.note("worker %d is refused: %v", c.worker, pinned.Changed(path))
		return
	}

	if _, isKnown := a.code.warned.LoadOrStore(path, nil); !isKnown {
		text := fmt.Sprintf("worker %d has loaded %s, which has changed since other workers loaded it, so they run different code. "+
			"The run goes on, so that nothing is lost, but it will end with status 1: stop it, and start it again", c.worker, path)
		a.send(Event{Kind: EvNote, Text: text, Status: 1})
	}
}
