package blackbox

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// The file formats of the package: the black box, in which a Box records a peer's recent events so that
// they survive a crash, and further down the End, a JSON file on how a process exited. A box is
//
//	0        +--------------------------------------------+
//	         | magic, 8 bytes; a record: the Header       |
//	3072     +--------------------------------------------+
//	         | Gauge (current activity), if Turn is even  |
//	3584     +--------------------------------------------+
//	         | Gauge, if Turn is odd                      |
//	4096     +--------------------------------------------+
//	         | circular buffer of records, each an Event  |
//	         +--------------------------------------------+
//
// A record begins at a multiple of 8 bytes:
//
//	+--------+-------+----------------+
//	| length | crc32 | JSON           |
//	+--------+-------+----------------+
//	  4        4       length           bytes, little-endian
//
// The record of a gauge, which is written several times per step, is binary instead:
//
//	+--------+-------+----------------------------------------+-----------------+-------+
//	| length | crc32 | turn, time, since, step, epoch, memory | bucket, buckets | phase |
//	+--------+-------+----------------------------------------+-----------------+-------+
//	  4        4       8 each                                   4 each            the rest
//
// The checksum is the CRC-32C of the payload, seeded with the length. There is no write position: Parse
// scans for records with a valid checksum and sorts them by sequence number. So it skips a record that is
// torn by a crash or partly overwritten. The two gauge slots are written alternately, so one is intact.
const (
	magic      = "RINGBOX1"
	gaugeAt    = 3072
	gaugeSize  = 512
	recordAt   = 4096
	headLen    = 8
	maxPayload = 2800 // largest payload of a record

	// MaxSize is the largest box that Parse accepts, in bytes.
	MaxSize = 1 << 22
)

// ErrNoBox is returned for data that is not a black box.
var ErrNoBox = errors.New("blackbox: this is not a black box")

var table = crc32.MakeTable(crc32.Castagnoli)

// appendRecord appends a record, without padding.
func appendRecord(b []byte, v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // strings and numbers
	}
	return seal(append(append(b, make([]byte, headLen)...), text...), len(b))
}

// seal fills in the length and checksum of the record b[at:].
func seal(b []byte, at int) []byte {
	text := b[at+headLen:]
	binary.LittleEndian.PutUint32(b[at:], uint32(len(text)))
	binary.LittleEndian.PutUint32(b[at+4:], crc32.Update(uint32(len(text)), table, text))
	return b
}

// record returns the payload of the record at the start of b, and whether its checksum is valid.
func record(b []byte) (text []byte, ok bool) {
	if len(b) < headLen {
		return nil, false
	}
	n := binary.LittleEndian.Uint32(b)
	if n == 0 || n > maxPayload || int(n) > len(b)-headLen {
		return nil, false
	}
	text = b[headLen : headLen+int(n)]
	return text, crc32.Update(n, table, text) == binary.LittleEndian.Uint32(b[4:])
}

// padded rounds n up to a multiple of 8.
func padded(n int) int { return (n + 7) &^ 7 }

// A Recording is the parsed content of a box.
type Recording struct {
	Header Header  `json:"header"`
	Gauge  Gauge   `json:"gauge"`
	Events []Event `json:"events"` // by sequence number
}

// Parse decodes a box, skipping damaged events and gauges.
func Parse(b []byte) (Recording, error) {
	var r Recording
	if len(b) < recordAt || len(b) > MaxSize || string(b[:len(magic)]) != magic {
		return r, ErrNoBox
	}
	text, ok := record(b[len(magic):gaugeAt])
	if !ok || json.Unmarshal(text, &r.Header) != nil {
		return r, ErrNoBox
	}
	for i := range 2 {
		var g Gauge
		at := gaugeAt + i*gaugeSize
		if text, ok := record(b[at : at+gaugeSize]); ok && g.parse(text) && g.Turn > r.Gauge.Turn {
			r.Gauge = g
		}
	}
	for at := recordAt; at < len(b); {
		text, ok := record(b[at:])
		if !ok {
			at += 8
			continue
		}
		var e Event
		if json.Unmarshal(text, &e) == nil && e.Seq > 0 {
			r.Events = append(r.Events, e)
		}
		at += padded(headLen + len(text))
	}
	r.Events = inOrder(r.Events)
	return r, nil
}

// appendTo appends the record of a gauge.
func (g *Gauge) appendTo(b []byte) []byte {
	at := len(b)
	b = append(b, 0, 0, 0, 0, 0, 0, 0, 0)
	for _, x := range []uint64{g.Turn, uint64(g.Time), uint64(g.Since), g.Step, g.Epoch, g.Memory} {
		b = binary.LittleEndian.AppendUint64(b, x)
	}
	b = binary.LittleEndian.AppendUint32(b, g.Bucket)
	b = append(binary.LittleEndian.AppendUint32(b, g.Buckets), g.Phase...)
	return seal(b, at)
}

// parse decodes the payload of a gauge's record.
func (g *Gauge) parse(b []byte) bool {
	if len(b) < 7*8 {
		return false
	}
	word := func(i int) uint64 { return binary.LittleEndian.Uint64(b[8*i:]) }
	g.Turn, g.Time, g.Since, g.Step, g.Epoch, g.Memory = word(0), int64(word(1)), int64(word(2)), word(3), word(4), word(5)
	g.Bucket, g.Buckets, g.Phase = uint32(word(6)), uint32(word(6)>>32), string(b[7*8:])
	return true
}

// inOrder sorts events by sequence number and removes duplicates.
func inOrder(events []Event) []Event {
	slices.SortStableFunc(events, func(a, b Event) int { return cmp.Compare(a.Seq, b.Seq) })
	return slices.CompactFunc(events, func(a, b Event) bool { return a.Seq == b.Seq })
}

// Merge combines two copies of one box: all events, the newer gauge, and the original's header (the one
// without a Keeper) if either has it.
func (r Recording) Merge(o Recording) Recording {
	r.Events = inOrder(slices.Concat(r.Events, o.Events))
	if o.Gauge.Turn > r.Gauge.Turn {
		r.Gauge = o.Gauge
	}
	if r.Header.Keeper != "" && o.Header.Keeper == "" {
		r.Header = o.Header
	}
	return r
}

// Suffixes of the files in a folder of boxes.
const (
	Suffix    = ".box"
	endSuffix = ".end"
)

// An End is the launcher's record of how a worker's process exited, kept in a file beside the boxes.
type End struct {
	ID     string `json:"id"` // the peer ID that it was started with
	Run    string `json:"run"`
	Worker int    `json:"worker"`
	Host   string `json:"host"`
	Boot   string `json:"boot"` // as in a Header
	PID    int    `json:"pid"`
	Began  int64  `json:"began"`            // start time in Unix nanoseconds
	Time   int64  `json:"time"`             // exit time
	Signal string `json:"signal,omitempty"` // the signal that killed it, such as SIGKILL
	Number int    `json:"number,omitempty"` // the number of that signal
	Status int    `json:"status,omitempty"` // exit status, if there was no signal
	Asked  string `json:"asked,omitempty"`  // why and how the launcher asked it to end, if it did
	Crash  string `json:"crash,omitempty"`  // the panic or fatal error line on its stderr
	Last   string `json:"last,omitempty"`   // the last line on its stderr
	Memory uint64 `json:"memory,omitempty"` // peak memory use in bytes
	Limit  uint64 `json:"limit,omitempty"`  // memory limit of its cgroup or host
	OOM    bool   `json:"oom,omitempty"`    // the OOM killer was active at that time

	Traceback string `json:"traceback,omitempty"` // the last one that Python has printed, if the worker failed
}

// Write stores the End in a file in dir, atomically.
func (e End) Write(dir string) error {
	e.Crash, e.Last = shorten(e.Crash, maxText), shorten(e.Last, maxText)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("blackbox: %w", err)
	}
	text, err := json.Marshal(e)
	if err != nil {
		panic(err) // strings and numbers
	}
	f, err := os.CreateTemp(dir, "new") // mode 0600
	if err != nil {
		return fmt.Errorf("blackbox: %w", err)
	}
	_, err = f.Write(text)
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), filepath.Join(dir, fmt.Sprintf("%s.%d%s", url.PathEscape(e.ID), e.PID, endSuffix)))
	}
	if err != nil {
		os.Remove(f.Name())
		return fmt.Errorf("blackbox: %w", err)
	}
	return nil
}

// ReadFolder reads the boxes and ends in a folder, and merges the copies of each box. bad has the names
// of the files that are damaged or cannot be read.
func ReadFolder(dir string) (all []Recording, ends []End, bad []string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, nil, nil, fmt.Errorf("blackbox: %w", err)
	}
	for _, e := range entries {
		name := filepath.Join(dir, e.Name())
		var err error
		switch {
		case strings.HasSuffix(name, Suffix):
			var r Recording
			if r, err = readBox(name); err == nil {
				all = append(all, r)
			}
		case strings.HasSuffix(name, endSuffix):
			var end End
			if end, err = readEnd(name); err == nil {
				ends = append(ends, end)
			}
		}
		if err != nil {
			bad = append(bad, e.Name())
		}
	}
	return Combine(all), ends, bad, nil
}

func readBox(name string) (Recording, error) {
	st, err := os.Stat(name)
	if err != nil {
		return Recording{}, err
	}
	if !st.Mode().IsRegular() || st.Size() > MaxSize {
		return Recording{}, ErrNoBox
	}
	b, err := os.ReadFile(name)
	if err != nil {
		return Recording{}, err
	}
	return Parse(b)
}

func readEnd(name string) (e End, err error) {
	b, err := os.ReadFile(name)
	if err == nil {
		err = json.Unmarshal(b, &e)
	}
	if err == nil && e.ID == "" {
		err = errors.New("no ID")
	}
	return e, err
}

// Combine merges the recordings that are copies of the same box, and sorts the result by peer ID.
func Combine(all []Recording) []Recording {
	type owner struct {
		run, id, boot string
		pid           int
		start         uint64
	}
	found := map[owner]Recording{}
	for _, r := range all {
		h := r.Header
		who := owner{h.Run, h.ID, h.Boot, h.PID, h.Start}
		if have, ok := found[who]; ok {
			r = have.Merge(r)
		}
		found[who] = r
	}
	return slices.SortedFunc(maps.Values(found), func(a, b Recording) int {
		return strings.Compare(a.Header.ID+"\x00"+a.Header.Boot, b.Header.ID+"\x00"+b.Header.Boot)
	})
}
