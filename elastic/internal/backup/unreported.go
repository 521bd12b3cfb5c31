package backup

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Linux does not report what a child process writes, some folders are not watched, and some systems report nothing. The
// process that saves then adds the period of such writes to the record, and the time of a file's last change takes the
// place of a report. A file that another program goes on writing has a later time.

// An unreportedPeriod is such a period. If it names a process, it does not hold in the folders which that one has watched.
type unreportedPeriod struct {
	period
	process string
}

// A watchedFolder is a folder, without symbolic links in its path, for which a process gets reports.
type watchedFolder struct{ process, folder string }

// mostSearched is how many entries of one folder are looked at for an unreported file.
const mostSearched = 50_000

// addUnreported adds the files whose last change was in such a period. Other programs are at work in the home directory
// and among the temporary files, so a file there must be named after a reported one, as gzip does it.
func (q *inquiry) addUnreported(deadline time.Time) {
	periods := slices.DeleteFunc(slices.Clone(q.facts.unreported), func(p unreportedPeriod) bool { return !q.isInTime(p.ended) })
	if len(periods) == 0 {
		return
	}

	project := q.projectFolders()
	folders := slices.Clone(project)
	stems := map[string][]string{} // of the reported files, by folder
	for path := range q.facts.files {
		path = q.fromRoot(path)
		if q.isHousekeeping(path) {
			continue
		}
		folder, name := filepath.Dir(path), filepath.Base(path)
		if stems[folder] == nil {
			folders = append(folders, folder)
		}
		stems[folder] = append(stems[folder], strings.TrimSuffix(name, filepath.Ext(name))+".")
	}

	// The caller's own search needs time too.
	halfway := time.Now().Add(time.Until(deadline) / 2)
	for path, info := range walk(folders, halfway, mostSearched) {
		isInPeriod := slices.ContainsFunc(periods, func(p unreportedPeriod) bool {
			return p.includes(changeTime(info)) && !q.facts.watched[watchedFolder{p.process, resolve(filepath.Dir(path))}]
		})
		if !isInPeriod || q.isHousekeeping(path) || logName.MatchString(path) {
			continue
		}

		hasStem := func(stem string) bool { return strings.HasPrefix(filepath.Base(path), stem) }
		if isBelowAny(project, path) || slices.ContainsFunc(stems[filepath.Dir(path)], hasStem) {
			q.addOwn(path, info)
		}
	}
}

// projectFolders returns the roots, and the links in the working directory, that do not lead to a common folder.
func (e Evidence) projectFolders() []string {
	folders := slices.Clone(e.Roots)
	if !isCommon(e.Roots[0]) {
		entries, _ := someEntries(e.Roots[0], mostEntries)
		for _, entry := range entries {
			path := filepath.Join(e.Roots[0], entry.Name())
			if entry.Type() == fs.ModeSymlink && !e.mirrorsHome(path) {
				folders = append(folders, path)
			}
		}
	}
	return slices.DeleteFunc(folders, isCommon)
}

// mirrorsHome reports whether a link is one by which ringrun's copy of a project shows an entry of the home directory.
func (e Evidence) mirrorsHome(link string) bool {
	target, err := os.Readlink(link)
	return err == nil && isBelowAny(e.Private, link) && isHome(filepath.Dir(target))
}

func isHome(folder string) bool {
	home, _ := os.UserHomeDir()
	return resolve(folder) == resolve(home)
}

// isCommon reports whether a folder is the home directory or that of the temporary files, or contains one of them.
func isCommon(folder string) bool {
	home, _ := os.UserHomeDir()
	resolved := []string{resolve(folder)}
	return isBelowAny(resolved, resolve(home)) || isBelowAny(resolved, resolve(os.TempDir()))
}
