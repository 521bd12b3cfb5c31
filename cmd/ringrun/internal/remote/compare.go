package remote

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
)

// A host's data is compared with the launcher's. What the launcher lacks is compared with that of the other hosts.

// A comparison is how a host's listing differs from the launcher's.
type comparison struct {
	// Missing is filled in by the choice, which knows what the host gets.
	datafiles.Difference
	settings []string // the changed ones, which Changed leaves out

	// lacking are the launcher's files that the host does not have, or has only as an older result.
	lacking []string
	// unknown lists the data of the sets that the launcher does not have.
	unknown listing
}

func (d *Data) compare(launcher, host listing) comparison {
	c := comparison{unknown: listing{Files: map[string]listedFile{}, IsCut: host.IsCut}}
	sets := launcher.sets()
	for name, theirs := range host.Files {
		ours, isShared := launcher.Files[name]
		switch {
		case !theirs.isCompared(), isShared && !ours.isCompared():
		case !isShared && theirs.Kind == datafiles.Data && sets[theirs.Set]:
			c.Extra = append(c.Extra, name)
		case !isShared:
			c.unknown.Files[name] = theirs
		case d.IsSecret, theirs.Sum == sameTime, theirs.Sum != "" && theirs.Sum == d.sumOf(name, ours):
		case ours.Kind == datafiles.Settings:
			c.settings = append(c.settings, name)
		default:
			c.Changed = append(c.Changed, name)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(launcher.Files)) {
		ours := launcher.Files[name]
		theirs, isThere := host.Files[name]
		isOutdated := theirs.IsResult && ours.Kind != datafiles.Other && theirs.Modified < ours.Modified
		if isOutdated || (!isThere && !host.Folders[name] && !host.IsCut[ours.Set.Folder] && !d.isCode(name)) {
			c.lacking = append(c.lacking, name)
		}
	}
	return c
}

// addMissing adds the lacking files that are not sent, if the host has a part of their set in a subfolder. A program that
// needs any other file fails by itself.
func (c *comparison) addMissing(launcher, host listing, sent []string) {
	sets := host.sets()
	for _, name := range c.lacking {
		file := launcher.Files[name]
		_, isThere := host.Files[name]
		_, isSent := slices.BinarySearch(sent, name)
		if !isThere && !isSent && file.isCompared() && file.Set.Folder != "." && sets[file.Set] {
			c.Missing = append(c.Missing, name)
		}
	}
}

// hostData is the data that some host has, and the launcher lacks.
type hostData struct {
	host string
	listing
}

// compareWithHosts returns the first of the other hosts whose data differs from this one's.
func (d *Data) compareWithHosts(own hostData) (other string, difference datafiles.Difference) {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.unknown = slices.DeleteFunc(d.unknown, func(earlier hostData) bool { return earlier.host == own.host })
	ownSets := own.sets()
	isNew := len(own.Files) > 0
	for _, earlier := range d.unknown {
		earlierSets := earlier.sets()
		hasAll := true
		for name, file := range own.Files {
			theirs, isShared := earlier.Files[name]
			hasAll = hasAll && isShared
			if isShared && (theirs.Size != file.Size || theirs.Sum != file.Sum) {
				difference.Changed = append(difference.Changed, name)
			} else if !isShared && earlierSets[file.Set] && ownSets[file.Set] {
				difference.Extra = append(difference.Extra, name)
			}
		}
		for name, file := range earlier.Files {
			if _, isShared := own.Files[name]; !isShared && earlierSets[file.Set] && ownSets[file.Set] {
				difference.Missing = append(difference.Missing, name)
			}
		}

		if !difference.IsEmpty() {
			return earlier.host, difference
		}
		isNew = isNew && !hasAll
	}

	// Equal hosts are kept once, so that many need little memory and time.
	if isNew {
		d.unknown = append(d.unknown, own)
	}
	return "", difference
}

// refusal returns the value of Delivery.Difference.
func (d *Data) refusal(host string, found finding, inner comparison) string {
	if d.IsSecret {
		return ""
	}

	inv := d.inventory()
	outer := d.compare(inv.outer, found.Outer)
	outer.addMissing(inv.outer, found.Outer, nil)
	other, difference := "the launcher", datafiles.Difference{
		Changed: slices.Concat(inner.Changed, inner.settings, outer.Changed, outer.settings),
		Missing: slices.Concat(inner.Missing, outer.Missing),
		Extra:   slices.Concat(inner.Extra, outer.Extra),
	}

	if difference.IsEmpty() {
		unknown := listing{Files: outer.unknown.Files, IsCut: map[string]bool{}}
		maps.Copy(unknown.Files, inner.unknown.Files)
		maps.Copy(unknown.IsCut, inner.unknown.IsCut)
		maps.Copy(unknown.IsCut, outer.unknown.IsCut)
		other, difference = d.compareWithHosts(hostData{host, unknown})
		other = "host " + other
	}
	if difference.IsEmpty() {
		return ""
	}

	place := cmp.Or(found.Dir, &directory{Path: "the paths on the command line"}).Path
	return fmt.Sprintf("host %s has other data than %s, in %s (%s). Update or remove these files there. If the program does not "+
		"read them, or each host is meant to have its own, name them: ringrun -own-files 'NAME,…'", host, other, place, difference.Describe("only there"))
}
