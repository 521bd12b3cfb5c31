package backup

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Linux does not report what a child process writes, and some systems report nothing. The process that saves then adds the
// period of such writes to the record. Any program may change a file in that period, so the time alone shows nothing.

// mostSearched is how many entries are read of a folder that is known to matter.
const mostSearched = 200_000

// addDerived adds the files of such a period that are named after a reported one beside them, as gzip does it.
func (q *inquiry) addDerived() {
	periods := slices.DeleteFunc(slices.Clone(q.facts.unreported), func(p period) bool { return !q.isInTime(p.ended) })
	if len(periods) == 0 {
		return
	}

	stems := map[string]map[string]bool{} // of the reported files, by folder
	for path := range q.facts.files {
		if path = q.fromRoot(path); q.isHousekeeping(path) {
			continue
		}
		folder, name := filepath.Split(path)
		if stems[folder] == nil {
			stems[folder] = map[string]bool{}
		}
		stems[folder][stemOf(name)] = true
	}

	for folder, isStem := range stems {
		entries, _ := someEntries(folder, mostSearched)
		for _, entry := range entries {
			if !isStem[stemOf(entry.Name())] {
				continue
			}
			path := filepath.Join(folder, entry.Name())
			if info, err := os.Lstat(path); err == nil && anyIncludes(periods, changeTime(info)) {
				q.addOwn(path, info)
			}
		}
	}
}

// stemOf returns the name of a file without any of its extensions.
func stemOf(name string) string {
	stem, _, _ := strings.Cut(name, ".")
	return stem
}

func anyIncludes(periods []period, at time.Time) bool {
	return slices.ContainsFunc(periods, func(p period) bool { return p.includes(at) })
}
