package allreduce

import (
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// mismatches is the part of the engine that reports ErrMismatch. A lane or the board calls
// dispute when another peer runs a different collective than this one.
//
// Several peers may detect a mismatch, each with a different neighbour, but all must report the
// same error. So each sends a notice, a frame with its error text, round the ring, and a peer
// forwards only a notice whose rank is the lowest that it has seen. Only the notice of the
// lowest rank returns to its sender, which then breaks the ring with that text (Chang and
// Roberts, "An improved algorithm for decentralized extrema-finding", 1979). If the ring is
// not broken within disputeTime, each sender breaks it with its own text.
type mismatches struct {
	engine   *engine
	disputed chan struct{}          // closed when this peer has found a mismatch
	lowest   int                    // lowest rank known to have found one, or size; engine.mu guards this and the rest
	found    string                 // the text of this peer's notice
	past     [pastWorks]ring.Header // headers of the most recently ended collectives
}

// ErrMismatch reports that peers disagree about a collective: its kind, length,
// type, operation, codec or root, or the order of collectives. The error names
// two peers and what each of them wanted, and is the same on all peers.
//
// Only a difference that shows in the frame header is found. Two different tensors of the same length and type look
// alike; package elastic therefore compares a digest of the model whenever the group changes.
var ErrMismatch = errors.New("allreduce: peers disagree")

// A mismatchError is the ErrMismatch with which an engine has ended.
type mismatchError struct {
	error
	engine *engine
}

func (m *mismatchError) Unwrap() error { return m.error }

const (
	// disputedWork begins a notice about a collective. The text is all that the ring's abort frame carries.
	disputedWork = "collective %d of epoch"
	// numberedWorks is how many collectives are remembered for OwnCall.
	numberedWorks = 256
)

// OwnCall describes what this peer has requested as the disputed collective, or returns "" if that is not known. Package
// elastic compares the calls of all peers.
func (m *mismatchError) OwnCall() string {
	var seq uint32
	if _, err := fmt.Sscanf(m.Error(), ErrMismatch.Error()+": "+disputedWork, &seq); err != nil {
		return ""
	}

	e := m.engine
	e.mu.Lock()
	defer e.mu.Unlock()
	if age := e.inFlight.next - seq; age == 0 || age > numberedWorks {
		return ""
	}
	return describe(e.numbered[seq%numberedWorks])
}

func newMismatches(e *engine) mismatches {
	d := mismatches{engine: e, disputed: make(chan struct{}), lowest: e.size}
	for i := range d.past {
		d.past[i].Seq = math.MaxUint32 // none
	}
	return d
}

// inDispute reports whether this peer knows of a mismatch.
func (d *mismatches) inDispute() bool { return d.lowest < d.engine.size }

// disputeTime is the timeout for a notice to travel round the ring.
const disputeTime = time.Second

// dispute is called when the header h, sent by rank from, does not match own, the
// header of this peer's collective.
func (d *mismatches) dispute(own *ring.Header, h ring.Header, from int) {
	d.engine.mu.Lock()
	defer d.engine.mu.Unlock()
	d.disagree(own, h, from)
}

// disagree is dispute with the engine's lock held.
func (d *mismatches) disagree(own *ring.Header, h ring.Header, from int) {
	e := d.engine
	mine := e.peers[e.rank] + " requested " + describe(*own)
	theirs := e.peers[from] + " requested " + describe(h)
	if h.Seq != own.Seq {
		theirs += fmt.Sprintf(" as collective %d", h.Seq)
	}
	if from < e.rank {
		mine, theirs = theirs, mine
	}
	d.openDispute(fmt.Sprintf(disputedWork+" %d: %s, %s", own.Seq, e.Epoch(), mine, theirs))
}

// pastWorks is how many ended collectives are remembered. A broadcast can end here before
// the frames of a disagreeing peer arrive over a chord.
const pastWorks = 64

// remember records the header of a collective that has ended, unless it ran on the board.
// It is called with the engine's lock held, as is checkLateFrame.
func (d *mismatches) remember(w *Work) {
	if w.algorithm != Shared {
		d.past[w.head.Seq%pastWorks] = w.head
	}
}

// checkLateFrame handles a frame of a collective that has ended: it is a mismatch, or else errLate.
func (d *mismatches) checkLateFrame(h ring.Header, from int) error {
	own := &d.past[h.Seq%pastWorks]
	if own.Seq != h.Seq || sameCollective(own, &h) {
		return errLate
	}
	d.disagree(own, h, from)
	return nil
}

// openDispute sends this peer's notice, unless it has already sent one of the same or a lower rank.
// It is called with the engine's lock held.
func (d *mismatches) openDispute(text string) {
	e := d.engine
	if e.rank >= d.lowest {
		return
	}
	d.found = text[:min(len(text), maxNotice, e.ring.FrameBytes())]
	d.sendNotice(e.rank, d.found)
	close(d.disputed)
}

// sendNotice sends a notice to the next peer. It is called with the engine's lock held.
func (d *mismatches) sendNotice(rank int, text string) {
	d.lowest = rank
	d.engine.lanes[0].out.pushUrgent(segment{header: &ring.Header{Op: kindNotice, Root: uint32(rank)}, body: []byte(text)})
	for _, l := range d.engine.lanes {
		l.room.Broadcast()
	}
}

// receiveNotice handles the notice of another peer, or this peer's own when it returns.
func (d *mismatches) receiveNotice(h ring.Header, r io.Reader) error {
	e := d.engine
	if int64(h.Root) >= int64(e.size) || int(h.Length) > min(maxNotice, e.ring.FrameBytes()) {
		return fmt.Errorf("received an invalid mismatch notice: its rank (%d) or its length (%d bytes) is out of range", h.Root, h.Length)
	}
	b := make([]byte, h.Length)
	if _, err := io.ReadFull(r, b); err != nil {
		return err
	}
	text := strings.ToValidUTF8(string(b), "?")
	if int(h.Root) == e.rank {
		d.endByMismatch(text)
		return nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if int(h.Root) < d.lowest {
		d.sendNotice(int(h.Root), text)
	}
	return nil
}

// maxNotice is the longest text that the ring's abort frame carries.
const maxNotice = 4096

// endByMismatch breaks the ring because of a mismatch.
func (d *mismatches) endByMismatch(text string) {
	d.engine.setErr(fmt.Errorf("%w: %s", ErrMismatch, text))
	d.engine.ring.Fail(codeMismatch, text)
}

// awaitNotice waits for a notice to break the ring, and after disputeTime does so itself.
func (d *mismatches) awaitNotice() {
	e := d.engine
	patience := time.NewTimer(disputeTime)
	defer patience.Stop()
	select {
	case <-e.ring.Done():
	case <-patience.C:
		e.mu.Lock()
		text := d.found
		e.mu.Unlock()
		d.endByMismatch(text)
	}
	<-e.ring.Done()
}

func mod(a, n int) int { return (a%n + n) % n }
