// Package ring arranges the peers of one view in a ring and carries frames
// between neighbours.
//
// Open dials the next peer and accepts the previous one, on every lane. A ring
// works until anything goes wrong: then it is broken, tells every peer why, and
// is never repaired. The next view opens a new one.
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
//	ring.go        a ring opens and closes, with lanes across it and memory that all peers share
//	group.go       a ring of some of its peers
//	lane.go        frames to and from a neighbour, also without waiting for them
//	frame.go       what is on the wire; a ring breaks, and everybody learns why
//	detector.go    who watches whom, and when a peer has been silent for too long
//	order.go       which chunk goes where in an all-reduce, and which order of peers is the best
//	host_linux.go  how busy this machine is
//	transport.go   what a transport is; FirstOf opens a link in one of several ways
//
// # Another transport
//
// Links are opened by a [Transport]; ring/shm, ring/tcp and ring/rtc are some. Another one
// is a package beside them. Its type implements Transport, and what that opens [Link]. Two
// more interfaces are worth it where they fit: a [Pollable] link is faster, and a [Sharer]
// gives the ring a board. [Limits] says what is peculiar to it: nobody asks for its name.
//
// One test holds it to all that a ring relies on:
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
	frameBytes int
	lanes      []*Lane
	chords     []*Lane
	others     []*Lane // of the mesh, beside lanes and chords
	transport  Transport
	firstLane  int           // number of the first lane of the ring's links
	parent     *Ring         // of a ring of a group
	short      *Lane         // nil if there is none
	done       chan struct{} // closed by shut
	running    sync.WaitGroup

	mu        sync.Mutex
	err       error          // why done is closed
	endpoints []*endpoint    // those whose link is open
	groups    map[*Ring]bool // that are open, or being opened
	board     Board          // nil: none, or taken
}

// ErrBroken reports that a ring lost a link, or was closed.
var ErrBroken = errors.New("ring: broken")

// Config says who is in the ring and how links are opened.
type Config struct {
	Self      string   // this peer
	Peers     []string // all peers, in rank order
	Epoch     uint64
	Transport Transport // not needed by a ring of one
	Lanes     int       // alike on all peers; default: what the transport says
	Chords    bool      // alike on all peers; see Ring.Chords
	Mesh      bool      // likewise; see Ring.Mesh
	// Silence is for how long a peer may be silent before the ring breaks, if nothing
	// explains it: where machines are busy it may be for longer, at most ten times as
	// long. Default 1 s.
	Silence time.Duration
	Pulse   Pulse // what heartbeats tell; default: nothing
	// Load returns how many tasks there are for each processor of this host, as the
	// function of that name does; default: nobody knows.
	Load func() float64
}

func (c Config) validate() error {
	if !slices.Contains(c.Peers, c.Self) {
		return fmt.Errorf("ring: %q is not among the %d peers", c.Self, len(c.Peers))
	}
	sorted := slices.Sorted(slices.Values(c.Peers))
	if len(slices.Compact(sorted)) != len(c.Peers) {
		return fmt.Errorf("ring: a peer is there twice in %q", c.Peers)
	}
	if c.Lanes < 0 || c.Lanes > maxLanes {
		return fmt.Errorf("ring: %d lanes, want 1 to %d", c.Lanes, maxLanes)
	}
	if c.Silence < 0 || c.Silence > 0 && c.Silence < time.Millisecond {
		return fmt.Errorf("ring: silence of %v, want at least 1ms", c.Silence)
	}
	if c.Transport == nil && len(c.Peers) > 1 {
		return errors.New("ring: no transport")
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

func (r *Ring) open(ctx context.Context) error {
	if len(r.lanes) == 0 {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r.running.Go(r.watch)
	r.running.Go(func() { // what breaks the ring ends the calls that would complete it
		select {
		case <-r.done:
			cancel()
		case <-ctx.Done():
		}
	})
	var links sync.WaitGroup
	for _, l := range slices.Concat(r.lanes, r.chords, r.others) {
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
	if _, shares := cfg.Transport.(Sharer); cfg.Mesh || cfg.Chords && !shares { // a board does all that they are for
		r.addChords()
	}
	if cfg.Mesh {
		r.addOthers()
	}
	if size == 2 && limits.Short {
		e := newEndpoint(r, r.peers[1-r.rank], shortLane)
		e.beats, e.detector.beats = true, true // there may be no reader that could answer a question
		r.short = &Lane{next: e, prev: e}
	}
	return r
}

// lane returns a lane to the peer that is stride further on.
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

// Short returns the lane for small frames of a ring of two, or nil. Its frames to
// and fro share one link, so that each also acknowledges the one before: that
// saves the transport messages of its own. Where much is sent both ways at the
// same time two links are better.
func (r *Ring) Short() *Lane { return r.short }

// Done returns a channel that is closed when the ring is broken or closed.
func (r *Ring) Done() <-chan struct{} { return r.done }

// Err returns nil while the ring works, and then why it does not. The error
// wraps ErrBroken, and an *AbortError if a peer said why.
func (r *Ring) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

// Close says Bye to both neighbours, closes the links, and the rings of groups,
// and waits for the goroutines of the ring. What was sent before is still
// delivered if the transport can. The neighbours do not take it for a failure.
// Only the first Close, or Fail, has an effect on the ring; all wait.
func (r *Ring) Close() error {
	r.shut(fmt.Errorf("%w: closed", ErrBroken), Header{Kind: Bye}, nil)
	r.running.Wait()
	r.forget()
	if b := r.TakeBoard(); b != nil {
		return b.Close()
	}
	return nil
}

// A Board is memory that the peers of a ring have in common. Each peer has a
// sheet and an arena to which it alone can write, and which all can read. It
// lives for one view, but the arenas behind it live on.
//
// A word is 64 bits at a multiple of 8 bytes in a sheet. Nothing that is read
// from another peer can be trusted; but it is there to be read, whatever becomes
// of that peer, until Close.
//
// One goroutine at a time may use a Board.
type Board interface {
	// Sheet returns the sheet of a rank; all have the same length, and begin with
	// zeros.
	Sheet(rank int) []byte
	// Arena returns the memory of a rank's Alloc.
	Arena(rank int) []byte
	// Post sets the word at a place of our sheet, and wakes its waiters. A peer that
	// sees the value sees also all that was written before.
	Post(at int, value uint64)
	// Await waits until the word at a place of a rank's sheet has reached a value
	// and returns the word. It calls quit every now and then, at the latest after
	// some milliseconds, or as many as there are peers, and returns its error.
	Await(rank, at int, value uint64, quit func() error) (uint64, error)
	// Peek returns the word at a place of a rank's sheet.
	Peek(rank, at int) uint64
	// Close unmaps the memory.
	Close() error
}

// A Holder is a Board whose waits may keep the processor: its user can say that no other goroutine
// of this process needs that. Then waits are cheaper, and other goroutines run late.
type Holder interface {
	Board
	Hold(nothingElse bool)
}

// A Sharer is a Transport whose peers share memory, all of them.
type Sharer interface {
	Transport
	// Share opens the board of a ring. All peers call it, with the same names in
	// rank order. The place of an edge between two of them is taken by no link. It
	// returns when this peer has the memory of all others, or when ctx ends.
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

// TakeBoard returns the ring's board, which belongs to the caller from then on,
// and nil where there is none, or no more. Close closes a board that nobody has
// taken.
func (r *Ring) TakeBoard() Board {
	r.mu.Lock()
	defer r.mu.Unlock()
	b := r.board
	r.board = nil
	return b
}

// Chords are lanes across the ring: chord k leads to the peer that is 2^(k+1)
// further on, as long as that is less than the size. With them and the lanes to
// the next peer, what a peer sends to all others needs the logarithm of the size
// in steps, where the ring alone needs size-1. They carry frames and aborts as lanes
// do, and no heartbeats: neighbours watch each other already.

// firstChord is the number of chord 0 among the lanes; those of the ring come
// before it.
const firstChord = maxLanes

// Strides returns how far the chords of a ring lead.
func Strides(size int) (all []int) {
	for stride := 2; stride < size; stride *= 2 {
		all = append(all, stride)
	}
	return all
}

// Chords returns the chords, none where Config.Chords was not set or the ring is
// of less than three. Chord i leads to chord i of the peer that is Strides[i]
// further on.
func (r *Ring) Chords() []*Lane { return slices.Clone(r.chords) }

func (r *Ring) addChords() {
	for i, stride := range Strides(len(r.peers)) {
		r.chords = append(r.chords, r.lane(stride, firstChord+i))
	}
}

// Mesh returns a lane to each other peer: the i-th leads i+1 further on. Those that
// Lanes and Chords have are among them. It returns nil where some are missing, which
// Config.Mesh prevents.
func (r *Ring) Mesh() []*Lane {
	size := len(r.peers)
	if size == 1 || 1+len(r.chords)+len(r.others) < size-1 {
		return nil
	}
	all, chords, others := []*Lane{r.lanes[0]}, r.chords, r.others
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

// addOthers adds what the mesh has beside chords. All have the same number: no two of
// them are dialed by the same peer to the same one.
func (r *Ring) addOthers() {
	for stride := 3; stride < len(r.peers); stride++ {
		if stride&(stride-1) != 0 {
			r.others = append(r.others, r.lane(stride, otherLane))
		}
	}
}
