package stream

import "time"

// Measuring the path. The sender divides its packets into rounds, and each round yields a delivery
// rate, a number of losses and a queueing delay. Rates and delays come from the times at which the
// receiver saw the packets, so a queue in the opposite direction, which delays and bunches acks,
// does not distort them.

// A round is consecutive packets that were sent without a pause of the application, for about a
// round trip at most.
type round struct {
	base        float64       // the estimate of the bandwidth when it began
	began, last time.Duration // when its first and its last packet were sent
	packets     int
	full        bool // it ended by its length, and not by a pause

	acked, lost int           // packets
	delivered   int           // bytes
	from, to    mark          // the rate is measured between these
	delay       time.Duration // the least one-way delay in its second half, or Never
}

// A mark is the state of a round when one of its packets arrived.
type mark struct {
	sent      time.Duration // by the sender's clock
	arrived   time.Duration // by the receiver's
	delivered int           // bytes of the round so far; 0: there is no mark
}

// delay returns the one-way delay of the packet, plus the unknown offset between the two clocks.
func (m mark) delay() time.Duration { return m.arrived - m.sent }

// resolve counts a packet that was acknowledged or lost.
func (r *round) resolve(p *packet) {
	if p.state == lost {
		r.lost++
		return
	}
	r.acked++
	r.delivered += p.size()
}

func (r *round) resolved() bool { return r.acked+r.lost == r.packets }

// mark records the arrival of a packet. A receiver that was not scheduled sees packets late and
// then all at once, and a measurement that began there would be too high. So it begins at the
// packet with the least delay in the first half of the round.
func (r *round) mark(sent, arrived time.Duration) {
	m := mark{sent, arrived, r.delivered}
	early := sent-r.began <= (r.last-r.began)/2
	if r.from.delivered == 0 || early && m.delay() < r.from.delay() {
		r.from = m
	}
	if !early {
		r.delay = min(r.delay, m.delay())
	}
	r.to = m
}

// rate returns the delivery rate in bytes a second, which is never above the sending rate. It
// returns 0 if the measurement covers less than the given time, or only a few packets.
func (r *round) rate(least time.Duration) float64 {
	bytes := r.to.delivered - r.from.delivered
	took := max(r.to.arrived-r.from.arrived, r.to.sent-r.from.sent)
	if bytes < 4*fullBytes || took < least {
		return 0
	}
	return float64(bytes) / took.Seconds()
}

// lostMore reports whether the round lost more than a share of its packets, by a margin that
// chance seldom reaches in a small round.
func (r *round) lostMore(share float64) bool {
	return float64(r.lost) > 2+share*float64(r.packets)
}

// A minimum is the least value of the last one to two minimumTime. It follows a change of route,
// and the drift between two clocks.
type minimum struct {
	current, previous time.Duration
	since             time.Duration // when current began
	known             bool
}

const minimumTime = 5 * time.Second

func (m *minimum) add(now, v time.Duration) {
	switch age := now - m.since; {
	case !m.known || age > 2*minimumTime:
		*m = minimum{v, v, now, true}
	case age > minimumTime:
		*m = minimum{v, m.current, now, true}
	default:
		m.current = min(m.current, v)
	}
}

func (m *minimum) value() time.Duration { return min(m.current, m.previous) }
