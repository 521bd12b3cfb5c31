// Package journal keeps the events of an agent in bounded files, so that a launcher can read what it has missed, also
// after the agent has exited.
//
// Records are numbered in one sequence, but each Class has its own files and its own bound, so that a flood of output
// cannot push out the exit of a worker. A file is named CLASS-FIRST, and has a line "NUMBER DATA" for each record.
// Records are written in the background. Those that cannot be written, as on a disk that is full or hangs, stay in memory.
package journal

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
)

// A Class is a kind of records that share a bound.
type Class int

const (
	Lives   Class = iota // the starts and ends of workers and agents
	Reports              // the progress of workers
	Audit
	Output
	classes
)

var classNames = [classes]string{"lives", "reports", "audit", "output"}

// Bounds has the most bytes of each class. Beyond that, its oldest records are dropped.
type Bounds [classes]int64

// DefaultBounds are the bounds of an agent's journal.
var DefaultBounds = Bounds{Lives: 32 << 20, Reports: 32 << 20, Audit: 256 << 20, Output: 64 << 20}

const (
	segmentsPerClass = 8
	memoryCost       = 4 // a byte in memory counts as so many in a file
	readBytes        = 64 << 10

	// The high bits of a number identify the writer. A power cut may lose records that were read already, and their
	// numbers must not be used again.
	writerShift = 32
)

// A Journal is a sequence of records. It and its readers must not be used concurrently.
type Journal struct {
	dir      string
	bounds   Bounds
	segments [classes][]*segment // the oldest first
	last     uint64
	files    ownfiles.Queue
}

// Open continues the journal in dir, or keeps one in memory if dir is "". New records get numbers above those in dir and
// above after. writer should exceed that of earlier calls, as the time in seconds does.
func Open(dir string, bounds Bounds, writer uint32, after uint64) *Journal {
	j := &Journal{dir: dir, bounds: bounds}

	entries, _ := os.ReadDir(dir) // sorted by name; without a folder there are no earlier records
	for class, className := range classNames {
		for _, entry := range entries {
			digits, isOfClass := strings.CutPrefix(entry.Name(), className+"-")
			first, err := strconv.ParseUint(digits, 16, 64)
			if !isOfClass || err != nil {
				continue
			}
			if info, err := entry.Info(); err == nil {
				old := &segment{first: first, size: info.Size(), stored: info.Size(), name: filepath.Join(dir, entry.Name()), sealed: true}
				j.segments[class] = append(j.segments[class], old)
				after = max(after, first)
			}
		}
	}

	j.last = max(uint64(writer), after>>writerShift+1) << writerShift
	return j
}

// Last returns the number of the newest record. The next one gets the number after it.
func (j *Journal) Last() uint64 { return j.last }

// Append adds a record, which must have no line break.
func (j *Journal) Append(class Class, data []byte) {
	j.last++
	line := fmt.Appendf(nil, "%d %s\n", j.last, data)

	s := j.writable(class)
	if s.append(line) {
		j.files.Go(j.dir, s.store)
	}
	s.release(tailBytes)
}

// IsOnDisk reports whether all records would outlive this process, after Close.
func (j *Journal) IsOnDisk() bool {
	for _, all := range j.segments {
		for _, s := range all {
			if !s.reachesDisk() {
				return false
			}
		}
	}
	return !j.files.Hangs()
}

// Close writes the remaining records and closes the files, unless the folder hangs.
func (j *Journal) Close() {
	for _, all := range j.segments {
		for _, s := range all {
			j.seal(s)
		}
	}
	j.flush()
}

// flush waits for the operations that are queued.
func (j *Journal) flush() {
	_ = j.files.Try(j.dir, func() error { return nil }) // the queue reports a hang
}

// writable returns the segment for the next record of a class.
func (j *Journal) writable(class Class) *segment {
	if all := j.segments[class]; len(all) > 0 {
		if s := all[len(all)-1]; !s.sealed && s.cost() < j.bounds[class]/segmentsPerClass {
			return s
		}
	}

	j.makeRoom(class)
	s := &segment{first: j.last}
	if j.dir != "" {
		s.name = filepath.Join(j.dir, fmt.Sprintf("%s-%016x", classNames[class], s.first))
	}
	j.segments[class] = append(j.segments[class], s)
	return s
}

// makeRoom seals the segments of a class, and drops as many old ones as a new one needs room.
func (j *Journal) makeRoom(class Class) {
	all := j.segments[class]
	costs := make([]int64, len(all))
	total := j.bounds[class] / segmentsPerClass
	for i, s := range all {
		if s.sealed { // readers that keep up have left it
			s.release(0)
		}
		j.seal(s)
		costs[i] = s.cost()
		total += costs[i]
	}

	var kept []*segment
	for i, s := range all {
		if total <= j.bounds[class] && s.size > 0 {
			kept = append(kept, s)
			continue
		}

		total -= costs[i]
		s.discard()
		if s.name != "" {
			j.files.Go(j.dir, func() { os.Remove(s.name) })
		}
	}
	j.segments[class] = kept
}

func (j *Journal) seal(s *segment) {
	if !s.sealed && s.name != "" {
		j.files.Go(j.dir, func() { s.file.Close() }) // harmless if there is none
	}
	s.sealed = true
}

// A Reader returns the records of a journal in order, without those that have been dropped.
type Reader struct {
	journal *Journal
	last    uint64
	places  [classes]place
	isStuck bool
}

// A place is how far a Reader has come in one class.
type place struct {
	segment uint64 // its first number
	offset  int64
	unread  []byte // the bytes before offset that were not returned yet
}

// After returns a reader for the records with greater numbers, including those that are appended later.
func (j *Journal) After(number uint64) *Reader {
	r := &Reader{journal: j, last: number}
	for class, all := range j.segments {
		for _, s := range all {
			if s.first <= number {
				r.places[class].segment = s.first
			}
		}
	}
	return r
}

// Next returns the next record, if there is one whose number is at most limit.
func (r *Reader) Next(limit uint64) (data []byte, ok bool) {
	r.isStuck = false
	for class := range classes {
		if number, head, found := r.head(class); found && number <= limit {
			limit, data, ok = number, head, true
		}
	}
	if r.isStuck {
		return nil, false
	}
	if ok {
		r.last = limit
	}
	return data, ok
}

// IsStuck reports whether the last call of Next has returned nothing because a file hangs. A later call may succeed.
func (r *Reader) IsStuck() bool { return r.isStuck }

// Behind returns about how many bytes are left to read.
func (r *Reader) Behind() (n int64) {
	for class, p := range r.places {
		for _, s := range r.journal.segments[class] {
			switch {
			case s.first == p.segment:
				n += s.size - p.offset
			case s.first > p.segment:
				n += s.size
			}
		}
	}
	return n
}

// head returns the first record of a class that Next has not returned. It skips lines that a power cut has damaged.
func (r *Reader) head(class Class) (number uint64, data []byte, ok bool) {
	p := &r.places[class]
	for {
		line, rest, isWhole := bytes.Cut(p.unread, []byte("\n"))
		if !isWhole {
			if !r.readMore(class) {
				return 0, nil, false
			}
			continue
		}

		digits, data, _ := bytes.Cut(line, []byte(" "))
		number, err := strconv.ParseUint(string(digits), 10, 64)
		isPlausible := err == nil && number <= r.journal.last && number-p.segment < 1<<writerShift
		if isPlausible && number > r.last {
			return number, data, true
		}
		p.unread = rest
	}
}

// readMore advances in a class, and reports whether it could.
func (r *Reader) readMore(class Class) bool {
	p := &r.places[class]
	for _, s := range r.journal.segments[class] {
		if s.first > p.segment {
			*p = place{segment: s.first}
		}
		if s.first < p.segment || p.offset == s.size {
			continue
		}

		data, next, err := s.read(&r.journal.files, p.offset)
		if err != nil {
			r.isStuck = true
			return false
		}
		if len(data) == 0 {
			p.unread = nil // the rest of its line is lost
		}
		p.unread = append(p.unread, data...)
		p.offset = next
		return true
	}
	return false
}
