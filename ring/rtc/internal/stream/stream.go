// Package stream is a reliable byte stream in both directions over packets that may be lost,
// reordered and duplicated, but not altered.
//
// A Stream is a state machine without clock, socket or goroutine. Its owner passes it the time,
// as a duration since any fixed moment, and the packets that arrive. After each call that may
// have changed something, and at the Deadline, the owner calls Poll until no packet comes out.
//
//	stream.go      the interface, and the receiving half
//	packet.go      the two kinds of packet
//	send.go        the sending half: acknowledgements, loss detection, probes
//	congestion.go  the model of the path, which sets the pacing rate and the congestion window
//	ceiling.go     the limit on that rate, which leaves TCP its part of a short queue
//	overflow.go    which losses come from a full queue
//	consent.go     the end of sending when acks cease
//	buffer.go      bytes and ranges by their offset in the stream
package stream

import (
	"fmt"
	"io"
	"math"
	"slices"
	"time"
)

const (
	// MaxPacket is the size of the largest packet. With its authentication tag and the headers of SRTP,
	// TURN, UDP and IPv6 it makes 1280 bytes, which every IPv6 path carries.
	MaxPacket = 1184
	// Window bounds the bytes that one end has written and the other has not read.
	Window = 8 << 20
	// Never is the Deadline of a stream that waits for no timer.
	Never = time.Duration(math.MaxInt64)
)

// A Stream is one end of a connection. Silence never makes it fail, but see RequireConsent. It is not
// safe for concurrent use.
type Stream struct {
	out sender
	in  receiver
	ack ack // the last that was parsed; its ranges are reused
}

// New returns a stream. rtt is a guess of the round-trip time, or 0.
func New(rtt time.Duration) *Stream {
	return &Stream{out: newSender(rtt), in: receiver{limit: Window, end: noEnd}}
}

// Write takes as much of p as the backlog and the other end's window allow, and returns how much.
func (s *Stream) Write(p []byte) int { return s.out.write(p) }

// Writable reports whether Write takes enough to be worth waking a writer.
func (s *Stream) Writable() bool { return s.out.writable() }

// Read returns bytes that have arrived in order: 0 if there are none yet, and io.EOF after the
// last byte that the other end wrote before its Close.
func (s *Stream) Read(p []byte) (int, error) { return s.in.read(p) }

// Readable reports whether Read returns bytes or an error.
func (s *Stream) Readable() bool { return s.in.readable() }

// Close ends both directions. What was written is still delivered; what arrives is dropped.
func (s *Stream) Close() {
	if s.out.closed {
		return
	}
	s.out.closed = true
	s.in.closed = true
	s.in.data.release(noEnd)
	s.ackIfBothClosed()
}

// ackIfBothClosed makes an ack due if both ends have closed: nothing else tells the other end then that
// it need not go on.
func (s *Stream) ackIfBothClosed() {
	s.in.ackDue = s.in.ackDue || s.in.closed && s.out.stopped && len(s.in.numbers) > 0
}

// PeerClosed reports that the other end has closed, and so reads no more.
func (s *Stream) PeerClosed() bool { return s.out.stopped }

// Done reports that after Close there is nothing left to deliver.
func (s *Stream) Done() bool {
	return s.out.closed && (s.out.stopped || s.out.delivered())
}

// Probe sends a packet at the next Poll, and others after it until one is acknowledged.
func (s *Stream) Probe() { s.out.probeDue = true }

// Receive takes a packet. An error means that the other end has broken the protocol.
func (s *Stream) Receive(now time.Duration, packet []byte) error {
	if isAck(packet) {
		if err := s.ack.parse(packet); err != nil {
			return err
		}
		stopped := s.out.stopped
		err := s.out.onAck(now, &s.ack)
		if !stopped {
			s.ackIfBothClosed()
		}
		return err
	}
	d, err := parseData(packet)
	if err != nil {
		return err
	}
	if err := s.in.onData(now, d); err != nil {
		return err
	}
	if d.fin {
		s.out.stop()
	}
	if d.ackNow && s.Expired(now) {
		s.Probe()
	}
	return nil
}

// Poll appends the next packet to b, which must be empty. It returns b unchanged if none is due.
func (s *Stream) Poll(now time.Duration, b []byte) []byte {
	if s.in.ackDue {
		return s.in.appendAck(now, b)
	}
	return s.out.poll(now, b)
}

// Deadline returns when Poll has to be called next, if nothing else happens before.
func (s *Stream) Deadline() time.Duration {
	if s.in.ackDue {
		return 0
	}
	return s.out.deadline()
}

// A receiver reassembles the bytes of the other end and acknowledges its packets. It has no timer:
// it acknowledges when the sender asks, after a gap, and when reading has opened the window.
type receiver struct {
	data   buffer
	have   ranges // offsets that have arrived
	next   uint64 // offset of the next byte to read
	limit  uint64 // the sender may write up to here, and has been told so
	end    uint64 // length of the stream, or noEnd
	closed bool

	numbers  ranges             // packets to acknowledge
	arrived  time.Duration      // when the one with the largest number did
	lowest   [ackRepeats]uint64 // for each of the last acks, the next one first: the lowest number that was new in it
	untilAck int                // packets until a gap is reported; 0: there is no gap
	ackDue   bool
}

const (
	noEnd = math.MaxUint64
	// ackRepeats is the number of acks that report a packet, since acks get lost too.
	ackRepeats = 6
	// maxGaps bounds the work that a sender can cause with tiny packets. Full ones never reach it.
	maxGaps = Window / maxData
	// updateBytes is how far reading opens the window before the sender is told unasked.
	updateBytes = Window / 16
)

func (r *receiver) onData(now time.Duration, d data) error {
	end := d.offset + uint64(len(d.bytes))
	switch {
	case end > r.limit:
		return fmt.Errorf("%w: received bytes up to offset %d, but the window ends at %d", ErrProtocol, end, r.limit)
	case end > r.end, d.fin && end < r.have.end(), d.fin && r.end != noEnd && end != r.end:
		return fmt.Errorf("%w: offset %d contradicts the end of the stream", ErrProtocol, end)
	case len(r.have) >= maxGaps && d.offset > r.have.prefix():
		return nil // as if it were lost
	case d.fin:
		r.end = end
	}
	if from := max(d.offset, r.have.prefix()); from < end {
		r.have.add(span{from, end})
		if !r.closed {
			r.data.write(from, d.bytes[from-d.offset:])
		}
	}
	r.record(now, d)
	return nil
}

// record notes a packet for the next ack, and decides whether that is due.
func (r *receiver) record(now time.Duration, d data) {
	expected := r.numbers.end()
	if d.number >= expected {
		r.arrived = now
	}
	if d.number != expected && r.untilAck == 0 {
		r.untilAck = lossPackets // then the sender can tell loss from reordering
	}
	if r.untilAck > 0 {
		r.untilAck--
		r.ackDue = r.ackDue || r.untilAck == 0
	}
	r.ackDue = r.ackDue || d.ackNow
	r.lowest[0] = min(r.lowest[0], d.number)
	r.numbers.add(span{d.number, d.number + 1})
	r.numbers = r.numbers[max(0, len(r.numbers)-maxRanges):]
}

func (r *receiver) appendAck(now time.Duration, b []byte) []byte {
	for from := slices.Min(r.lowest[:]); len(r.numbers) > 1 && r.numbers[0].hi <= from; {
		r.numbers = r.numbers[1:]
	}
	copy(r.lowest[1:], r.lowest[:])
	r.lowest[0] = noEnd
	r.ackDue = false
	r.limit = r.next + Window
	a := ack{closed: r.closed, limit: r.limit, arrived: r.arrived, held: now - r.arrived, numbers: r.numbers}
	return a.appendTo(b)
}

func (r *receiver) readable() bool { return r.next < r.have.prefix() || r.next == r.end || r.closed }

func (r *receiver) read(p []byte) (int, error) {
	if r.next == r.end || r.closed {
		return 0, io.EOF
	}
	n := min(uint64(len(p)), r.have.prefix()-r.next)
	r.data.read(r.next, p[:n])
	r.next += n
	r.data.release(r.next)
	if r.next == r.have.end() {
		r.data.release(noEnd)
	}
	r.ackDue = r.ackDue || r.next+Window-r.limit >= updateBytes
	return int(n), nil
}
