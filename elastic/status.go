package elastic

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"
	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/elastic/internal/stats"
	"github.com/ringrun/ringrun/membership"
	"github.com/zeebo/xxh3"
)

// This file is the status exchange of member.syncState, at the start of each generation: every peer sends a status
// to all others (exchangeStatuses), and derives from them the same plan for the state transfer (plan.go).

// A status describes one peer's progress and state.
type status struct {
	ID           string // from the view
	Steps        uint64 // steps it has committed
	Sum          uint64 // hash of its state after them
	Bytes        int64  // size of that state
	ViaRing      bool   // a direct link for the state has failed here
	HasState     bool   // its state belongs to this group: it has shared before, or is an initial peer
	HasGradient  bool   // has a gradient for the next step, or is computing it
	WasShared    bool   // it has shared the state with this group before
	Stopped      bool   // its loop has ended before the run
	Saving       bool   // the call of Shards has returned on it, and it is in Group.Save
	NeverSkips   bool   // see subgroups
	SplitsShards bool   // its part of a step need not be whole shards
	AssignedTo   int    // among how many peers the next step was divided
	Call         int    // see Sampler.Call
	ShardTime    int64  // recent ns per shard; 0: unknown
	Processors   int    // on its host; 0: it is never in reserve
	StepTime     int64  // its ns per step while others were in reserve
	Positions    []int  // of the samples in its gradient, in the epoch's order

	mustMatch
	resumeInfo
	seniority
	Hashes []stepHashes // of the last steps
}

// compareProgress returns a positive number if the program of s is further than that of t, and a negative one if
// it is behind. After the same steps, a program that has returned from a call of Shards or Sum is further: it may have
// changed the state there, as the others will or would have.
func (s *status) compareProgress(t *status) int {
	saving := func(s *status) int {
		if s.Saving {
			return 1
		}
		return 0
	}
	return cmp.Or(cmp.Compare(s.Steps, t.Steps), cmp.Compare(s.Call, t.Call), cmp.Compare(s.Summed, t.Summed), saving(s)-saving(t))
}

// compareShared returns 1 if only s has shared the state with the group, -1 if only t has, and else 0. An initial peer
// whose first transfer was interrupted still has its own initial state.
func (s *status) compareShared(t *status) int {
	switch {
	case s.WasShared == t.WasShared:
		return 0
	case s.WasShared:
		return 1
	}
	return -1
}

// exchangeStatuses all-gathers the statuses: first the headers, then one copy of each section that not all
// peers have.
func exchangeStatuses(ctx context.Context, c *allreduce.Comm, ids []string, mine status) ([]status, error) {
	h, own, err := mine.split()
	if err != nil {
		return nil, err
	}
	blobs, err := c.Gather(ctx, h.encode())
	if err != nil {
		return nil, err
	}
	headers, err := parseHeaders(ids, blobs)
	if err != nil {
		return nil, err
	}
	senders := sendersOf(headers)
	if len(senders) > 0 {
		if blobs, err = c.Gather(ctx, sectionsToSend(senders, c.Rank(), own)); err != nil {
			return nil, err
		}
	}
	return assemble(headers, c.Rank(), own, senders, blobs)
}

// mustMatch is what a peer must have in common with the others.
type mustMatch struct {
	Digest  []byte // of the model; see Group.SetDigest
	Data    []byte `json:",omitempty"` // of the samples; see SetDataDigest
	Samples Samples
	Shares  string `json:",omitempty"` // Config.Shares; a newcomer takes those of the group
	Robust  string `json:",omitempty"` // Config.Robust
	Sparse  string `json:",omitempty"` // Config.Sparse
	Outer   string `json:",omitempty"` // Config.Outer
}

// resumeInfo is what a peer was started with, what it found on disk, and where its program is.
type resumeInfo struct {
	Begun   string         `json:",omitempty"` // checkpoint.Lineage.Begun
	Named   string         `json:",omitempty"` // checkpoint.Lineage.Name
	Taken   string         `json:",omitempty"` // which other run uses this peer's checkpoint folder
	Refused string         `json:",omitempty"` // why this peer could not resume from its checkpoints
	Clash   string         `json:",omitempty"` // see settleMismatch
	Kept    checkpointDirs // where the run writes checkpoints
	Audit   string         `json:",omitempty"` // Config.Audit
	Bounds  *resumedBounds `json:",omitempty"` // see boundTables

	Told      []string `json:",omitempty"` // see startedWith
	Processor string   `json:",omitempty"` // GOARCH, on which rounding depends
	HostModel bool     `json:",omitempty"` // it wants to keep one model with the peers of its host
	Lends     bool     `json:",omitempty"` // its state may pass to a newcomer of its host by reference

	Prelude    bool `json:",omitempty"` // it has not begun to train; see prelude
	Guided     bool `json:",omitempty"` // its program uses a Guide
	Unsettled  bool `json:",omitempty"` // its state may differ from the others' without a fault
	StaleAnnex bool `json:",omitempty"` // it lacks the annex of its state; see Annexed
	WentAhead  bool `json:",omitempty"` // see views.wentAhead
	Summing    bool `json:",omitempty"` // it is in Group.Sum
	Summed     int  `json:",omitempty"` // calls of Group.Sum that have returned since its last step

	Clashes   int    `json:",omitempty"` // see clashes
	Called    string `json:",omitempty"` // its own collective in the Clash, if it had reached that
	Complaint string `json:",omitempty"` // see Guide.Insist
	Objection string `json:",omitempty"` // see Refuse

	InStep   bool      `json:",omitempty"` // it is in the middle of a step, where it has no state to describe
	Standing *standing `json:",omitempty"` // nil without a Lockstep

	Holding   *holding `json:",omitempty"` // nil without Samples.Set
	SpentStep uint64   `json:",omitempty"` // see member.spentStep
	Secure    int      `json:",omitempty"` // Config.Secure
	Demand    demand   `json:",omitzero"`  // see secureSum.met

	HasOwnData    bool   `json:",omitempty"` // its program has named a set, or is known to name one later
	UnverifiedSet string `json:",omitempty"` // the name of its set, if the privacy budget has that mark
}

// A holding describes the named set of a peer, and the sets that it waits for.
type holding struct {
	Name  string
	Count int
	// Digest must be equal on the peers of the set; see SetEncodingDigest. It is keyed, so other sites cannot test a guess of the data.
	Digest []byte `json:",omitempty"`
	// Joined are the sets that this peer knows of, and that are not in the state yet.
	Joined sampler.Layout `json:",omitempty"`
	// Enough is the number of sets with which the owner lets the run go on. With 0 it needs all.
	Enough int `json:",omitempty"`
	// Least is the number of sets that this peer demands in any case.
	Least int `json:",omitempty"`
	// Training is the number of sets in the epoch of its state. It is 0 before the first step.
	Training int `json:",omitempty"`
	// Obstacle is why it cannot mask its sums; see secureSum.obstacle.
	Obstacle string `json:",omitempty"`
}

func lacksSet(s status) bool { return s.Holding == nil }

// A seniority decides which peer is right when bits differ and there is no majority.
type seniority struct {
	Joined   uint64 // steps that the group had made when this peer came
	Healed   int    // how often it received the state because its own differed
	Verified bool   // its state was found equal to the others' since then, after steps of its own
	guest    bool   // it is a guest's peer; from the view
}

// stepHashes are the hashes of one step, by which the first difference is found.
type stepHashes struct {
	Step    uint64   // committed with it
	Reduced []uint64 `json:",omitempty"`
	State   []uint64 `json:",omitempty"`

	reducedParts, stateParts []string
}

// A statusHeader is the part of a status that is always sent. The long sections are replaced by their hashes,
// since usually all peers have the same ones.
//
//	+-------+-----+---------------------+------------------------------------------+--------------------+
//	| flags | sum | hashes of sections  | the numbers, in the order of encode      | runs of positions  |
//	+-------+-----+---------------------+------------------------------------------+--------------------+
//	  2       8     8 each                varints                                    varints: from the
//	                                                                                 end of the run
//	                                                                                 before, length - 1
type statusHeader struct {
	status
	hashes [sections]uint64
}

const (
	sections     = 3 // mustMatch, resumeInfo and Hashes
	headerFixed  = 2 + 8 + 8*sections
	maxPositions = 1 << 24 // in a peer's part of a step
)

// section returns a pointer to the i-th long section.
func (s *status) section(i int) any { return [sections]any{&s.mustMatch, &s.resumeInfo, &s.Hashes}[i] }

func (s *status) flags() []*bool {
	return []*bool{&s.ViaRing, &s.HasState, &s.HasGradient, &s.WasShared, &s.Stopped, &s.SplitsShards, &s.NeverSkips, &s.Verified, &s.Saving}
}

// ranges packs ascending positions into ranges, both ends included.
func ranges(positions []int) [][2]int {
	var out [][2]int
	for _, p := range positions {
		if n := len(out); n > 0 && out[n-1][1] == p-1 {
			out[n-1][1] = p
		} else {
			out = append(out, [2]int{p, p})
		}
	}
	return out
}

func (h *statusHeader) encode() []byte {
	var flags uint16
	for i, f := range h.flags() {
		if *f {
			flags |= 1 << i
		}
	}
	b := binary.LittleEndian.AppendUint16(make([]byte, 0, headerFixed+32), flags)
	b = binary.LittleEndian.AppendUint64(b, h.Sum)
	for _, x := range h.hashes {
		b = binary.LittleEndian.AppendUint64(b, x)
	}
	for _, x := range []int64{int64(h.Steps), h.Bytes, int64(h.AssignedTo), int64(h.Call), h.ShardTime, int64(h.Joined), int64(h.Healed), int64(h.Processors), h.StepTime} {
		b = binary.AppendVarint(b, x)
	}
	end := 0
	for _, run := range ranges(h.Positions) {
		b = binary.AppendVarint(b, int64(run[0]-end))
		b = binary.AppendVarint(b, int64(run[1]-run[0]))
		end = run[1]
	}
	return b
}

var errStatus = errors.New("elastic: malformed status")

// parseHeader is the inverse of encode.
func parseHeader(b []byte) (h statusHeader, err error) {
	if len(b) < headerFixed || binary.LittleEndian.Uint16(b)>>len(h.flags()) > 0 {
		return h, errStatus
	}
	for i, f := range h.flags() {
		*f = binary.LittleEndian.Uint16(b)>>i&1 == 1
	}
	h.Sum = binary.LittleEndian.Uint64(b[2:])
	for i := range h.hashes {
		h.hashes[i] = binary.LittleEndian.Uint64(b[10+8*i:])
	}
	b = b[headerFixed:]
	number := func() int64 {
		x, n := binary.Varint(b)
		if n <= 0 {
			err, n = errStatus, len(b)
		}
		b = b[n:]
		return x
	}
	h.Steps, h.Bytes, h.AssignedTo, h.Call, h.ShardTime = uint64(number()), number(), int(number()), int(number()), number()
	h.Joined, h.Healed, h.Processors, h.StepTime = uint64(number()), int(number()), int(number()), number()
	if h.ShardTime < 0 || h.ShardTime > stats.MaxPassTime {
		return h, fmt.Errorf("%w: a shard that takes %d ns", errStatus, h.ShardTime)
	}
	for end := int64(0); len(b) > 0 && err == nil; {
		first, more := end+number(), number()
		if first < 0 || first > math.MaxInt64/2 || more < 0 || more >= int64(maxPositions-len(h.Positions)) {
			return h, fmt.Errorf("%w: %d positions from %d on", errStatus, more+1, first)
		}
		for end = first; end <= first+more; end++ {
			h.Positions = append(h.Positions, int(end))
		}
		end--
	}
	return h, err
}

// split returns the header of a status, and its sections as JSON.
func (s status) split() (h statusHeader, own [sections][]byte, err error) {
	h.status = s
	for i := range own {
		if own[i], err = json.Marshal(s.section(i)); err != nil {
			return h, own, err
		}
		h.hashes[i] = xxh3.Hash(own[i])
	}
	return h, own, nil
}

func parseHeaders(ids []string, blobs [][]byte) ([]statusHeader, error) {
	headers := make([]statusHeader, len(blobs))
	for r, b := range blobs {
		var err error
		if headers[r], err = parseHeader(b); err != nil {
			return nil, fmt.Errorf("%w of rank %d", err, r)
		}
		headers[r].ID, headers[r].guest = ids[r], membership.GuestOf(ids[r]) != ""
	}
	return headers, nil
}

// A statusSender is the lowest rank that has a section which other peers lack.
type statusSender struct {
	section, rank int
	hash          uint64
}

// sendersOf returns the senders by section and rank. They follow from the headers, so all peers know them.
func sendersOf(headers []statusHeader) (all []statusSender) {
	for i := range sections {
		seen := map[uint64]bool{}
		before := len(all)
		for r := range headers {
			if hash := headers[r].hashes[i]; !seen[hash] {
				seen[hash] = true
				all = append(all, statusSender{i, r, hash})
			}
		}
		if len(seen) == 1 {
			all = all[:before]
		}
	}
	return all
}

// sectionsToSend returns what a rank sends: each section after its length.
func sectionsToSend(senders []statusSender, rank int, own [sections][]byte) (b []byte) {
	for _, t := range senders {
		if t.rank == rank {
			b = append(binary.AppendUvarint(b, uint64(len(own[t.section]))), own[t.section]...)
		}
	}
	return b
}

// assemble completes each header with its sections: this peer's own where the hash is equal, else those
// received.
func assemble(headers []statusHeader, rank int, own [sections][]byte, senders []statusSender, blobs [][]byte) ([]status, error) {
	var known [sections]map[uint64]status
	learn := func(i int, hash uint64, text []byte) error {
		var s status
		err := json.Unmarshal(text, s.section(i))
		known[i][hash] = s
		return err
	}
	for i := range known {
		known[i] = map[uint64]status{}
		if err := learn(i, headers[rank].hashes[i], own[i]); err != nil {
			return nil, err
		}
	}
	for _, t := range senders {
		b := blobs[t.rank]
		size, n := binary.Uvarint(b)
		if n <= 0 || size > uint64(len(b)-n) {
			return nil, fmt.Errorf("%w of rank %d: a section is missing", errStatus, t.rank)
		}
		text := b[n : n+int(size)]
		blobs[t.rank] = b[n+int(size):]
		if err := learn(t.section, t.hash, text); err != nil {
			return nil, fmt.Errorf("elastic: status of rank %d: %w", t.rank, err)
		}
	}
	all := make([]status, len(headers))
	for r, h := range headers {
		all[r] = h.status
		all[r].mustMatch, all[r].resumeInfo, all[r].Hashes = known[0][h.hashes[0]].mustMatch, known[1][h.hashes[1]].resumeInfo, known[2][h.hashes[2]].Hashes
	}
	return all, nil
}

// startedWith returns the numeric options among a program's arguments, as "-lr 0.1". Other arguments may be
// secrets, and are left out.
func startedWith(args []string) (told []string) {
	for i, a := range args {
		name, value, ok := strings.Cut(a, "=")
		if !ok && strings.HasPrefix(a, "-") && i+1 < len(args) {
			value = args[i+1]
		}
		_, err := strconv.ParseFloat(value, 64)
		if _, number := strconv.ParseFloat(name, 64); err == nil && number != nil {
			told = append(told, "-"+strings.TrimLeft(name, "-")+" "+value)
		}
	}
	return told
}

// difference returns the strings that are only in a, and those that are only in b.
func difference(a, b []string) (inA, inB string) {
	less := func(a, b []string) string {
		return strings.Join(slices.DeleteFunc(slices.Clone(a), func(s string) bool { return slices.Contains(b, s) }), ", ")
	}
	return less(a, b), less(b, a)
}

// fold chains hashes onto h.
func fold(h uint64, hashes []uint64) uint64 {
	var b [16]byte
	for _, x := range hashes {
		binary.LittleEndian.PutUint64(b[:], h)
		binary.LittleEndian.PutUint64(b[8:], x)
		h = xxhash.Sum64(b[:])
	}
	return h
}
