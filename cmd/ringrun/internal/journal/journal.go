// Package journal keeps the events of an agent in bounded files, so that a launcher can read what it has missed, also
// after the agent has exited.
//
// Records are numbered in one sequence, but each Class has its own files and its own bound, so that a flood of output
// cannot push out the exit of a worker. A file is named CLASS-FIRST, and has a line "NUMBER DATA" for each record.
// Records that cannot be written, as on a full disk, stay in memory.
package journal

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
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
}

// A segment is consecutive records of one class.
type segment struct {
	first  uint64
	size   int64
	name   string   // "": the records are in memory
	file   *os.File // nil once it is sealed
	memory []byte
	sealed bool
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
				old := &segment{first: first, size: info.Size(), name: filepath.Join(dir, entry.Name()), sealed: true}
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
	if s.file != nil {
		if _, err := s.file.Write(line); err != nil {
			s = j.addSegment(class)
		}
	}
	if s.file == nil {
		s.memory = append(s.memory, line...)
	}
	s.size += int64(len(line))
}

// IsOnDisk reports whether all records would outlive this process.
func (j *Journal) IsOnDisk() bool {
	for _, all := range j.segments {
		for _, s := range all {
			if s.name == "" {
				return false
			}
		}
	}
	return true
}

// Close closes the files.
func (j *Journal) Close() {
	for _, all := range j.segments {
		for _, s := range all {
			s.seal()
		}
	}
}

// writable returns the segment for the next record of a class.
func (j *Journal) writable(class Class) *segment {
	if all := j.segments[class]; len(all) > 0 {
		if s := all[len(all)-1]; !s.sealed && s.cost() < j.bounds[class]/segmentsPerClass {
			return s
		}
	}

	s := j.addSegment(class)
	if j.dir == "" {
		return s
	}
	name := filepath.Join(j.dir, fmt.Sprintf("%s-%016x", classNames[class], s.first))
	if file, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600); err == nil {
		s.name, s.file = name, file
	}
	return s
}

// addSegment begins a segment in memory, and drops as many old ones as it needs room.
func (j *Journal) addSegment(class Class) *segment {
	total := j.bounds[class] / segmentsPerClass
	for _, s := range j.segments[class] {
		s.seal()
		total += s.cost()
	}

	var kept []*segment
	for _, s := range j.segments[class] {
		if total <= j.bounds[class] && s.size > 0 {
			kept = append(kept, s)
			continue
		}
		total -= s.cost()
		if s.name != "" {
			os.Remove(s.name)
		}
	}

	s := &segment{first: j.last}
	j.segments[class] = append(kept, s)
	return s
}

func (s *segment) cost() int64 {
	if s.name == "" {
		return memoryCost * s.size
	}
	return s.size
}

func (s *segment) seal() {
	s.file.Close() // harmless if there is none
	s.file = nil
	s.sealed = true
}

// read returns some bytes from an offset on, or none if the file has been removed or damaged.
func (s *segment) read(offset int64) []byte {
	end := min(s.size, offset+readBytes)
	if s.name == "" {
		return s.memory[offset:end]
	}

	file := s.file
	if file == nil {
		file, _ = os.Open(s.name) // a nil file reads nothing
		defer file.Close()
	}
	b := make([]byte, end-offset)
	n, _ := file.ReadAt(b, offset)
	return b[:n]
}

// A Reader returns the records of a journal in order, without those that have been dropped.
type Reader struct {
	journal *Journal
	last    uint64
	places  [classes]place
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
	for class := range classes {
		if number, head, found := r.head(class); found && number <= limit {
			limit, data, ok = number, head, true
		}
	}
	if ok {
		r.last = limit
	}
	return data, ok
}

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
			if !p.readMore(r.journal.segments[class]) {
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

// readMore adds to the unread bytes, and reports whether there were any.
func (p *place) readMore(segments []*segment) bool {
	for _, s := range segments {
		if s.first > p.segment {
			*p = place{segment: s.first}
		}
		if s.first < p.segment || p.offset == s.size {
			continue
		}

		b := s.read(p.offset)
		if len(b) == 0 {
			p.offset = s.size
			continue
		}
		p.unread = append(p.unread, b...)
		p.offset += int64(len(b))
		return true
	}
	return false
}
