package stream

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"
)

// The wire format. A packet is one byte of flags, followed by unsigned varints:
//
//	data  | flags | number | offset | bytes …
//	ack   | flags | limit | arrived | held | end | length | gap | length | gap | length …
//
// Data packets are numbered from 0. A number is never used twice: lost bytes are sent again
// under a new one, so an ack is never ambiguous. Acks have no number and are not acknowledged.
// An ack lists ranges of numbers from the highest down: end is one more than the largest number,
// and lengths of received and of missing ranges alternate. Times are in microseconds.

// ErrProtocol reports a packet that a correct stream does not send.
var ErrProtocol = errors.New("stream: protocol violation")

const (
	flagAck    = 1 << iota // the packet is an ack
	flagClosed             // of data: the stream ends after these bytes; of an ack: its sender reads no more
	flagAckNow             // of data: acknowledge it at once
)

const (
	// maxData is the same for all packets, so that lost bytes fit one packet again. It leaves room
	// for numbers below 2^49, more than SRTP can count, and offsets below 2^56.
	maxData   = MaxPacket - 1 - 7 - 8
	maxRanges = 64        // of an ack
	maxValue  = 1<<56 - 1 // of a varint
	maxMicros = 1<<52 - 1 // of a time, so that differences of durations cannot overflow
)

// data is a packet with bytes of the stream. A probe may have none.
type data struct {
	number, offset uint64
	fin, ackNow    bool
	bytes          []byte
}

// An ack reports which data packets have arrived, and how much more the sender may write.
type ack struct {
	closed  bool
	limit   uint64        // the offset at which the window ends
	arrived time.Duration // when the packet with the largest number did, by the receiver's clock
	held    time.Duration // from then until this ack was sent
	numbers ranges        // at least one
}

func isAck(packet []byte) bool { return len(packet) > 0 && packet[0]&flagAck != 0 }

func flag(set bool, f byte) byte {
	if set {
		return f
	}
	return 0
}

func (d data) appendTo(b []byte) []byte {
	b = append(b, flag(d.fin, flagClosed)|flag(d.ackNow, flagAckNow))
	b = binary.AppendUvarint(b, d.number)
	b = binary.AppendUvarint(b, d.offset)
	return append(b, d.bytes...)
}

// parseData returns a packet whose bytes are part of b.
func parseData(b []byte) (data, error) {
	if len(b) == 0 || len(b) > MaxPacket || b[0]&^(flagClosed|flagAckNow) != 0 {
		return data{}, malformed(b)
	}
	f := fields{rest: b[1:]}
	d := data{fin: b[0]&flagClosed != 0, ackNow: b[0]&flagAckNow != 0}
	d.number = f.next(0, maxValue-1)
	d.offset = f.next(0, maxValue)
	d.bytes = f.rest
	if f.bad {
		return data{}, malformed(b)
	}
	return d, nil
}

func (a *ack) appendTo(b []byte) []byte {
	b = append(b, flagAck|flag(a.closed, flagClosed))
	b = binary.AppendUvarint(b, a.limit)
	b = binary.AppendUvarint(b, uint64(a.arrived.Microseconds()))
	b = binary.AppendUvarint(b, uint64(a.held.Microseconds()))
	b = binary.AppendUvarint(b, a.numbers.end())
	for i, r := range slices.Backward(a.numbers) {
		b = binary.AppendUvarint(b, r.hi-r.lo)
		if i > 0 {
			b = binary.AppendUvarint(b, r.lo-a.numbers[i-1].hi)
		}
	}
	return b
}

// parse overwrites a, and reuses the memory of its ranges.
func (a *ack) parse(b []byte) error {
	if len(b) == 0 || b[0]&^flagClosed != flagAck {
		return malformed(b)
	}
	f := fields{rest: b[1:]}
	a.closed = b[0]&flagClosed != 0
	a.limit = f.next(0, maxValue)
	a.arrived = time.Duration(f.next(0, maxMicros)) * time.Microsecond
	a.held = time.Duration(f.next(0, maxMicros)) * time.Microsecond
	a.numbers = a.numbers[:0]
	for hi := f.next(1, maxValue); !f.bad && len(a.numbers) < maxRanges; {
		lo := hi - f.next(1, hi)
		a.numbers = append(a.numbers, span{lo, hi})
		if !f.bad && len(f.rest) == 0 {
			slices.Reverse(a.numbers)
			return nil
		}
		hi = lo - f.next(1, lo)
	}
	return malformed(b)
}

func malformed(b []byte) error {
	return fmt.Errorf("%w: received a malformed packet of %d bytes that begins with %.16x", ErrProtocol, len(b), b)
}

// fields reads the varints of a packet.
type fields struct {
	rest []byte
	bad  bool // one was cut off or out of bounds
}

func (f *fields) next(least, most uint64) uint64 {
	v, n := binary.Uvarint(f.rest)
	if n <= 0 || v < least || v > most {
		f.bad = true
		return 0
	}
	f.rest = f.rest[n:]
	return v
}
