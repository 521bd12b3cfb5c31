package batches

import (
	"runtime"
	"slices"
)

// This file lets go of the graphs that the program has dropped. Only their memory depends on it, and no value.

// collectIfGrown is called before each step. To look at a weak pointer keeps its target alive through a collection that is under
// way, and each step looks at all variables. So if steps are shorter than collections, only one between two steps frees a graph.
// That takes time, and so happens only when the number of variables has doubled.
func (vs *variables) collectIfGrown() {
	if vs.fewest > 0 && len(vs.all) > 2*vs.fewest {
		vs.forgetDropped()
		vs.fewest = 0
	}
	if vs.fewest == 0 || len(vs.all) < vs.fewest {
		vs.fewest = len(vs.all)
	}
}

// forgetDropped removes the variables of the graphs that the program has dropped, which may resemble those that it uses.
func (vs *variables) forgetDropped() {
	for _, v := range vs.all {
		if !v.IsTrained && !v.isFrozen && v.Role == copyRole {
			v.held = nil
		}
	}
	runtime.GC()

	vs.all = slices.DeleteFunc(vs.all, func(v *variable) bool {
		isGone := v.isGone()
		if isGone {
			vs.forget(v)
		}
		return isGone
	})
}
