package sampler

import (
	"fmt"
	"math"
	"math/bits"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	// AnySet replaces Samples.Set in the State, which must be equal on the peers of all sets.
	AnySet = "*"

	// Stream is the Count of a set whose size is not known.
	Stream = -1

	// MaxSetName is the length of the longest name of a set, in bytes.
	MaxSetName = 200

	// streamRoom is the number of positions that a Layout reserves for a stream.
	streamRoom = 1 << (bits.UintSize/2 + 8)
)

// A Set is a named data set, which only some peers hold.
type Set struct {
	Name string
	// Count is the number of its samples, or Stream.
	Count int
	// From is the first epoch in which it takes part.
	From int `json:",omitempty"`
	// Missed counts its samples that were due in a step, and were not used.
	Missed int `json:",omitempty"`
}

// Room returns the number of positions that the set has in a Layout.
func (s Set) Room() int {
	if s.Count == Stream {
		return streamRoom
	}
	return s.Count
}

// CheckName returns an error if a text cannot be the name of a set.
func CheckName(name string) error {
	isPrintable := utf8.ValidString(name) && !strings.ContainsFunc(name, unicode.IsControl)
	if name == "" || len(name) > MaxSetName || !isPrintable || name != strings.TrimSpace(name) {
		return fmt.Errorf("elastic: the set is named %.60q: expected 1 to %d bytes of printable text, without spaces at its ends", name, MaxSetName)
	}
	return nil
}

// A Layout numbers the positions of several sets, one set after the other. A step takes the same fraction of each:
//
//	| north: ######====.......... | south: ###==..... |      # earlier steps, = this step
//
// So one number describes the progress of an epoch: how many positions the steps have taken from all sets together.
// Streams advance equally fast. ringrun/sets.py has the same arithmetic for scripts.
type Layout []Set

// In returns the sets that take part in an epoch. Later sets are appended, so a set keeps its positions.
func (l Layout) In(epoch int) Layout {
	for k, set := range l {
		if set.From > epoch {
			return l[:k]
		}
	}
	return l
}

// Index returns the place of a set, or -1.
func (l Layout) Index(name string) int {
	for k, set := range l {
		if set.Name == name {
			return k
		}
	}
	return -1
}

// Streams reports whether the sets are streams. A run does not mix these with sets of a known size.
func (l Layout) Streams() bool { return len(l) > 0 && l[0].Count == Stream }

// Total returns the number of all positions. The first position of set k is l[:k].Total().
func (l Layout) Total() (total int) {
	for _, set := range l {
		total += set.Room()
	}
	return total
}

// Taken returns how many positions each set has given when all together have given so many. No element falls when
// progress grows.
func (l Layout) Taken(progress int) []int {
	taken := make([]int, len(l))
	left := l.Total()
	progress = min(progress, left)

	for k, set := range l {
		hi, lo := bits.Mul64(uint64(progress), uint64(set.Room()))
		lo, carry := bits.Add64(lo, uint64(left/2), 0)
		rounded, _ := bits.Div64(hi+carry, lo, uint64(left))

		taken[k] = int(rounded)
		progress -= taken[k]
		left -= set.Room()
	}
	return taken
}

// Between returns the positions that are taken between two values of the progress, in ascending order.
func (l Layout) Between(from, to int) []int {
	before, after := l.Taken(from), l.Taken(to)
	positions := make([]int, 0, to-from)

	first := 0
	for k, set := range l {
		for i := before[k]; i < after[k]; i++ {
			positions = append(positions, first+i)
		}
		first += set.Room()
	}
	return positions
}

// Split divides ascending positions by their sets.
func (l Layout) Split(positions []int) [][]int {
	parts := make([][]int, len(l))
	end := 0
	for k, set := range l {
		end += set.Room()
		n := countBelow(positions, end)
		parts[k], positions = positions[:n:n], positions[n:]
	}
	return parts
}

// Validate checks a Layout that came from another peer or from a file.
func (l Layout) Validate() error {
	total := 0
	seen := make(map[string]bool, len(l))
	for _, set := range l {
		if err := CheckName(set.Name); err != nil {
			return err
		}
		if set.Room() < 1 || set.Room() > math.MaxInt/2-total || set.From < 0 || seen[set.Name] {
			return fmt.Errorf("elastic: set %q, with %d samples from epoch %d on, is out of range or listed twice", set.Name, set.Count, set.From)
		}
		total += set.Room()
		seen[set.Name] = true
	}
	return nil
}
