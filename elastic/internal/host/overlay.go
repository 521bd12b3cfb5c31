package host

import (
	"os"
	"slices"
	"sync"
)

// overlays are private mappings of a team's file that have replaced whole pages of a program's tensors. The addresses stay
// the same, so every slice, view and graph that refers to a tensor follows the update.
//
// The pages may be of Go's heap. The collector neither moves nor reads arrays of numbers, but it must not reuse a page
// that is still mapped from a file. So pinned refers to each overlay until it is removed.
type overlays struct {
	all    [][]byte
	faults int64 // page faults of the process before the last search for written pages
	pages  pageTable
}

var pinned sync.Map // its keys are the first bytes of overlays

// A span is a range of addresses.
type span struct{ from, to uintptr }

// coverable returns a function that reports whether an overlay may replace some pages. They must be ordinary memory: if
// the program has mapped them from a file, it expects the updates there.
func (o *overlays) coverable() (func(pages []byte) bool, error) {
	ordinary, err := anonymousMemory()

	return func(pages []byte) bool {
		from := addressOf(pages)
		within := func(s span) bool { return s.from <= from && from+uintptr(len(pages)) <= s.to }
		return from%uintptr(pageBytes) == 0 && (o.has(pages) || slices.ContainsFunc(ordinary, within))
	}, err
}

func (o *overlays) has(pages []byte) bool {
	return slices.ContainsFunc(o.all, func(each []byte) bool { return sameMemory(each, pages) })
}

// replace makes these the only overlays. The file must have the same bytes as the memory.
func (o *overlays) replace(file *os.File, places []placement) error {
	o.all = slices.DeleteFunc(o.all, func(old []byte) bool {
		stays := slices.ContainsFunc(places, func(p placement) bool { return sameMemory(p.own, old) })
		return !stays && remove(old)
	})

	for _, p := range places {
		if err := mapOver(p.own, file, p.at); err != nil {
			return err
		}
		if !o.has(p.own) {
			pinned.Store(&p.own[0], nil)
			o.all = append(o.all, p.own)
		}
	}
	return nil
}

func (o *overlays) removeAll() {
	o.all = slices.DeleteFunc(o.all, remove)
	o.pages.close()
}

// remove turns an overlay into ordinary memory, and reports whether it could. One that stays works as well.
func remove(overlay []byte) bool {
	if makeAnonymous(overlay) != nil {
		return false
	}
	pinned.Delete(&overlay[0])
	return true
}

// written reports whether this process has written to an overlay. That takes a page fault, and most steps have none.
func (o *overlays) written() bool {
	faults := pageFaults()
	if faults == o.faults {
		return false
	}
	if slices.ContainsFunc(o.all, o.pages.hasPrivate) {
		return true
	}
	o.faults = faults
	return false
}
