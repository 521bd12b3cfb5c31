// Package breakeven decides whether tables, such as embeddings, are summed faster by their touched rows or whole.
// Package sparse asks it in each step of a run, and ringrun plan for a prediction, so the two agree.
//
// This package serves ringrun itself. Training programs do not need to import it.
//
// All peers of a run must get the same answer. So the functions are pure, and each product is rounded by an explicit
// conversion: some processors would otherwise fuse it with a sum.
package breakeven

// Nanoseconds of one peer's processor, for the sum and for what a training step does with its result: hashing,
// copying, updating, zeroing. They are fitted to whole steps of an embedding; BenchmarkModes in package sparse times
// the sums.
const (
	perDenseByte = 0.55 // of the vector
	perRow       = 16   // that any peer sends
	perRowByte   = 0.85 // likewise
	ownRows      = 2    // a peer's own rows cost so many times as much again
	perGather    = 30e3
)

// Nanoseconds for a byte: on links that are not measured, those of 1 Gbit/s; and in a lossless codec.
const perLinkByte, perPackedByte = 8.5, 2

// A table with fewer bytes or fewer rows than these is always sent whole.
const leastBytes, leastRows = 128 << 10, 256

// Large reports whether it may pay to count the touched rows of a table. Smaller tables are always summed whole.
func Large(rows, bytes int) bool { return rows >= leastRows && bytes >= leastBytes }

// A Sum describes the sum of one vector of tables over all peers.
type Sum struct {
	Peers int
	Bytes float64 // of the whole vector

	Rows       float64 // that all peers together would send
	RowBytes   float64 // of those rows, with their numbers
	LeastBytes float64 // the part of RowBytes of the peer that sends least

	// Overlaps is set if computation follows, behind which an all-reduce may be hidden. Rows never are.
	Overlaps bool
	// SharedMemory is set if the all-reduce uses no links. The fields below then do not matter.
	SharedMemory bool

	// LossyBytes is the size of the vector in a lossy codec, or 0 without one. With such a codec the choice changes the
	// result, which must not depend on measured times, so Links is ignored.
	LossyBytes float64
	// Packed is set if the all-reduce compresses losslessly, so that the fraction Untouched of the rows takes no room.
	Packed    bool
	Untouched float64

	Links *Links // nil if they are not measured
}

// Links describes the speed of the links between the peers. Times are in nanoseconds.
type Links struct {
	AllReduce func(bytes int) float64 // the time of an all-reduce of the vector, if it has this size on the links
	Counting  float64                 // the time of an all-reduce of four bytes for each peer
	Step      float64                 // the latency from one peer to the next
	Bandwidth float64                 // bytes a second
}

// ByRows reports whether gathering the touched rows of all peers is faster than an all-reduce of the vector.
func (s Sum) ByRows() bool {
	n := float64(s.Peers)
	if s.Overlaps && 2*s.RowBytes > s.Bytes*n {
		return false
	}

	whole, rows := s.onLinks()
	work := float64(perRow*s.Rows) + float64(perRowByte*s.RowBytes)
	return rows+perGather+work+float64(ownRows*work/n) < whole+float64(perDenseByte*s.Bytes)
}

// onLinks returns the nanoseconds for which links carry an all-reduce of the vector, and an all-gather of the rows.
func (s Sum) onLinks() (whole, rows float64) {
	if s.SharedMemory {
		return 0, 0
	}

	size := s.Bytes
	packing := 0.0
	switch {
	case s.LossyBytes > 0:
		size = s.LossyBytes
	case s.Packed:
		packing = float64(perPackedByte * s.Bytes)
		size = float64(s.Bytes * float64(1-s.Untouched))
	}

	n := float64(s.Peers)
	mostReceived := s.RowBytes - s.LeastBytes
	l := s.Links
	if s.LossyBytes > 0 || l == nil {
		return packing + float64(2*(n-1)/n*size*perLinkByte), float64(mostReceived * perLinkByte)
	}
	latency := l.Counting + float64((n-1)*l.Step)
	return packing + l.AllReduce(int(size)), latency + float64(mostReceived/l.Bandwidth*1e9)
}
