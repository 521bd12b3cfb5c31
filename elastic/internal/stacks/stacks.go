// Package stacks finds out where a training program is: in the goroutines of this process, or in the threads of a Python
// script for which this process is the peer.
package stacks

import (
	"fmt"
	"slices"
	"strings"
)

// A Frame is one call.
type Frame struct {
	Function string
	File     string
	Line     int

	// IsOwn is set for the user's code, as opposed to ringrun and other libraries.
	IsOwn bool
}

// A Stack is the calls of a goroutine or thread, the innermost first.
type Stack []Frame

// A summary has so many stacks, and so many frames of each. The innermost ones appear even if they are a library's.
const (
	mostStacks  = 3
	mostFrames  = 8
	innerFrames = 2
)

// Summary returns a few indented lines about the first stacks with the user's code. Without any it shows the first stack.
func Summary(all []Stack) string {
	var texts []string
	for _, s := range all {
		if len(texts) < mostStacks && s.hasOwn() && !slices.Contains(texts, s.summary()) {
			texts = append(texts, s.summary())
		}
	}

	if len(texts) == 0 && len(all) > 0 {
		return all[0].summary()
	}
	return strings.Join(texts, "\n  and concurrently:\n")
}

func (s Stack) hasOwn() bool {
	return slices.ContainsFunc(s, func(f Frame) bool { return f.IsOwn })
}

func (s Stack) summary() string {
	showsAll := !s.hasOwn()

	var lines []string
	for i, f := range s {
		if len(lines) < mostFrames && (i < innerFrames || f.IsOwn || showsAll) {
			lines = append(lines, fmt.Sprintf("    %s:%d in %s", f.File, f.Line, f.Function))
		}
	}
	return strings.Join(lines, "\n")
}
