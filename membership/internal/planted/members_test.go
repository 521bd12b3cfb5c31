package planted

import (
	"cmp"
	"path"
	"slices"
)

// memberFaults remove the checks of tickets, guests, admission and the control port.
var memberFaults = slices.Concat(trustFaults, helloFaults, nodeFaults, rightsFaults, hostFaults)

// A removal is a fault without its file. test begins with a directory if that is not the file's.
type removal struct{ name, test, right, wrong string }

// removalsIn returns the faults of one file. Their names begin with area, so that -run can select them together.
func removalsIn(area, file string, removals []removal) []fault {
	var faults []fault
	for _, r := range removals {
		dir, test := path.Split(r.test)
		dir = cmp.Or(dir, path.Dir(file))
		faults = append(faults, fault{name: area + ": " + r.name, file: file, right: r.right, wrong: r.wrong, dir: dir, test: test})
	}
	return faults
}
