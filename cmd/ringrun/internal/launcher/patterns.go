package launcher

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
)

// patterns is the value of -result-files. A pattern that matches a folder matches all files below it.
type patterns []string

func (p *patterns) String() string { return strings.Join(*p, ",") }

// Set adds the patterns of a list with commas.
func (p *patterns) Set(list string) error {
	for pattern := range strings.SplitSeq(list, ",") {
		pattern = strings.TrimSpace(pattern)
		if _, err := path.Match(pattern, ""); err != nil || pattern == "" {
			return fmt.Errorf("%q is not a path, or a pattern such as out/*.pt", pattern)
		}
		*p = append(*p, path.Clean(pattern))
	}
	return nil
}

// match reports whether a pattern matches the name of a file, or its absolute path.
func (p patterns) match(file agent.Written) bool {
	return slices.ContainsFunc(p, func(pattern string) bool {
		name := file.Name
		if path.IsAbs(pattern) {
			name = file.Path
		}

		for ; name != path.Dir(name); name = path.Dir(name) {
			if matches, _ := path.Match(pattern, name); matches || name == pattern {
				return true
			}
		}
		return name == pattern
	})
}
