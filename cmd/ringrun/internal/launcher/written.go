package launcher

import (
	"cmp"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
)

// writtenFiles collects the results that lie on other hosts only, to tell the user of them at the end.
type writtenFiles struct {
	folders []string            // as host:path, in the order of their arrival
	names   map[string][]string // by folder
	backups map[string][]string // by host:path of the backup
	unknown map[string][]string // by host: the paths of files whose writer is unknown
	hasSite bool
}

// add records the files that workers have written on a host, unless this host sees them too.
func (w *writtenFiles) add(host string, files []agent.Written) {
	if w.names == nil {
		w.names = map[string][]string{}
		w.backups = map[string][]string{}
		w.unknown = map[string][]string{}
	}
	delete(w.unknown, host) // a later list is complete

	for _, file := range files {
		w.hasSite = w.hasSite || file.IsAtSite
		if file.IsBackup {
			folder := host + ":" + strings.TrimSuffix(file.Path, "/"+file.Name)
			w.backups[folder] = append(w.backups[folder], file.Name)
			continue
		}

		// A file that is newer here is probably still being written on a shared disk, as the output of a Slurm job is.
		if info, err := os.Stat(file.Path); err == nil && !info.ModTime().Before(file.Modified) {
			continue
		}

		if file.Writer == agent.ByUnknown {
			w.unknown[host] = append(w.unknown[host], file.Path)
			continue
		}

		folder, name := host+":"+filepath.Dir(file.Path), filepath.Base(file.Path)
		if w.names[folder] == nil {
			w.folders = append(w.folders, folder)
		}
		if !slices.Contains(w.names[folder], name) {
			w.names[folder] = append(w.names[folder], name)
		}
	}
}

// addResults takes a list of the host's files. One from an agent that has started later lacks those of the earlier agent.
func (h *hostSlots) addResults(files []agent.Written) {
	isListed := map[string]bool{}
	for _, file := range files {
		isListed[file.Path] = true
	}

	earlier := slices.DeleteFunc(slices.Clone(h.earlierResults), func(file agent.Written) bool { return isListed[file.Path] })
	h.results = append(earlier, files...)
}

// mostFolders is how many folders tell names.
const mostFolders = 10

// tell prints a line for each folder. Rare names come first: only one host has saved the model.
func (w *writtenFiles) tell(out *console.Printer) {
	hostsWith := map[string]int{}
	for _, names := range w.names {
		for _, name := range names {
			hostsWith[name]++
		}
	}
	byRarity := func(a, b string) int { return cmp.Or(cmp.Compare(hostsWith[a], hostsWith[b]), cmp.Compare(a, b)) }
	for _, names := range w.names {
		slices.SortFunc(names, byRarity)
	}
	slices.SortStableFunc(w.folders, func(a, b string) int { return cmp.Compare(hostsWith[w.names[a][0]], hostsWith[w.names[b][0]]) })

	for _, folder := range w.folders[:min(len(w.folders), mostFolders)] {
		out.Note("files written on another host, in %s: %s", folder, console.Few(w.names[folder]))
	}
	if more := len(w.folders) - mostFolders; more > 0 {
		out.Note("files were written in %d more %s on other hosts", more, console.Either(more, "directory", "directories"))
	}

	hosts := slices.Sorted(maps.Keys(w.unknown))
	for _, host := range hosts[:min(len(hosts), mostFolders)] {
		out.Note("files changed on host %s, perhaps by other programs: %s", host, console.Few(w.unknown[host]))
	}

	for _, folder := range slices.Sorted(maps.Keys(w.backups)) {
		slices.Sort(w.backups[folder])
		out.Note("a backup of the saved files is in %s: %s", folder, console.Few(slices.Compact(w.backups[folder])))
	}
}
