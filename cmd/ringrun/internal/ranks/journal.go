package ranks

import (
	"fmt"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/allreduce"
)

// A journal has the requests that the script has made since its spare was forked. A spare that takes over makes them
// again, and gets the same results without any other rank. Its inputs must be the same too, which proves that it has the
// state that the other ranks have seen.
type journal struct {
	entries map[uint64]*entry
	unused  map[int][][]byte // the memory of forgotten entries, by size
	garbage int              // the bytes that were dropped since the last collection
}

// An entry is a request and its result.
type entry struct {
	request *request
	memory  []byte // its region, until it is done
	result  result
	done    chan struct{} // closed when result and output are set

	// These are set only in a journal.
	output []byte // as long as the region
	hash   uint64 // of the input
}

// A divergedError reports that a spare does not repeat what its predecessor did.
type divergedError struct{ error }

func newJournal() *journal {
	return &journal{entries: map[uint64]*entry{}, unused: map[int][][]byte{}}
}

// add records a request that is about to run.
func (j *journal) add(e *entry) {
	e.output = j.allocate(len(e.memory))
	e.hash = allreduce.Of(e.memory[:e.request.input]).Hash()
	j.entries[e.request.number] = e
}

// finish ends an entry, which then no longer uses its region.
func (e *entry) finish(res result) {
	e.result = res
	if res.err == nil {
		copy(e.output, e.memory[:res.length])
	}
	close(e.done)
}

// unfinished returns the requests that still use their regions.
func (j *journal) unfinished() (all []*request) {
	if j == nil {
		return nil
	}
	for _, e := range j.entries {
		select {
		case <-e.done:
		default:
			all = append(all, e.request)
		}
	}
	return all
}

func (j *journal) allocate(size int) []byte {
	free := j.unused[size]
	if len(free) == 0 {
		return make([]byte, size)
	}
	j.unused[size] = free[:len(free)-1]
	return free[len(free)-1]
}

// forget drops the requests before a number, except those that open lists: the new spare still waits for these.
func (j *journal) forget(next uint64, open string) {
	kept := strings.Fields(open)
	j.dropUnused()
	for number, e := range j.entries {
		if number < next && !slices.Contains(kept, strconv.FormatUint(number, 10)) {
			delete(j.entries, number)
			j.unused[len(e.output)] = append(j.unused[len(e.output)], e.output)
		}
	}
}

// dropUnused drops the memory that no request has taken since the last spare. Much of it, as after the broadcast of a model,
// goes back to the system at once: steps allocate so little that the next collection would be minutes away.
func (j *journal) dropUnused() {
	const much = 32 << 20
	for size, free := range j.unused {
		j.garbage += size * len(free)
	}
	clear(j.unused)

	inUse := 0
	for _, e := range j.entries {
		inUse += len(e.output)
	}
	if j.garbage > max(much, inUse/2) {
		j.garbage = 0
		go debug.FreeOSMemory()
	}
}

// find returns the entry that a spare's request repeats, or one with a divergedError. remark is for the user.
func (j *journal) find(r *request, input []byte) (e *entry, remark string) {
	if j != nil {
		e = j.entries[r.number]
	}

	switch {
	case e == nil:
		return diverged("the result of %s was not kept", describe(r.text)), ""
	case r.kind == kindAgain:
		return e, ""
	case !sameCall(*r, *e.request):
		return diverged("its spare calls %s, where the original process had called %s", describe(r.text), describe(e.request.text)), ""
	case allreduce.Of(input).Hash() == e.hash:
		return e, ""
	case isStatistic(r):
		return e, fmt.Sprintf("the spare process passes different numbers to %s than the process that it replaces, perhaps a measured time; the original result is used", describe(r.text))
	}
	return diverged("its spare computes different values for %s than the original process, so the script depends on a clock, on the system's random "+
		"numbers or on files that have changed", describe(r.text)), ""
}

// sameCall reports whether two requests differ only in the place of their regions.
func sameCall(a, b request) bool {
	a.at = b.at
	return a == b
}

// isStatistic reports whether a request reduces a few floats that are no gradients. The result replaces the input, so the
// ranks stay equal even if that input differs.
func isStatistic(r *request) bool {
	const mostBytes = 32
	isFloat := r.element == allreduce.Float32 || r.element == allreduce.Float64
	return r.kind == kindReduce && isFloat && r.tag == 0 && r.input <= mostBytes
}

func diverged(format string, args ...any) *entry {
	e := &entry{result: result{err: divergedError{fmt.Errorf(format, args...)}}, done: make(chan struct{})}
	close(e.done)
	return e
}
