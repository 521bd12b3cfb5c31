package remote

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
)

// A choice as the agent and the user get it.

// A Delivery describes what a host has of a program and its Data.
type Delivery struct {
	// ProgramSum is the checksum, by package pinned, of the host's executable or packed code.
	ProgramSum string `json:"program_sum,omitempty"`
	// Home is the home folder of the launcher.
	Home string `json:"home,omitempty"`
	// IsShared is set if the host sees the launcher's project itself. The fields below are then empty, but for Difference.
	IsShared bool `json:"is_shared,omitempty"`

	// Archive is the path on the host of all the packed Data, and Additions that of a part. At most one is set.
	Archive   string `json:"archive,omitempty"`
	Additions string `json:"additions,omitempty"`
	// Added names the files of Additions for the user.
	Added string `json:"added,omitempty"`
	// Outdated are those of them that replace the result of an earlier run.
	Outdated []string `json:"outdated,omitempty"`

	// OwnDir is the host's own directory for the project, or "".
	OwnDir string `json:"own_dir,omitempty"`
	// IsCopy is set if the workers start in a copy. That has links to the other entries of OwnDir, or to the folders in Base.
	IsCopy bool   `json:"is_copy,omitempty"`
	Base   string `json:"base,omitempty"`

	// Advice explains which files the host may lack, and how to supply them.
	Advice string `json:"advice,omitempty"`
	// Difference is the error of workers whose peers must have the same data, or "" if the hosts do not differ.
	Difference string `json:"difference,omitempty"`
}

// Sent returns the path of the archive that the host has received, or "".
func (d Delivery) Sent() string { return cmp.Or(d.Archive, d.Additions) }

// describe returns the Delivery for a choice. sent is the path of its archive on the host, or "".
func (d *Data) describe(c choice, sent string) Delivery {
	delivery := Delivery{Home: d.Home, IsCopy: c.isCopy}
	if c.home != nil {
		delivery.Base = c.home.Path
	}
	if c.own == nil {
		delivery.Archive = sent
		return delivery
	}

	files := slices.DeleteFunc(slices.Clone(c.send), func(name string) bool { return d.inventory().Folders[name] })
	delivery.OwnDir = c.own.Path
	delivery.Additions = sent
	if len(files) > 0 {
		delivery.Added = console.Few(files)
	}
	delivery.Outdated = slices.DeleteFunc(files, func(name string) bool { return !c.own.Entries.Files[name].IsResult })
	return delivery
}

// advice returns the value of Delivery.Advice.
func (d *Data) advice(host string, c choice) string {
	switch {
	case len(c.Changed)+len(c.Extra) > 0:
		return fmt.Sprintf("host %s has got no data of %s, because it has other data in %s (%s). If the program needs more files, copy them there",
			host, d.Root, c.own.Path, c.Describe("only there"))
	case c.reason != "":
		return fmt.Sprintf("%s was not copied to host %s, because %s. If the program reads files, put them at the same paths there",
			d.Root, host, c.reason)
	case d.script != nil:
		return ""
	case c.own == nil:
		return fmt.Sprintf("host %s has only a copy of %s, without hidden or large files. "+
			"If the program reads other files, or names them by absolute paths, put all its files at the same paths there", host, d.Root)
	}
	return fmt.Sprintf("host %s has its own files in %s, and gets no hidden or large ones of %s. If the program reads those, put them there",
		host, c.own.Path, d.Root)
}
