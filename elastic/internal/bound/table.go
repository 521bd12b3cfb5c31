package bound

import (
	"encoding/binary"
	"slices"
)

// A Table holds the History of each peer of a view, by rank. A peer needs only its own History to report. It
// follows the others' too, so that any peer can write all of them to a checkpoint.
type Table []History

// Keep advances every History by the step that v has judged.
func (t Table) Keep(v *Verdict) {
	for rank, h := range t {
		t[rank] = h.After(v, rank)
	}
}

// Reorder returns the Table for another view. before and after are the IDs of the peers by rank. A newcomer gets
// an empty History.
func (t Table) Reorder(before, after []string) Table {
	byID := make(map[string]History, len(t))
	for rank, h := range t {
		byID[before[rank]] = h
	}

	reordered := make(Table, len(after))
	for rank, id := range after {
		reordered[rank] = byID[id]
	}
	return reordered
}

// Resume returns the Table with which a number of peers continue from a checkpoint that holds t. With as many peers
// as before, each rank continues its History. Otherwise the ranks mean nothing, and every peer begins with the
// upper medians of the peaks, as a newcomer does.
func (t Table) Resume(peers int) Table {
	if len(t) == peers {
		return slices.Clone(t)
	}

	var peaks, recents []level
	for _, h := range t {
		if h.steps == warmSteps {
			peaks = append(peaks, h.peak)
			recents = append(recents, h.recent)
		}
	}
	if len(peaks) == 0 {
		return make(Table, peers)
	}

	slices.Sort(peaks)
	slices.Sort(recents)
	typical := History{peak: medianWithout(peaks, none), recent: medianWithout(recents, none), steps: warmSteps}
	return slices.Repeat(Table{typical}, peers)
}

// historyBytes is the size of an encoded History. It is fixed, so that the checkpoints of a run are equally long.
//
//	+------+--------+--------+-------+---------+------+
//	| peak | recent | others | steps | strikes | calm |
//	+------+--------+--------+-------+---------+------+
//	  2      2        2        1       1         1       bytes, little-endian
const historyBytes = 9

// Encode returns the Table as a checkpoint stores it.
func (t Table) Encode() []byte {
	b := make([]byte, 0, historyBytes*len(t))
	for _, h := range t {
		for _, l := range []level{h.peak, h.recent, h.others} {
			b = binary.LittleEndian.AppendUint16(b, uint16(l))
		}
		b = append(b, byte(h.steps), byte(h.strikes), byte(h.calm))
	}
	return b
}

// DecodeTable is the inverse of Encode. The bytes may come from another peer, so it limits every value to its range.
func DecodeTable(b []byte) Table {
	var t Table
	for ; len(b) >= historyBytes; b = b[historyBytes:] {
		levelAt := func(offset int) level { return min(level(binary.LittleEndian.Uint16(b[offset:])), huge) }
		t = append(t, History{
			peak:    levelAt(0),
			recent:  levelAt(2),
			others:  levelAt(4),
			steps:   min(int(b[6]), warmSteps),
			strikes: min(int(b[7]), maxStrikes),
			calm:    min(int(b[8]), calmSteps),
		})
	}
	return t
}
