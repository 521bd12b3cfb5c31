package remote

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
)

// The choice of the workers' directory on a host that does not see the launcher's disk:
//
//   - A host that has its own directory for the project works there, and gets the small files that it lacks.
//   - Any other host works in a copy of the project.
//
// A host whose data differs from the launcher's may be a site, and so gets only settings. Its workers refuse to train
// unless the program declares that; see Delivery.Difference.

// A choice says what a host's workers see.
type choice struct {
	// own is the host's directory from which the workers read, or nil.
	own *directory
	// isCopy is set if they start in a copy. That has links to the other entries of own, or else to the folders of home.
	isCopy bool
	home   *directory

	// send are the files and folders that the host gets, sorted. With isWhole it gets all that are small.
	send    []string
	isWhole bool
	// reason is why it gets none, or "". It continues the word "because".
	reason string

	comparison
}

func (d *Data) choose(found finding) choice {
	inv := d.inventory()
	own := found.Dir

	// An executable that brings no data can only read that of the host.
	if own == nil && d.script == nil && d.withheld() != "" {
		return choice{own: found.Home, reason: d.withheld()}
	}
	if own == nil && d.script == nil && !inv.hasData() {
		own = found.Home
	}
	if own == nil {
		return choice{isCopy: true, home: found.Home, isWhole: d.Withheld == "", reason: d.Withheld}
	}

	c := choice{own: own, reason: d.Withheld, comparison: d.compare(inv.listing, own.Entries)}
	isSame := len(c.Changed) == 0 && len(c.Extra) == 0

	// A script's settings belong to its code, so an outdated checkout supplies only the data.
	isOutdated := d.script != nil && isSame && !own.IsCommon && (len(c.settings) > 0 || (!own.Entries.hasData() && len(d.Own) == 0))
	if d.Withheld == "" {
		if isOutdated {
			c.send, c.settings = c.settings, nil
		}
		c.send = append(c.send, d.sendable(c, isSame && len(c.settings) == 0)...)
	}
	c.isCopy = isOutdated || (own.IsReadOnly && len(c.send) > 0)

	c.send = append(c.send, d.missingFolders(own)...)
	slices.Sort(c.send)
	c.addMissing(inv.listing, own.Entries, c.send)
	return c
}

// withheld returns the reason why a host without a directory of its own gets no copy, or "". A script cannot do without one.
func (d *Data) withheld() string {
	if bytes := d.inventory().small.bytes; d.Withheld == "" && d.script == nil && bytes > folderBytes {
		return fmt.Sprintf("it holds %s, and the limit is %s", console.Size(bytes), console.Size(folderBytes))
	}
	return d.Withheld
}

// sendable returns the lacking files that a host gets: the smallest, up to folderBytes. Of a folder that is too large for a
// copy, a host that has it gets the small sets, such as the labels beside the images.
func (d *Data) sendable(c choice, isSame bool) (names []string) {
	inv := d.inventory()
	bytes, files := map[datafiles.Set]int64{}, map[datafiles.Set]int{}
	for _, name := range c.lacking {
		file := inv.Files[name]
		bytes[file.Set] += file.Size
		files[file.Set]++
	}

	for _, name := range c.lacking {
		file := inv.Files[name]
		isSmallSet := c.own.Entries.Folders[file.Set.Folder] && bytes[file.Set] <= entryBytes && files[file.Set] <= entryFiles
		isWanted := (isSame || file.Kind == datafiles.Settings) && !(c.own.IsCommon && file.Kind == datafiles.Other)
		if isWanted && (inv.small.has(name) || isSmallSet) {
			names = append(names, name)
		}
	}

	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(inv.Files[a].Size, inv.Files[b].Size) })
	total := int64(0)
	return slices.DeleteFunc(names, func(name string) bool {
		total += inv.Files[name].Size
		return total > folderBytes
	})
}

// missingFolders returns the empty folders of the project, and those at its top, that a directory lacks. A program may
// save into one. Within the host's own folders they could pass for classes of a data set.
func (d *Data) missingFolders(own *directory) (folders []string) {
	inv := d.inventory()
	hasFiles := foldersOf(maps.Keys(inv.Files))
	hasCode := foldersOf(slices.Values(slices.DeleteFunc(slices.Collect(maps.Keys(inv.Files)), func(name string) bool { return !d.isCode(name) })))

	for name := range inv.Folders {
		top := topOf(name)
		_, isTaken := own.Entries.Files[top]
		isForResults := filepath.Dir(name) == "." || (!hasFiles[name] && d.Withheld == "")
		if isForResults && !own.Entries.Folders[top] && !isTaken && !own.IsReadOnly && inv.small.has(name) && !hasCode[top] {
			folders = append(folders, name)
		}
	}
	return folders
}
