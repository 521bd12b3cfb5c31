package launcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/kept"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/membership/input"
)

// Any peer may save, on its own host. So at the end of a job, the launcher puts the last version of each result where a
// single process would have written it.

// A collector does that for one job.
type collector struct {
	installer *remote.Installer // of ringrun alone
	out       *console.Printer
	run       string

	origin  string   // the working directory of the job's first launcher
	project string   // the directory on this host that stands for it
	places  []string // the other paths at and below which files may be replaced
	wanted  datafiles.Patterns
	// checkpoint is the value of datafiles.Result.Checkpoint.
	checkpoint string
}

// newCollector returns the collector of a launcher in the job's own working directory.
func newCollector(o *options, installer *remote.Installer, run string) *collector {
	c := &collector{installer: installer, out: installer.Out, run: run, origin: o.workingDir(), project: o.workingDir(), places: o.resultPlaces()}
	if folder, err := input.Path(o.worker.Checkpoint.Dir); folder != "" && err == nil {
		c.checkpoint = absolute(folder, c.project)
	}
	return c
}

// resultPlaces returns the paths outside of the working directory that the user has named for the program.
func (o *options) resultPlaces() []string {
	places := slices.Clone(o.places)
	if o.script != nil && o.script.Root != "" {
		places = append(places, o.script.Root)
	}
	for _, arg := range o.args {
		path, err := input.Path(arg[strings.IndexByte(arg, '=')+1:])
		if err == nil && (filepath.IsAbs(path) || strings.HasPrefix(path, "../")) && filepath.Clean(path) != "/" {
			places = append(places, absolute(path, o.workingDir()))
		}
	}
	return places
}

func absolute(path, dir string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(dir, path)
}

// A version is a file that one host has.
type version struct {
	agent.Written
	host *hostSlots
}

// compareVersions orders them from the oldest to the newest. Saves are ordered by their steps, since clocks may differ.
func compareVersions(a, b version) int {
	if a.SaveOrder != 0 && b.SaveOrder != 0 && a.SaveOrder != b.SaveOrder {
		return cmp.Compare(a.SaveOrder, b.SaveOrder)
	}
	if a.IsBackup || b.IsBackup { // a backup has the time of its original's host, and not of its own
		return a.Modified.Compare(b.Modified)
	}
	return a.Modified.Add(a.ClockLag).Compare(b.Modified.Add(b.ClockLag))
}

// collectResults fetches the results, unless the run goes on or the user is in a hurry. A signal ends that.
func (j *job) collectResults(signals <-chan syscall.Signal) error {
	if j.collector == nil || j.detached || j.withdrawal != stays || j.shutdown.isHurried || j.hasSites() {
		return nil
	}

	// The files come through the job's connections. Their readers must not wait for the event loop, which has ended, and
	// no other connection may be starting or closing.
	j.cancel()
	j.background.Wait()

	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	go func() {
		select {
		case s := <-signals:
			cancel(proc.Interrupted(s))
		case <-ctx.Done():
		}
	}()
	return j.collector.collect(ctx, j.hosts)
}

func (j *job) hasSites() bool { return j.notices.end.sets != "" || j.notices.written.hasSite }

// collect returns an error if the project may be left with an outdated file, or without a result.
func (c *collector) collect(ctx context.Context, all []*hostSlots) error {
	adoptNamesakes(all)

	// Each result is fetched from the first host that supplies its last version.
	pending := c.lastVersions(all)
	failures := map[string]error{}
	for len(pending) > 0 && ctx.Err() == nil {
		byHost := map[*hostSlots]map[string]version{}
		for target, versions := range pending {
			first := versions[0]
			if byHost[first.host] == nil {
				byHost[first.host] = map[string]version{}
			}
			byHost[first.host][target] = first
		}

		for _, h := range all {
			for target, err := range c.fetch(ctx, h, byHost[h]) {
				tried, others := pending[target][0], pending[target][1:]
				if err != nil && len(others) > 0 {
					pending[target] = others
					continue
				}

				// A host that has left may have had a file of its own, which misleads nobody by its absence.
				delete(pending, target)
				if _, statErr := os.Stat(target); err != nil && (tried.SaveOrder != 0 || tried.IsBackup || !tried.host.isOut() || statErr == nil) {
					failures[target] = err
				}
			}
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	if targets := slices.Sorted(maps.Keys(failures)); len(targets) > 0 {
		return fmt.Errorf("the run's last version of %s is not here: %w; ringrun attach %s tries again",
			console.Few(c.shorten(targets)), failures[targets[0]], c.run)
	}
	return c.checkUnknown(all)
}

// adoptNamesakes counts a file as the run's if it may be a save's, and a worker on another host has written one of that name.
// A Go program that writes just before it exits reports that only if it is slow enough.
func adoptNamesakes(all []*hostSlots) {
	isOfProgram := map[string]bool{}
	for _, h := range all {
		for _, file := range h.results {
			isOfProgram[file.Home] = isOfProgram[file.Home] || file.Writer == agent.ByRun
		}
	}

	for _, h := range all {
		for i, file := range h.results {
			if file.MayBeSaved && file.Home != "" && isOfProgram[file.Home] {
				h.results[i].Writer = agent.ByRun
			}
		}
	}
}

// lastVersions returns the copies of the last version of each result, by the path that it is to have here. It leaves out
// the results that are in their place.
func (c *collector) lastVersions(all []*hostSlots) map[string][]version {
	writtenHere := map[string]bool{}
	for _, h := range all {
		for _, file := range h.results {
			writtenHere[file.Path] = writtenHere[file.Path] || (h.Local && file.Writer == agent.ByRun)
		}
	}

	versions := map[string][]version{}
	for _, h := range all {
		for _, file := range h.results {
			if target := c.targetOf(h, file, writtenHere); target != "" && c.isResult(file) {
				versions[target] = append(versions[target], version{file, h})
			}
		}
	}

	for target, all := range versions {
		last := slices.MaxFunc(all, compareVersions)
		all = slices.DeleteFunc(all, func(v version) bool { return !v.Modified.Equal(last.Modified) })
		slices.SortStableFunc(all, func(a, b version) int { return cmp.Compare(a.distance(), b.distance()) })

		versions[target] = all
		if slices.ContainsFunc(all, func(v version) bool { return v.isAt(target) }) {
			delete(versions, target)
		}
	}
	return versions
}

// isResult is false for logs, and for what a program writes before it trains, such as its downloads.
func (c *collector) isResult(file agent.Written) bool {
	switch {
	case file.IsOfRun:
		return false
	case c.wanted.Match(file.Name, file.Path), file.IsBackup, file.SaveOrder != 0:
		return true
	}
	return file.Writer == agent.ByRun && !file.IsEarly && !datafiles.IsLog(file.Name)
}

// targetOf returns the path that a file gets on this host, or "" if it is not fetched. Another host does not choose freely
// which file is replaced here.
func (c *collector) targetOf(h *hostSlots, file agent.Written, writtenHere map[string]bool) string {
	home := filepath.Clean(file.Home)
	if file.Home == "" && file.Path != "/"+file.Name { // as in the journals of earlier releases
		home = filepath.Join(c.origin, file.Name)
	}

	isVisibleBelow := func(dir string) bool {
		name, _ := filepath.Rel(dir, home)
		return datafiles.IsWithin(home, dir) && (name == "." || !slices.ContainsFunc(strings.Split(name, "/"), datafiles.IsHidden))
	}
	switch {
	case isVisibleBelow(c.origin):
		name, _ := filepath.Rel(c.origin, home)
		return filepath.Join(c.project, name)
	case c.project == c.origin && (writtenHere[home] || slices.ContainsFunc(c.places, isVisibleBelow)):
		return home
	case filepath.IsLocal(file.Name) && !h.Local && !isShared(file) && (file.SaveOrder != 0 || c.wanted.Match(file.Name, file.Path)):
		return filepath.Join(c.project, "ringrun-"+c.run, file.Name)
	}
	return ""
}

// isOut reports whether a host has had no part in the end of the job.
func (h *hostSlots) isOut() bool { return h.away || h.conn == nil }

// distance is least for the copy that is best fetched.
func (v version) distance() int {
	switch {
	case v.host.away:
		return 4
	case v.host.Local:
		return 0
	case v.host.conn == nil: // it may have been switched off
		return 3
	case v.IsBackup:
		return 2
	}
	return 1
}

// isAt reports whether this host has the version at a path.
func (v version) isAt(target string) bool {
	if v.Path == target && (v.host.Local || v.host.entry.Data.IsShared) {
		return true
	}
	info, err := os.Stat(target)
	return err == nil && info.ModTime().Equal(v.Modified) && (info.Size() == v.Size || v.Home == "")
}

// fetch copies files of one host, which are given by their targets. It returns the outcome for each.
func (c *collector) fetch(ctx context.Context, h *hostSlots, files map[string]version) map[string]error {
	outcomes := map[string]error{}
	if len(files) == 0 {
		return outcomes
	}

	var fetched, replaced []string
	written := datafiles.Written{}
	fetchAll := func(conn *agent.Conn) error {
		for _, target := range slices.Sorted(maps.Keys(files)) {
			if _, isTried := outcomes[target]; isTried {
				continue
			}

			file := files[target]
			earlier, err := place(ctx, conn, file.Written, target)
			if errors.As(err, new(agent.FileError)) {
				outcomes[target] = fmt.Errorf("host %s: %w", h.Name, err)
				continue
			}
			if err != nil {
				return err
			}

			outcomes[target] = nil
			fetched = append(fetched, target)
			written[target] = c.resultOf(file, target)
			if earlier != "" {
				replaced = append(replaced, earlier)
			}
		}
		return nil
	}

	err := fmt.Errorf("host %s cannot be reached", h.Name)
	if !h.away {
		err = visitThrough(ctx, c.installer, h.Host, h.conn, fetchAll)
	}
	for target := range files {
		if _, isTried := outcomes[target]; !isTried {
			outcomes[target] = err
		}
	}

	written.Record()
	if len(fetched) > 0 {
		c.out.Note("fetched from host %s into %s: %s", h.Name, c.project, console.Few(c.shorten(fetched)))
	}
	if len(replaced) > 0 {
		c.out.Note("what was there before is kept as %s", console.Few(c.shorten(replaced)))
	}
	return outcomes
}

func (c *collector) resultOf(file version, target string) (result datafiles.Result) {
	if info, err := os.Stat(target); err == nil {
		result.Modified = info.ModTime()
	}
	if file.SaveOrder != 0 {
		result.Saved, result.Checkpoint = file.Modified.Truncate(time.Second), c.checkpoint
	}
	return result
}

// place copies one file to its target, and returns the name under which the earlier file there is kept, or "".
func place(ctx context.Context, conn *agent.Conn, file agent.Written, target string) (earlier string, err error) {
	if resolved, err := filepath.EvalSymlinks(target); err == nil { // the program would have written through the link
		target = resolved
	}
	if err := os.MkdirAll(filepath.Dir(target), 0o777); err != nil {
		return "", err
	}

	return kept.Replace(target, func(to *os.File) error {
		if err := conn.FetchVersion(ctx, file.Path, file.Modified, to); err != nil {
			return err
		}
		return errors.Join(to.Chmod(file.Mode.Perm()|0o600), to.Sync(), os.Chtimes(to.Name(), time.Time{}, file.Modified))
	})
}

// checkUnknown fails if the project has its own version of a file that a save may have written on another host.
func (c *collector) checkUnknown(all []*hostSlots) error {
	for _, h := range all {
		var names []string
		for _, file := range h.results {
			if !file.MayBeSaved || h.Local || c.isResult(file) || datafiles.IsLog(file.Name) {
				continue
			}
			target := c.targetOf(h, file, nil)
			if info, err := os.Stat(target); err == nil && info.ModTime().Before(file.Modified) && !(version{file, h}).isAt(target) {
				names = append(names, file.Name)
			}
		}

		if len(names) > 0 {
			return fmt.Errorf("%s may be outdated here, since host %s has changed that while the run was saving, and ringrun cannot tell who has written it. "+
				"If it is a result, fetch it: ringrun attach -result-files 'NAME,…' %s, and start later runs with -result-files", console.Few(names), h.Name, c.run)
		}
	}
	return nil
}

// shorten returns paths as the user names them in the project.
func (c *collector) shorten(paths []string) (names []string) {
	for _, path := range paths {
		names = append(names, strings.TrimPrefix(path, c.project+"/"))
	}
	return names
}
