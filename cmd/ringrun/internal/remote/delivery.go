package remote

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
)

// A choice as the agent and the user get it.

// A Delivery describes what a host has of a program and its Data.
type Delivery struct {
	// ProgramSum is the checksum, by package pinned, of the host's executable or packed code.
	ProgramSum string `json:"program_sum,omitempty"`
	// Archive is the path of the packed Data on the host, or "" if it has received none.
	Archive string `json:"archive,omitempty"`
	// Advice explains which files the host may lack, and how to supply them. It is "" if the host sees the launcher's own files.
	Advice string `json:"advice,omitempty"`
	// Home is the home folder of the launcher.
	Home string `json:"home,omitempty"`

	// OwnDir is the host's own directory for the project, or "". With an Archive it is outdated.
	OwnDir string `json:"own_dir,omitempty"`
	// Folders are those of the project that OwnDir lacks. The agent creates them, since a program may save into one.
	Folders []string `json:"folders,omitempty"`
	// Additions is the path on the host of the packed files that OwnDir lacks, or "". Added names them for the user.
	Additions string `json:"additions,omitempty"`
	Added     string `json:"added,omitempty"`

	// Base is the host's directory of which the workers' copy also shows entries, or "". With Additions it is OwnDir, which
	// then stays as it is. The entries of Taken appear file by file, and those of Linked as a whole.
	Base   string   `json:"base,omitempty"`
	Taken  []string `json:"taken,omitempty"`
	Linked []string `json:"linked,omitempty"`

	// Differences names the files in which OwnDir differs from the launcher's project, or is "".
	Differences string `json:"differences,omitempty"`
	// Remark is what else the user should know about the choice of the directory, or "". It continues a sentence.
	Remark string `json:"remark,omitempty"`
}

// Sent returns the path of the archive that the host has received, or "".
func (d Delivery) Sent() string { return cmp.Or(d.Archive, d.Additions) }

// describe returns the Delivery for a choice. sent is the path of its archive on the host, or "".
func (l launch) describe(c choice, found finding, sent string) Delivery {
	d := Delivery{Folders: c.folders, Taken: c.taken, Linked: c.linked}
	if c.isCopy {
		d.Archive = sent
	} else if sent != "" {
		d.Additions = sent
		d.Added = console.Few(c.add)
		if len(c.add) == 0 {
			d.Added = console.Few(c.folders)
		}
	}
	if c.base != nil {
		d.Base = c.base.Path
	}

	if c.own != nil {
		d.OwnDir = c.own.Path
		d.Differences = l.differences(c)
		if unread := c.own.unread(); len(unread) > 0 {
			d.Remark = fmt.Sprintf("; of %s only the size was compared with the launcher's", console.Few(unread))
		}
	}
	if shown := slices.Concat(c.taken, c.linked); c.isCopy && len(shown) > 0 {
		d.Remark += fmt.Sprintf("; it also shows that host's own %s from %s", console.Few(shown), d.Base)
	}
	if hidden := l.hidden(c); c.own == nil && len(hidden) > 0 {
		d.Remark += fmt.Sprintf("; that host's own %s in %s is not used", console.Few(hidden), d.Base)
	}
	return d
}

// hidden returns the entries of a copy's base that have the name of one of the launcher's.
func (l launch) hidden(c choice) []string {
	if c.base == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(c.base.Entries), func(name string) bool {
		return !l.has(name) || !isData(name) || slices.Contains(c.taken, name)
	})
}

// differences returns the value of Delivery.Differences.
func (l launch) differences(c choice) string {
	missing := slices.DeleteFunc(l.missing(c.own), func(name string) bool {
		_, isAdded := slices.BinarySearch(c.add, name)
		return isAdded
	})

	var parts []string
	add := func(what string, names []string) {
		if len(names) > 0 {
			parts = append(parts, what+console.Few(names))
		}
	}
	add("changed: ", c.own.changed())
	add("missing: ", missing)
	add("only there: ", c.own.Extra)
	return strings.Join(parts, "; ")
}

// advice returns the value of Delivery.Advice. withheld is the reason why the host has got nothing, or "".
func (d *Data) advice(host string, c choice, delivery Delivery, withheld string) string {
	switch {
	case len(c.held) > 0:
		return fmt.Sprintf("host %s has not got %s, because it has other data of that type in %s, with which these would mix. "+
			"If the program needs them, copy them there, or name them on the command line", host, console.Few(c.held), delivery.OwnDir)
	case d.script != nil:
		return ""
	case withheld != "":
		return fmt.Sprintf("%s was not copied to host %s, because %s. If the program reads files, put them at the same paths there",
			d.Root, host, withheld)
	case c.isCopy:
		return fmt.Sprintf("host %s has only a copy of %s, without hidden or large files. "+
			"If the program reads other files, or names them by absolute paths, put all its files at the same paths there", host, d.Root)
	}
	return fmt.Sprintf("host %s has its own files in %s, and gets no hidden or large ones of %s. If the program reads those, put them there",
		host, delivery.OwnDir, d.Root)
}
