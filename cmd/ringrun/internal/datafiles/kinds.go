// Package datafiles tells whether a run trains on the same files as another host, or as its checkpoint did.
//
//	kinds.go       which files count as data, by their names
//	sums.go        checksums, each of which is computed once
//	written.go     the files that earlier runs have written, and that are therefore results
//	scope.go       where a program's data is looked for
//	inputs.go      the files that a program reads, for its checkpoints
//	opened_*.go    how the agent learns which those are
//
// Package remote compares the hosts.
package datafiles

import (
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
)

// A Kind is the part that a file has in a project.
type Kind int

// Only Data and Settings are compared.
const (
	Other    Kind = iota // code, executables, notes, logs and backups
	Settings             // a user edits these between two runs of one training
	Data
)

var (
	codeName     = regexp.MustCompile(`\.(py|pyc|go|sh|ipynb|so)$|^go\.(mod|sum|work)$`)
	noteName     = regexp.MustCompile(`^(README|LICENSE|NOTICE|CHANGELOG|Makefile|Dockerfile|requirements)\b`)
	logName      = regexp.MustCompile(`\.log$|^(nohup\.out|slurm-.*\.(out|err)|log|out|err)$`)
	settingsName = regexp.MustCompile(`\.(yaml|yml|toml|ini|cfg|gin)$`)
)

// HasSettingsType reports whether a file's name ends like one of Settings.
func HasSettingsType(name string) bool { return settingsName.MatchString(name) }

// KindOf returns the kind of a file.
func KindOf(path string, mode fs.FileMode) Kind {
	name := filepath.Base(path)
	isExecutable := mode&0o100 != 0 && filepath.Ext(name) == ""
	switch {
	case isExecutable, IsLog(name), IsHidden(name), codeName.MatchString(name), noteName.MatchString(name):
		return Other
	case HasSettingsType(name):
		return Settings
	}
	return Data
}

// IsLog reports whether a file has a name to which output is usually redirected.
func IsLog(path string) bool { return logName.MatchString(filepath.Base(path)) }

// IsHidden reports whether an entry of a folder is no part of a project. That includes backups such as model.pt.~1~.
func IsHidden(name string) bool {
	return strings.HasPrefix(name, ".") || strings.HasSuffix(name, "~") || name == "__pycache__"
}

// A Set stands for the files of one type below one entry at the top of a project, or at the top itself. Programs list such
// files, so each of them matters if one does.
type Set struct {
	Folder    string // "." for the top
	Extension string
}

// SetOf returns the set of a file whose name begins at the top of its project.
func SetOf(name string) Set {
	folder, _, isBelow := strings.Cut(name, string(filepath.Separator))
	if !isBelow {
		folder = "."
	}
	return Set{folder, filepath.Ext(name)}
}

// Patterns is the value of an option that names files. A pattern that matches a folder matches all files below it.
type Patterns []string

func (p *Patterns) String() string { return strings.Join(*p, ",") }

// Set adds the patterns of a list with commas.
func (p *Patterns) Set(list string) error {
	for pattern := range strings.SplitSeq(list, ",") {
		pattern = strings.TrimSpace(pattern)
		if _, err := path.Match(pattern, ""); err != nil || pattern == "" {
			return fmt.Errorf("%q is not a path, or a pattern such as out/*.pt", pattern)
		}
		*p = append(*p, path.Clean(pattern))
	}
	return nil
}

// Match reports whether a pattern matches the name of a file, or its absolute path.
func (p Patterns) Match(name, absolute string) bool {
	return slices.ContainsFunc(p, func(pattern string) bool {
		name := name
		if path.IsAbs(pattern) {
			name = absolute
		}

		for ; name != path.Dir(name); name = path.Dir(name) {
			if matches, _ := path.Match(pattern, name); matches || name == pattern {
				return true
			}
		}
		return name == pattern
	})
}

// A Difference names the files in which one version of some data differs from another.
type Difference struct {
	Changed, Missing, Extra []string
}

// IsEmpty reports whether there are none.
func (d Difference) IsEmpty() bool { return len(d.Changed)+len(d.Missing)+len(d.Extra) == 0 }

// Describe returns a text such as "changed: a, b; missing: c". extra is the label of the last list.
func (d Difference) Describe(extra string) string {
	var parts []string
	add := func(label string, names []string) {
		if len(names) > 0 {
			parts = append(parts, label+": "+console.Few(slices.Sorted(slices.Values(names))))
		}
	}
	add("changed", d.Changed)
	add("missing", d.Missing)
	add(extra, d.Extra)
	return strings.Join(parts, "; ")
}
