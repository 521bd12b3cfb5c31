package stream

import (
	"fmt"
	"slices"
	"time"
)

// The sending half of a stream. It keeps each byte until it is acknowledged, and a record of each
// packet in flight. A packet is lost when later ones have been acknowledged and it has not; its
// bytes are then sent again before any new ones. The receiver can read nothing that follows them, and
// a second loss would cost another round trip, so a sender with nothing else to do sends them twice.
// When acks cease, probes ask for one.
//
// The end of the stream counts as one more byte, so it is acknowledged and repeated like the others.

// A sender is the sending half of a stream.
type sender struct {
	data    buffer
	written uint64 // offset after the last byte that write took
	next    uint64 // offset of the first byte that was never sent
	limit   uint64 // offset at which the receiver's window ends
	acked   ranges // offsets
	lost    ranges // offsets to send again
	twice   ranges // offsets that were sent again, and are once more if there is nothing else to send
	closed  bool   // nothing comes after written
	stopped bool   // the receiver reads no more

	packets     []packet // by number, from first on
	first       uint64
	oldest      uint64 // no packet with a lower number is in flight
	ackedEnd    uint64 // one more than the largest number that was acknowledged
	flight      int    // packets in flight
	flightBytes int
	unasked     int // packets since the last that asked for an ack

	rtt        roundTrip
	reordering time.Duration // how late a packet may be on a path that reorders; 0: this one does not
	reordered  time.Duration // when it last did
	lossTime   time.Duration // when the oldest packet in flight counts as lost, or Never

	lastSent time.Duration
	probes   int // since the last ack
	probeDue bool

	congestion congestion
	consent    consent
}

// A packet is the record of a data packet that was sent.
type packet struct {
	span  span // offsets
	sent  time.Duration
	round *round // nil for a probe
	state state
}

type state uint8

const (
	inFlight state = iota
	acked
	lost
)

// size returns about how many bytes the packet takes on the line.
func (p *packet) size() int { return int(p.span.hi-p.span.lo) + overheadBytes }

const (
	overheadBytes = 82 // the authentication tag, and the headers of this package, SRTP, UDP and IPv4
	fullBytes     = maxData + overheadBytes

	// The backlog is what is written and not yet sent. It must outlast the time that a busy host
	// takes to wake the writer, and it delays whatever is written next.
	backlogTime = 40 * time.Millisecond
	minBacklog  = 4 * maxData
	maxBacklog  = 1 << 20

	lossPackets    = 3 // a packet is lost when one that many numbers later is acknowledged
	reorderingTime = 10 * time.Second

	// Probes are at most probeInterval apart, so data flows soon after an outage.
	probeInterval = 400 * time.Millisecond
	// SRTP sends only 16 bits of its packet counter, and a receiver that misses 2^15 packets in a
	// row cannot decrypt any later one. So at most maxFlight packets are in flight, and the probes
	// of an outage end when consent expires.
	maxFlight = 1 << 13
)

func newSender(rtt time.Duration) sender {
	if rtt <= 0 {
		rtt = 100 * time.Millisecond
	}
	return sender{limit: Window, lossTime: Never, rtt: roundTrip{mean: rtt, deviation: rtt / 2}, congestion: newCongestion(rtt)}
}

func (s *sender) write(p []byte) int {
	n := min(len(p), s.room())
	if n > 0 {
		s.data.write(s.written, p[:n])
		s.written += uint64(n)
	}
	return n
}

// room returns how many bytes write takes. It takes none beyond the receiver's window, so the end
// of the stream can always be delivered, whether the other end reads or not.
func (s *sender) room() int {
	if s.closed || s.stopped {
		return 0
	}
	return max(0, min(s.backlog()-int(s.written-s.next), int(s.limit-s.written)))
}

func (s *sender) backlog() int {
	return int(min(max(s.congestion.rate()*backlogTime.Seconds(), minBacklog), maxBacklog))
}

func (s *sender) writable() bool {
	room := s.room()
	return room >= s.backlog()/4 || room > 0 && s.next == s.written
}

// delivered reports whether all is acknowledged, after Close also the end of the stream.
func (s *sender) delivered() bool {
	return s.acked.prefix() > s.written || s.acked.prefix() == s.written && !s.closed
}

// stop drops what was not delivered: the receiver does not want it.
func (s *sender) stop() {
	s.stopped = true
	s.data.release(noEnd)
}

// pending returns the offsets for the next packet; they are empty if there is nothing to send.
func (s *sender) pending() span {
	all := span{s.next, s.written}
	switch {
	case len(s.lost) > 0:
		all = s.lost[0]
	case s.closed:
		all.hi++
	}
	if all.empty() && len(s.twice) > 0 {
		all = s.twice[0]
	}
	return span{all.lo, min(all.hi, all.lo+maxData)}
}

// ready reports whether only pacing can delay the next packet.
func (s *sender) ready() bool {
	return !s.pending().empty() && s.flightBytes < s.congestion.window() && s.flight < maxFlight
}

func (s *sender) deadline() time.Duration {
	switch {
	case s.probeDue && !s.stopped:
		return 0
	case s.consent.expired:
		return Never
	case s.stopped:
		return s.consent.expiry()
	case s.ready():
		return min(s.lossTime, s.probeTime(), s.consent.expiry(), s.congestion.due())
	}
	return min(s.lossTime, s.probeTime(), s.consent.expiry())
}

func (s *sender) poll(now time.Duration, b []byte) []byte {
	s.consent.update(now)
	if s.stopped || (s.consent.expired && !s.probeDue) {
		return b
	}
	if now >= s.lossTime {
		s.detectLoss(now)
	}
	switch {
	case !s.consent.expired && s.ready() && s.congestion.allows(now):
		return s.appendData(now, b)
	case s.probeDue || now >= s.probeTime():
		return s.appendProbe(now, b)
	}
	return b
}

func (s *sender) appendData(now time.Duration, b []byte) []byte {
	p := packet{span: s.pending(), sent: now}
	s.twice.remove(p.span)
	if len(s.lost) > 0 && s.congestion.congested == 0 {
		s.twice.add(p.span)
	}
	s.lost.remove(p.span)
	s.next = max(s.next, p.span.hi)
	p.round = s.congestion.onSent(now, p.size())
	s.record(p)
	// The receiver has no timer, so the last packet before any wait for acks must ask for one.
	ask := !s.ready() || p.round.packets == 1 || s.unasked >= s.congestion.packetsPerAck()
	if s.pending().empty() {
		s.congestion.onPause()
	}
	return s.appendLast(b, ask)
}

// appendProbe sends a packet whatever the congestion window says. The first two repeat the last
// packet, which saves a round trip if only that was lost.
func (s *sender) appendProbe(now time.Duration, b []byte) []byte {
	p := packet{sent: now}
	if n := len(s.packets); n > 0 && s.probes < 2 && !s.consent.expired && !s.acked.covers(s.packets[n-1].span) {
		p.span = s.packets[n-1].span
		p.span.lo = max(p.span.lo, s.acked.prefix())
	}
	s.probes++
	s.probeDue = false
	s.record(p)
	return s.appendLast(b, true)
}

func (s *sender) record(p packet) {
	s.packets = append(s.packets, p)
	s.flight++
	s.flightBytes += p.size()
	s.lastSent = p.sent
	s.unasked++
}

// appendLast encodes the packet that was recorded last.
func (s *sender) appendLast(b []byte, ask bool) []byte {
	if ask {
		s.unasked = 0
	}
	offsets := s.packets[len(s.packets)-1].span
	b = data{number: s.end() - 1, offset: offsets.lo, fin: offsets.hi > s.written, ackNow: ask}.appendTo(b)
	header, n := len(b), int(min(offsets.hi, s.written)-offsets.lo)
	b = slices.Grow(b, n)[:header+n]
	s.data.read(offsets.lo, b[header:])
	return b
}

// end returns the number of the next packet.
func (s *sender) end() uint64 { return s.first + uint64(len(s.packets)) }

// probeTime returns when to send a probe: after acks have ceased, and while the receiver's window
// is closed, since the ack that opens it may get lost. Otherwise a probe only renews consent.
func (s *sender) probeTime() time.Duration {
	switch {
	case s.flight > 0 && (!s.delivered() || s.probes > 0): // else one answered probe is enough
		return s.lastSent + min(min(s.rtt.timeout(), probeInterval)<<min(s.probes, 32), probeInterval)
	case s.written == s.limit && !s.closed:
		return s.lastSent + probeInterval
	}
	return s.consent.nextCheck()
}

func (s *sender) onAck(now time.Duration, a *ack) error {
	end := a.numbers.end()
	switch {
	case end > s.end():
		return fmt.Errorf("%w: ack of packet %d, but %d were sent", ErrProtocol, end-1, s.end())
	case a.limit > s.next+Window:
		return fmt.Errorf("%w: a window up to offset %d, but %d bytes were sent", ErrProtocol, a.limit, s.next)
	case a.closed:
		s.stop()
	}
	if s.stopped {
		return nil
	}
	s.limit = max(s.limit, a.limit)
	s.acknowledge(now, a.numbers)
	if end > s.ackedEnd {
		p := &s.packets[end-1-s.first]
		s.ackedEnd, s.probes = end, 0
		s.consent.onAck(now, p.sent)
		s.rtt.add(max(now-p.sent-a.held, time.Microsecond))
		s.congestion.onAck(now, p, s.rtt.latest, a.arrived)
	}
	s.detectLoss(now)
	s.release()
	return nil
}

// release frees the bytes up to the first that is not acknowledged. Some may be waiting to be sent
// again, as part of a lost packet that overlapped others.
func (s *sender) release() {
	done := span{0, s.acked.prefix()}
	s.lost.remove(done)
	s.twice.remove(done)
	s.data.release(done.hi)
	if done.hi >= s.written {
		s.data.release(noEnd)
	}
}

// acknowledge marks packets and their bytes as delivered.
func (s *sender) acknowledge(now time.Duration, numbers ranges) {
	late := false
	for _, r := range numbers {
		for n := max(r.lo, s.first); n < r.hi; n++ {
			p := &s.packets[n-s.first]
			switch p.state {
			case acked:
				continue
			case lost:
				late = true
				p.state = acked
			case inFlight:
				s.resolve(now, p, acked)
			}
			s.acked.add(p.span)
			s.lost.remove(p.span)
			s.twice.remove(p.span)
		}
	}
	switch {
	case late: // a packet was declared lost too early
		s.reordering = min(2*s.lossDelay(), s.rtt.mean+time.Millisecond)
		s.reordered = now
	case now-s.reordered > reorderingTime:
		s.reordering = 0
	}
}

// resolve takes a packet out of flight.
func (s *sender) resolve(now time.Duration, p *packet, to state) {
	p.state = to
	s.flight--
	s.flightBytes -= p.size()
	if p.round != nil {
		s.congestion.onResolved(now, p)
	}
}

// lossDelay returns how much longer than a later packet a packet may take.
func (s *sender) lossDelay() time.Duration {
	return max(s.reordering, s.congestion.minRTT()/8, time.Millisecond)
}

// detectLoss declares packets lost that later ones have overtaken: by lossPackets numbers, unless
// the path is known to reorder, or by lossDelay.
func (s *sender) detectLoss(now time.Duration) {
	s.lossTime = Never
	for ; s.oldest < s.ackedEnd; s.oldest++ {
		p := &s.packets[s.oldest-s.first]
		if p.state != inFlight {
			continue
		}
		overtaken := s.reordering == 0 && s.oldest+lossPackets < s.ackedEnd
		if at := p.sent + s.rtt.latest + s.lossDelay(); !overtaken && now < at {
			s.lossTime = at
			break
		}
		s.resolve(now, p, lost)
		if !s.acked.covers(p.span) {
			s.lost.add(span{max(p.span.lo, s.acked.prefix()), p.span.hi})
		}
	}
	s.congestion.update(now)
	s.forget(now)
}

// forget drops the records that are no longer needed. That of a lost packet stays for another
// round trip, in which a late ack shows that the path reorders.
func (s *sender) forget(now time.Duration) {
	for s.first < s.oldest && (s.packets[0].state == acked || s.flight == 0 || now-s.packets[0].sent > 2*s.rtt.timeout()) {
		s.packets = s.packets[1:]
		s.first++
	}
	if len(s.packets) == 0 {
		s.packets = nil
	}
}

// A roundTrip is the smoothed round-trip time of RFC 6298.
type roundTrip struct {
	latest          time.Duration // 0: the others are guesses
	mean, deviation time.Duration
}

func (r *roundTrip) add(sample time.Duration) {
	if r.latest == 0 {
		r.mean, r.deviation = sample, sample/2
	}
	r.latest = sample
	r.deviation += ((r.mean - sample).Abs() - r.deviation) / 4
	r.mean += (sample - r.mean) / 8
}

// timeout returns how long an ack may take. To be wrong costs only a probe.
func (r *roundTrip) timeout() time.Duration { return r.mean + max(4*r.deviation, 5*time.Millisecond) }
