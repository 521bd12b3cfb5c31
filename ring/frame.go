package ring

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"strings"
	"time"
)

// The wire format of frames, and the shutdown of a ring. A ring ends by sending a last frame on each
// link: Bye after Close, or Abort with the reason after a failure. A peer that receives an Abort breaks
// its own ring and forwards the frame, so that all peers learn the reason.
//
// A ring breaks when a link ends without Bye, is silent for too long (detector.go), or carries an Abort, a frame
// that does not parse, or a frame of another view. It then closes all its links, so every peer knows within a few
// link delays.

// Header describes one frame. The ring uses Kind, Epoch and Length; in a Data frame the other
// fields belong to the layer above.
//
//	 0      1      2      3      4      5      6      7
//	+------+------+------+------+------+------+------+------+
//	| 'R'  | vers | kind |codec | type |  op  |    step     |
//	+------+------+------+------+------+------+------+------+
//	|                         epoch                         |
//	+---------------------------+---------------------------+
//	|            seq            |          length           |
//	+---------------------------+---------------------------+
//	|                         count                         |
//	+-------------------------------------------------------+
//	|                        offset                         |
//	+---------------------------+---------------------------+
//	|           root            |  CRC-32C of all the above |
//	+---------------------------+---------------------------+
//
// All integers are little-endian.
type Header struct {
	Kind   Kind
	Codec  uint8  // how the body is encoded
	Type   uint8  // element type of the vector
	Op     uint8  // operation on the vector
	Step   uint16 // step of the schedule
	Epoch  uint64 // filled in and checked by the ring
	Seq    uint32 // number of the collective within the view
	Length uint32 // bytes in the body
	Count  uint64 // elements in the whole vector
	Offset uint64 // first element of this segment
	Root   uint32 // rank at which a rooted collective starts
}

// Kind is the type of a frame.
type Kind uint8

const (
	// Data carries a segment of a collective.
	Data Kind = iota + 1
	// Alive is a heartbeat. Count is the sender's status; see Pulse. Offset is the delay, in ns, that the load of
	// the sender's host explains. Root is the longest Gauge.Queueing of its links, in ms. Op is 1 if the receiver
	// must answer, OpArriving if the frame comes from the link itself, and else 0.
	Alive
	// Abort carries the reason why the ring broke; every peer forwards it.
	Abort
	// Bye announces that its sender has finished and will close the link.
	Bye
)

const (
	// HeaderBytes is the size of an encoded header.
	HeaderBytes = 48
	// MaxBody is the largest body that any frame may have.
	MaxBody = 4 << 20
	// Version is the version of the wire format.
	Version = 1

	magic = 'R'
)

// ErrFrame reports bytes that are not a frame of this version.
var ErrFrame = errors.New("ring: not a frame")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// AppendTo appends the encoded header to b.
func (h Header) AppendTo(b []byte) []byte {
	i := len(b)
	b = append(b, magic, Version, byte(h.Kind), h.Codec, h.Type, h.Op)
	b = binary.LittleEndian.AppendUint16(b, h.Step)
	b = binary.LittleEndian.AppendUint64(b, h.Epoch)
	b = binary.LittleEndian.AppendUint32(b, h.Seq)
	b = binary.LittleEndian.AppendUint32(b, h.Length)
	b = binary.LittleEndian.AppendUint64(b, h.Count)
	b = binary.LittleEndian.AppendUint64(b, h.Offset)
	b = binary.LittleEndian.AppendUint32(b, h.Root)
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b[i:], castagnoli))
}

// ParseHeader decodes the header at the start of b. Its errors wrap ErrFrame.
func ParseHeader(b []byte) (Header, error) {
	if len(b) < HeaderBytes {
		return Header{}, fmt.Errorf("%w: the header has %d bytes, expected at least %d", ErrFrame, len(b), HeaderBytes)
	}
	if b[0] != magic {
		return Header{}, fmt.Errorf("%w: first byte %#x, expected %#x", ErrFrame, b[0], magic)
	}
	if b[1] != Version {
		return Header{}, fmt.Errorf("%w: version %d, but this peer uses version %d", ErrFrame, b[1], Version)
	}
	sum := crc32.Checksum(b[:HeaderBytes-4], castagnoli)
	if got := binary.LittleEndian.Uint32(b[HeaderBytes-4:]); got != sum {
		return Header{}, fmt.Errorf("%w: checksum %#x, expected %#x", ErrFrame, got, sum)
	}
	h := Header{
		Kind:   Kind(b[2]),
		Codec:  b[3],
		Type:   b[4],
		Op:     b[5],
		Step:   binary.LittleEndian.Uint16(b[6:]),
		Epoch:  binary.LittleEndian.Uint64(b[8:]),
		Seq:    binary.LittleEndian.Uint32(b[16:]),
		Length: binary.LittleEndian.Uint32(b[20:]),
		Count:  binary.LittleEndian.Uint64(b[24:]),
		Offset: binary.LittleEndian.Uint64(b[32:]),
		Root:   binary.LittleEndian.Uint32(b[40:]),
	}
	if h.Kind < Data || h.Kind > Bye {
		return Header{}, fmt.Errorf("%w: unknown kind %d", ErrFrame, h.Kind)
	}
	if h.Length > MaxBody {
		return Header{}, fmt.Errorf("%w: the body has %d bytes, expected at most %d", ErrFrame, h.Length, MaxBody)
	}
	return h, nil
}

// AbortError reports which peer broke the ring, and why.
type AbortError struct {
	Peer string // who broke it
	Code uint8  // as given to Fail; 0 when a link failed
	Text string
	// About is the peer that fell silent, or empty if the ring broke for another reason.
	About string
}

func (e *AbortError) Error() string { return e.Peer + ": " + e.Text }

const (
	// maxText is the largest body of an Abort frame.
	maxText = 4096
	// lastFrameTime is how long the last frame may wait for the send lock, and then for the
	// window. After that the link is closed, which wakes a blocked sender.
	lastFrameTime = 50 * time.Millisecond
)

// Fail breaks the ring and tells all peers why: the text travels all round in
// both directions, each peer passing it on before it closes its links. What
// code means is up to the caller; 0 is what the ring itself uses when a link
// fails. Fail returns when the links are closed. It has no effect on a ring
// that is broken already.
func (r *Ring) Fail(code uint8, text string) {
	r.abort(&AbortError{Peer: r.peers[r.rank], Code: code, Text: text})
	r.running.Wait()
	r.closeGroups()
}

// fail breaks the ring because of an error that this peer observed itself.
func (r *Ring) fail(why error) {
	self := r.peers[r.rank]
	h, text := abortFrame(r.rank, -1, &AbortError{Peer: self, Text: why.Error()})
	r.shut(fmt.Errorf("%w: epoch %d: %w", ErrBroken, r.epoch, why), h, text)
}

// abort breaks the ring for a reason given by this peer or by another.
func (r *Ring) abort(why *AbortError) {
	h, text := abortFrame(r.rankOf(why.Peer), slices.Index(r.peers, why.About), why)
	r.shut(fmt.Errorf("%w: epoch %d: %w", ErrBroken, r.epoch, why), h, text)
}

// abortFrame encodes an Abort frame: Root is the rank of the peer that broke the ring, Op is the
// code, Count is one more than the rank of the silent peer (0: none), and the body is the text.
func abortFrame(rank, about int, why *AbortError) (Header, []byte) {
	text := strings.ToValidUTF8(why.Text[:min(len(why.Text), maxText)], "")
	return Header{Kind: Abort, Op: why.Code, Root: uint32(rank), Count: uint64(about + 1)}, []byte(text)
}

// onAbort handles an Abort frame: it breaks the ring, which forwards the frame.
func (e *endpoint) onAbort(h Header) error {
	r := e.ring
	if int64(h.Root) >= int64(len(r.peers)) || h.Length > maxText {
		r.fail(fmt.Errorf("lane %d: invalid abort frame from %s: it reports that rank %d of %d broke the ring, in %d bytes",
			e.lane, e.peer, h.Root, len(r.peers), h.Length))
		return r.Err()
	}
	text := make([]byte, h.Length)
	if _, err := io.ReadFull(e.link, text); err != nil {
		return e.readFailed(err)
	}
	clean := strings.ToValidUTF8(string(text), "�")
	why := &AbortError{Peer: r.peers[h.Root], Code: h.Op, Text: clean}
	if n := h.Count; 0 < n && n <= uint64(len(r.peers)) {
		why.About = r.peers[n-1]
	}
	r.abort(why)
	return r.Err()
}

func (r *Ring) rankOf(peer string) int {
	if i := slices.Index(r.peers, peer); i >= 0 {
		return i
	}
	panic(fmt.Sprintf("ring: %q is not among the peers %q", peer, r.peers))
}

// shut ends the ring and the rings that depend on it, once: it records why, sends a last frame on
// every link and closes the link. It does not wait.
func (r *Ring) shut(why error, last Header, body []byte) {
	if r.finish(why, last, body) {
		r.shutRelated(why, last)
		r.running.Done()
	}
}

// finish is shut for this ring alone. It reports whether the ring had worked until now.
func (r *Ring) finish(why error, last Header, body []byte) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err != nil {
		return false
	}
	r.err = why
	r.running.Add(1) // until shut has aborted the groups; otherwise Fail or Close would end them with a Bye
	close(r.done)
	last.Epoch, last.Length = r.epoch, uint32(len(body))
	for _, e := range r.endpoints {
		r.running.Go(func() { e.sendLast(last, body) })
	}
	return true
}

// sendLast sends the last frame and closes the link. It never releases the send lock, so that no frame
// follows. A sender that holds the lock for too long, because it is blocked or has left a frame
// unfinished, finds the link closed.
func (e *endpoint) sendLast(last Header, body []byte) {
	defer e.link.Close()
	patience := startTimer(lastFrameTime, nil)
	defer patience.stop()
	if !e.lockSend(patience.over) {
		return
	}
	stuck := startTimer(lastFrameTime, func() { e.link.Close() })
	defer stuck.stop()
	e.link.Send(last, body) // its error changes nothing: the link closes in any case
}

// lockSend takes the send lock, and reports whether it succeeded before over was closed. A lock
// that is free is always taken.
func (e *endpoint) lockSend(over <-chan struct{}) bool {
	select {
	case e.sendLock <- struct{}{}:
		return true
	case <-over:
	}
	select {
	case e.sendLock <- struct{}{}:
		return true
	default:
		return false
	}
}
