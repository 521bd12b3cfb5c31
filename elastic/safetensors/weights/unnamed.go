package weights

import (
	"regexp"
	"slices"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

// madeUpName matches the names that are made up for Gorgonia's nodes without one. The second form is Gorgonia's own, which
// files of version 0.7.0 and earlier may have. An export appends a number such as #2 to a name that it has used before.
var madeUpName = regexp.MustCompile(`^(unnamed\d*|%!s\(<nil>\)\(\))(#\d+)?$`)

// matchUnnamed finds unnamed weights in a file by their shapes. Their numbers are only positions in a list, which may have
// been another when the file was written. The shape identifies them, since Gorgonia merges the unnamed nodes of one shape.
func matchUnnamed(f *safetensors.File, all []placed) {
	var ours []*placed
	for i, p := range all {
		if !p.hasFixedName && madeUpName.MatchString(p.Name) {
			ours = append(ours, &all[i])
		}
	}
	if len(ours) == 0 {
		return
	}

	theirs := slices.DeleteFunc(List(f), func(w Weight) bool { return !madeUpName.MatchString(w.Name) })
	matches := make(map[*placed]string)
	for _, p := range ours {
		// Nodes of different graphs can have one shape. Then only the number tells them apart.
		hasTwin := slices.ContainsFunc(ours, func(q *placed) bool { return q != p && slices.Equal(q.Shape, p.Shape) })
		fitting := slices.DeleteFunc(slices.Clone(theirs), func(w Weight) bool { return !slices.Equal(w.Shape, p.Shape) })
		if !hasTwin && len(fitting) == 1 {
			matches[p] = fitting[0].Name
		}
	}
	rename(ours, matches)
}

// rename gives some tensors the names of their matches in a file. One without a match must not read another's.
func rename(all []*placed, matches map[*placed]string) {
	isTaken := make(map[string]bool)
	for _, name := range matches {
		isTaken[name] = true
	}

	for _, p := range all {
		if name, isMatched := matches[p]; isMatched {
			p.Name = name
		} else if isTaken[p.Name] {
			p.isAbsent = true
		}
	}
}
