// Package ring arranges the peers of one view in a ring and carries frames
// between neighbours.
//
// This package serves ringrun itself, and programs that bring their own transport or collectives.
//
// A view is the agreed list of peers, numbered by its epoch. A link connects two peers, and a lane
// is a pair of links: to the next peer and from the previous one. Open opens all lanes. The first
// error breaks the ring, and every peer is told why. A ring is never repaired: the next view opens
// a new one.
//
//	r, err := ring.Open(ctx, ring.Config{Self: "a", Peers: []string{"a", "b"}, Epoch: 1, Transport: t})
//	…
//	lane := r.Lanes()[0]
//	err = lane.Send(ring.Header{Seq: 1}, segment) // to the next peer
//	h, err := lane.Next()                         // from the previous one
//	_, err = io.ReadFull(lane, buf[:h.Length])
//
// Where to find what:
//
//	ring.go        Open and Close; chords (lanes across the ring) and the board (shared memory)
//	group.go       rings of a subset of the peers
//	shortcut.go    lanes between any two peers, opened on demand
//	lane.go        sending and receiving frames, blocking or polled
//	frame.go       the wire format; how a failure reaches all peers
//	detector.go    heartbeats and timeouts
//	order.go       the chunk schedule of an all-reduce, and the fastest order of peers
//	host_linux.go  the load of this machine
//	transport.go   the interfaces that a transport implements
//
// # Another transport
//
// Links are opened by a [Transport], such as ring/shm, ring/tcp and ring/rtc. A new one is a package
// beside them that implements Transport and [Link]. Some interfaces are optional: a [Pollable] link is
// faster, a [Gauged] one gets more patience on a slow line, and a [Sharer] gives the ring a board.
// [Limits] describes the transport's properties, so that no caller depends on its name.
//
// One test checks everything that a ring relies on:
//
//	func TestSuite(t *testing.T) {
//		ringtest.TestTransport(t, func(t testing.TB, n int) []ring.Transport { … })
//	}
//
// An entry in the table of elastic/internal/session/transports.go gives it a name for flags and settings.
package ring

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Ring is this peer's place in one view, between two neighbours: its lanes, and whether they still
// work. Package allreduce runs collectives on it.
type Ring struct {
	peers      []string
	rank       int
	epoch      uint64
	silence    time.Duration
	pulse      Pulse
	load       func() float64
	loadDelay  loadDelay
	queueing   atomic.Int64 // the longest Gauge.Queueing of its links, in ns
	frameBytes int
	lanes      []*Lane
	chords     []*Lane
	meshLanes  []*Lane // the lanes that a mesh needs besides lanes and chords
	transport  Transport
	firstLane  int           // number of the first lane of the ring's links
	parent     *Ring         // nil unless this ring is a group
	short      *Lane         // nil if there is none
	done       chan struct{} // closed by shut
	running    sync.WaitGroup

	mu        sync.Mutex
	err       error          // why done is closed
	endpoints []*endpoint    // those whose link is open
	groups    map[*Ring]bool // open, or being opened
	board     Board          // nil: none, or taken
}

// ErrBroken reports that a ring lost a link, or was closed.
var ErrBroken = errors.New("ring: broken")

// Config lists the peers of a ring and configures its links.
type Config struct {
	Self      string   // this peer
	Peers     []string // all peers, in rank order
	Epoch     uint64
	Transport Transport // not needed by a ring of one
	Lanes     int       // the same on all peers; default: the transport's Limits().Lanes
	Chords    bool      // the same on all peers; see Ring.Chords
	Mesh      bool      // likewise; see Ring.Mesh
	// Silence is how long a peer may be silent before the ring breaks. Busy hosts and
	// slow links extend it, to at most ten times as long. Default 1 s.
	Silence time.Duration
	Pulse   Pulse // the status that heartbeats carry; default: none
	// Load returns the runnable tasks per processor of this host, like the function
	// Load; default: the load is ignored.
	Load func() float64
}

func (c Config) validate() error {
	if !slices.Contains(c.Peers, c.Self) {
		return fmt.Errorf("ring: %q is not among the %d peers", c.Self, len(c.Peers))
	}
	sorted := slices.Sorted(slices.Values(c.Peers))
	if len(slices.Compact(sorted)) != len(c.Peers) {
		return fmt.Errorf("ring: a peer is listed twice in %q", c.Peers)
	}
	if c.Lanes < 0 || c.Lanes > maxLanes {
		return fmt.Errorf("ring: cannot use %d lanes, expected 1 to %d", c.Lanes, maxLanes)
	}
	if c.Silence < 0 || c.Silence > 0 && c.Silence < time.Millisecond {
		return fmt.Errorf("ring: the silence timeout is %v, but must be at least 1ms", c.Silence)
	}
	if c.Transport == nil && len(c.Peers) > 1 {
		return errors.New("ring: no transport is configured")
	}
	return nil
}

const maxLanes = 64

// Open opens the ring of one view. All its peers must call it; it returns
// when the links to both neighbours are open, or with an error when that fails
// or ctx ends. The error wraps ErrBroken and says which link was missing.
func Open(ctx context.Context, cfg Config) (*Ring, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	r := newRing(cfg)
	if len(r.lanes) > 0 {
		r.lanes[0].prev.beats, r.lanes[0].next.detector.beats = true, true
	}
	if err := r.open(ctx); err != nil {
		return nil, err
	}
	return r, nil
}

// open opens all links and the board concurrently. If any of them fails, it closes the ring.
func (r *Ring) open(ctx context.Context) error {
	if len(r.lanes) == 0 {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r.running.Go(r.watch)
	r.running.Go(func() { // cancel the pending dials and accepts when the ring breaks
		select {
		case <-r.done:
			cancel()
		case <-ctx.Done():
		}
	})
	var links sync.WaitGroup
	for _, l := range slices.Concat(r.lanes, r.chords, r.meshLanes) {
		links.Go(func() { l.next.open(ctx, "dial", r.transport.Dial) })
		links.Go(func() { l.prev.open(ctx, "accept", r.transport.Accept) })
	}
	if s, ok := r.transport.(Sharer); ok {
		links.Go(func() { r.openBoard(ctx, s) })
	}
	switch {
	case r.short == nil:
	case r.rank == 0:
		links.Go(func() { r.short.next.open(ctx, "dial", r.transport.Dial) })
	default:
		links.Go(func() { r.short.prev.open(ctx, "accept", r.transport.Accept) })
	}
	links.Wait()
	if err := r.Err(); err != nil {
		r.Close()
		return err
	}
	return nil
}

func newRing(cfg Config) *Ring {
	r := &Ring{
		peers:      slices.Clone(cfg.Peers),
		rank:       slices.Index(cfg.Peers, cfg.Self),
		epoch:      cfg.Epoch,
		silence:    cmp.Or(cfg.Silence, time.Second),
		pulse:      cfg.Pulse,
		load:       cfg.Load,
		frameBytes: MaxBody,
		transport:  cfg.Transport,
		done:       make(chan struct{}),
	}
	if r.load == nil {
		r.load = func() float64 { return 0 }
	}
	size := len(cfg.Peers)
	if size == 1 {
		return r
	}
	limits := cfg.Transport.Limits()
	r.frameBytes = min(limits.FrameBytes, MaxBody)
	for i := range cmp.Or(cfg.Lanes, max(1, limits.Lanes)) {
		r.lanes = append(r.lanes, r.lane(1, i))
	}
	if _, shares := cfg.Transport.(Sharer); cfg.Mesh || cfg.Chords && !shares { // a board makes chords unnecessary
		r.addChords()
	}
	if cfg.Mesh {
		r.addMeshLanes()
	}
	if size == 2 && limits.Short {
		e := newEndpoint(r, r.peers[1-r.rank], shortLane)
		e.beats, e.detector.beats = true, true // there may be no reader to answer a ping
		r.short = &Lane{next: e, prev: e}
	}
	return r
}

// lane returns a lane to the peer stride ranks ahead, and from the peer stride ranks behind.
func (r *Ring) lane(stride, number int) *Lane {
	size := len(r.peers)
	l := &Lane{
		next: newEndpoint(r, r.peers[mod(r.rank+stride, size)], number),
		prev: newEndpoint(r, r.peers[mod(r.rank-stride, size)], number),
	}
	l.next.dialed = true
	return l
}

// Rank returns this peer's place in Peers.
func (r *Ring) Rank() int { return r.rank }

// Size returns the number of peers.
func (r *Ring) Size() int { return len(r.peers) }

// Epoch returns the number of the view that the ring was opened for.
func (r *Ring) Epoch() uint64 { return r.epoch }

// Peers returns all peers in rank order.
func (r *Ring) Peers() []string { return slices.Clone(r.peers) }

// FrameBytes returns the largest body that Lane.Send takes.
func (r *Ring) FrameBytes() int { return r.frameBytes }

// Lanes returns the lanes, none in a ring of one. Lane i leads to lane i of
// the next peer.
func (r *Ring) Lanes() []*Lane { return slices.Clone(r.lanes) }

// Short returns the lane for small frames of a ring of two, or nil. Both directions
// share one link, so that each frame carries the acknowledgement of the previous one,
// which saves packets. For bulk data in both directions at once, two links are faster.
func (r *Ring) Short() *Lane { return r.short }

// Done returns a channel that is closed when the ring is broken or closed.
func (r *Ring) Done() <-chan struct{} { return r.done }

// Err returns nil while the ring works, and then why it does not. The error
// wraps ErrBroken, and an *AbortError if a peer gave a reason.
func (r *Ring) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

// Close sends Bye to the neighbours, closes the links and the rings of groups, and
// waits for the goroutines of the ring. Frames sent before are still delivered if
// the transport can. The neighbours do not treat it as a failure. Only the first
// Close or Fail has an effect on the ring; all of them wait.
func (r *Ring) Close() error {
	r.shut(fmt.Errorf("%w: closed", ErrBroken), Header{Kind: Bye}, nil)
	r.running.Wait()
	r.closeGroups()
	if b := r.TakeBoard(); b != nil {
		return b.Close()
	}
	return nil
}

// A Board is memory shared by the peers of a ring on one host. Each peer has two regions that only
// it can write and all can read: a sheet, for signals and small data, and an arena, for vectors. A
// board lives for one view; the arenas outlive it.
//
// A word is 64 bits at an offset in a sheet that is a multiple of 8. Another peer's memory is
// untrusted input, but it stays readable until Close, even if that peer dies.
//
// One goroutine at a time may use a Board.
type Board interface {
	// Sheet returns the sheet of a rank. All sheets have the same length and start zeroed.
	Sheet(rank int) []byte
	// Arena returns the memory from which a rank's transport allocates vectors.
	Arena(rank int) []byte
	// Post stores the word at offset at of our sheet, and wakes its waiters. A peer that
	// sees the value also sees all earlier writes.
	Post(at int, value uint64)
	// Await waits until the word at offset at of a rank's sheet is at least value, and
	// returns the word. It calls quit periodically, and gives up if that returns an error.
	// The period is some milliseconds, or about one per peer if there are many.
	Await(rank, at int, value uint64, quit func() error) (uint64, error)
	// Peek returns the word at offset at of a rank's sheet.
	Peek(rank, at int) uint64
	// Close unmaps the memory.
	Close() error
}

// A Holder is a Board that can wait without releasing the processor to Go's scheduler. Hold(true)
// declares that no other goroutine of this process needs it: waits get cheaper, and other goroutines run late.
type Holder interface {
	Board
	Hold(nothingElse bool)
}

// A Sharer is a Transport whose peers all share memory.
type Sharer interface {
	Transport
	// Share opens the board of a ring. All peers call it, with the same names in
	// rank order, and an edge whose lane number no link uses. It returns when this peer
	// has the memory of all others, or when ctx ends.
	Share(ctx context.Context, peers []string, at Edge) (Board, error)
}

// openBoard completes the ring with a board.
func (r *Ring) openBoard(ctx context.Context, s Sharer) {
	b, err := s.Share(ctx, r.Peers(), Edge{Self: r.peers[r.rank], Epoch: r.epoch, Lane: r.firstLane + boardLane})
	if err != nil {
		r.fail(err)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.board = b
}

// TakeBoard returns the ring's board and passes its ownership to the caller. It returns nil
// if the ring has none or it was taken before. Close closes a board that was not taken.
func (r *Ring) TakeBoard() Board {
	r.mu.Lock()
	defer r.mu.Unlock()
	b := r.board
	r.board = nil
	return b
}

// Chords are lanes across the ring: chord k leads to the peer 2^(k+1) ranks ahead,
// as long as that is less than the size. With chords, data reaches all peers in
// log2(size) steps instead of size-1. They carry frames and aborts as lanes do, but
// no regular heartbeats: neighbours watch each other already.

// firstChord is the lane number of chord 0; the ordinary lanes come before it.
const firstChord = maxLanes

// Strides returns how many ranks ahead each chord leads in a ring of this size.
func Strides(size int) (all []int) {
	for stride := 2; stride < size; stride *= 2 {
		all = append(all, stride)
	}
	return all
}

// Chords returns the lanes across the ring: chord i leads to chord i of the peer Strides[i] ranks
// ahead. A ring of fewer than three has none. Config.Mesh adds them, and so does Config.Chords
// unless the transport is a Sharer.
func (r *Ring) Chords() []*Lane { return slices.Clone(r.chords) }

func (r *Ring) addChords() {
	for i, stride := range Strides(len(r.peers)) {
		r.chords = append(r.chords, r.lane(stride, firstChord+i))
	}
}

// Mesh returns a lane to each other peer: lane i leads to the peer i+1 ranks ahead. The
// first lane and the chords are among them. It returns nil if some are missing, which
// Config.Mesh prevents.
func (r *Ring) Mesh() []*Lane {
	size := len(r.peers)
	if size == 1 || 1+len(r.chords)+len(r.meshLanes) < size-1 {
		return nil
	}
	all, chords, others := []*Lane{r.lanes[0]}, r.chords, r.meshLanes
	for stride := 2; stride < size; stride++ {
		from := &others
		if stride&(stride-1) == 0 {
			from = &chords
		}
		all = append(all, (*from)[0])
		*from = (*from)[1:]
	}
	return all
}

// addMeshLanes adds the lanes that a mesh needs besides the chords. They can all have the
// same number, because each leads to a different peer.
func (r *Ring) addMeshLanes() {
	for stride := 3; stride < len(r.peers); stride++ {
		if stride&(stride-1) != 0 {
			r.meshLanes = append(r.meshLanes, r.lane(stride, otherLane))
		}
	}
}
