package stream

import (
	"slices"
	"time"
)

// Congestion control by a model of the path, in the manner of BBR. The model is the bandwidth, the
// highest delivery rate of the last rounds, and the least round-trip time. Packets are paced at the
// bandwidth times a gain, and twice the bandwidth-delay product may be in flight.
//
//	         growth ends, or congestion              after cruiseRounds, or at once
//	startup ───────────────────────────▶ down ──▶ cruise ─────────────────────────▶ up
//	                                      ▲          if the last up found more       │
//	                                      └──────────────────────────────────────────┘
//
// Up sends faster to find more bandwidth, and down drains the queue that this has built.
//
// Loss alone does not lower the estimate: a line that loses packets at random delivers no more to a
// slower sender. Loss together with a queue does, and so does very heavy loss. Rounds that the
// application cut short can raise the estimate but do not age it, so a burst after a pause starts
// at the full rate. Apart from the estimate, a ceiling limits the rate once a short queue has overflowed.
//
// The sender divides its packets into rounds, and each round yields a delivery rate, a number of
// losses and a queueing delay. Rates and delays come from the times at which the receiver saw the
// packets, so a queue in the opposite direction, which delays and bunches acks, does not distort them.

// congestion decides when a sender may send.
type congestion struct {
	bandwidth float64              // in bytes a second: the maximum of samples
	samples   [sampleCount]float64 // delivery rates, the latest first
	rtt       minimum
	leastRTT  time.Duration // of all time, so a queue that stands for long does not raise it
	delay     minimum       // one way, plus the offset between the clocks
	queue     time.Duration // the queueing delay of the last round
	loss      float64       // the share of about the last lossMemory packets that were lost
	emptied   time.Duration // when a packet last met no queue

	overflows overflowDetector
	ceiling   ceiling

	phase     phase
	gain      float64
	spent     time.Duration // how long the sender has been sending in this phase
	drained   time.Duration // when the bottleneck will have passed what was sent since the last up, by the model
	flat      int           // rounds in a row in which startup found little more
	grew      bool          // a round found clearly more bandwidth since the last up
	congested float64       // the delivery rate of the last round if that was congested, else 0

	current *round        // nil during a pause of the application
	rounds  []*round      // those that are not evaluated yet, the oldest first
	next    time.Duration // when the next packet is due
}

type phase uint8

const (
	startup phase = iota
	down
	cruise
	up
)

const (
	startupGain = 2.5
	upGain      = 1.25
	downGain    = 0.75
	drainGain   = 0.5 // of down after startup, and when the queue has not been empty for drainTime
	yieldGain   = 0.7 // the least of cruise
	drainTime   = minimumTime / 2

	cruiseRounds = 6
	sampleCount  = cruiseRounds + 4 // so that one is from up
	roundPackets = 16               // the fewest in a full round
	minRound     = 10 * time.Millisecond
	minBandwidth = 8 * fullBytes

	lossMemory = 100
	queueLoss  = 0.03 // above this loss, a round that loses a packet and meets a queue is congested
	heavyLoss  = 0.25 // a round that loses more is congested in any case

	shortQueue = 12 * time.Millisecond // a queue of this length is short, whatever the round trip

	hostTime = 10 * time.Millisecond // what the window allows for hosts that answer late
	quantum  = time.Millisecond      // packets that are due within it go together, to save wake-ups
	catchUp  = 20 * time.Millisecond // the most that a sender which woke late makes up for
)

func newCongestion(rtt time.Duration) congestion {
	c := congestion{gain: startupGain, leastRTT: Never, rtt: minimum{current: rtt, previous: rtt}}
	c.reset(roundPackets * fullBytes / c.roundTime().Seconds())
	return c
}

func (c *congestion) minRTT() time.Duration { return c.rtt.value() }

// roundTime returns the length of a full round at a high rate.
func (c *congestion) roundTime() time.Duration { return max(c.minRTT(), minRound) }

// transmission returns how long the bottleneck takes for so many full packets.
func (c *congestion) transmission(packets int) time.Duration {
	return duration(packets*fullBytes, c.bandwidth)
}

// duration returns how long so many bytes take at a rate.
func duration(bytes int, rate float64) time.Duration {
	return time.Duration(float64(bytes) / rate * float64(time.Second))
}

// rate returns the pacing rate, in bytes a second.
func (c *congestion) rate() float64 { return min(c.gain*c.bandwidth, c.ceiling.rate(c.minRTT())) }

// window returns how many bytes may be in flight.
func (c *congestion) window() int {
	return int(min(c.bandwidth*(2*c.minRTT()+hostTime).Seconds(), 2*Window)) + 6*fullBytes
}

// packetsPerAck returns how often to ask for an ack: about 16 times in a round.
func (c *congestion) packetsPerAck() int {
	return int(min(max(c.bandwidth*c.roundTime().Seconds()/16/fullBytes, 2), 32))
}

// due returns when pacing wants the next packet.
func (c *congestion) due() time.Duration { return c.next }

// allows reports whether pacing lets a packet go now.
func (c *congestion) allows(now time.Duration) bool { return c.next <= now+quantum }

// onSent accounts for a packet, and returns its round.
func (c *congestion) onSent(now time.Duration, size int) *round {
	r := c.current
	switch {
	case r == nil:
		c.next = max(c.next, now)
		r = c.beginRound(now)
	case now-r.began >= c.roundTime() && r.packets >= roundPackets:
		r.full = true
		c.spent += c.roundTime()
		r = c.beginRound(now)
	}
	if c.phase == down && now >= c.drained {
		c.enter(cruise, c.cruiseGain())
	}
	c.drained = max(c.drained, now) + duration(size, c.bandwidth)
	r.packets++
	r.last = now
	c.next = max(c.next, now-min(c.roundTime()/4, catchUp, c.ceiling.burst()))
	c.next += duration(size, c.rate())
	return r
}

// onPause ends the round because there is nothing more to send.
func (c *congestion) onPause() {
	c.spent += min(c.next-c.current.began, c.roundTime())
	c.current = nil
}

// beginRound starts a round, in the next phase if this one has had its time.
func (c *congestion) beginRound(now time.Duration) *round {
	if len(c.rounds) == 0 { // nothing is in flight
		c.emptied = now
	}
	switch {
	case c.phase == up && c.spent >= c.roundTime() && now-c.emptied > drainTime: // to see the least delay again
		c.drain(now)
	case c.phase == up && c.spent >= c.roundTime():
		c.enter(down, downGain)
	case c.phase == cruise && (c.grew || c.spent >= cruiseRounds*c.roundTime()):
		c.enter(up, upGain)
		c.grew, c.drained = false, now
	case c.phase == cruise:
		c.gain = c.cruiseGain()
	}
	c.current = &round{base: c.bandwidth, began: now, delay: Never, startup: c.phase == startup}
	c.rounds = append(c.rounds, c.current)
	return c.current
}

// cruiseGain returns 1, or less while a queue stands: then the estimate is too high, or those of
// several senders are in sum.
func (c *congestion) cruiseGain() float64 {
	excess := c.queue - c.roundTime()/8 - c.transmission(1)
	if excess <= 0 || len(c.rounds) == 0 { // or all has arrived, and the queue is gone
		return 1
	}
	return max(1-excess.Seconds()/c.roundTime().Seconds()/2, yieldGain)
}

// drain enters down to drain a queue of unknown length.
func (c *congestion) drain(now time.Duration) {
	c.enter(down, drainGain)
	c.drained = now + c.roundTime()/2
}

func (c *congestion) enter(p phase, gain float64) { c.phase, c.gain, c.spent = p, gain, 0 }

// onAck takes the times of the latest packet that an ack reports.
func (c *congestion) onAck(now time.Duration, p *packet, rtt, arrived time.Duration) {
	c.rtt.add(now, rtt)
	c.leastRTT = min(c.leastRTT, rtt)
	if p.round == nil || p.size() < fullBytes/2 { // on a slow line the delay of a short packet is not comparable
		return
	}
	c.delay.add(now, arrived-p.sent)
	queue := arrived - p.sent - c.delay.value()
	c.overflows.onDelay(queue)
	c.ceiling.onDelay(queue)
	if !c.queued(queue) {
		c.emptied = now
	}
	p.round.mark(p.sent, arrived)
	if c.phase == startup { // to wait for the end of the round would double the time that startup takes
		c.raise(p.round.rate(c.roundTime() / 4))
	}
}

// onResolved takes a packet that was acknowledged or lost.
func (c *congestion) onResolved(now time.Duration, p *packet) {
	p.round.resolve(p)
	if p.state == acked {
		c.overflows.onAcked()
		c.ceiling.onAcked(p.size())
		return
	}

	// Startup overshoots on purpose, so its losses show nothing about the line or about other flows.
	if p.round.startup || c.phase == startup || !c.overflows.onLost() {
		return
	}

	// In a long queue TCP gets its part without a ceiling, because the model bounds the bytes in flight.
	if c.overflows.queue() > max(c.leastRTT*3/4, shortQueue) {
		return
	}
	if c.ceiling.stale(now) {
		c.restart()
		return
	}
	c.ceiling.onOverflow(now, p.sent, c.bandwidth, c.minRTT(), c.overflows.queue())
}

// restart measures the line again, without a ceiling.
func (c *congestion) restart() {
	c.ceiling = ceiling{}
	c.flat = 0
	c.enter(startup, startupGain)
}

// queued reports whether a queueing delay is more than the jitter of timers and packet sizes.
func (c *congestion) queued(d time.Duration) bool { return d > 2*quantum+c.transmission(1)/2 }

// update evaluates the rounds whose packets have all been acknowledged or lost.
func (c *congestion) update(now time.Duration) {
	for len(c.rounds) > 0 && c.rounds[0] != c.current && c.rounds[0].resolved() {
		if r := c.rounds[0]; r.acked > 0 { // else it fell into an outage
			c.evaluate(now, r)
		}
		c.rounds[0] = nil
		c.rounds = c.rounds[1:]
	}
}

func (c *congestion) evaluate(now time.Duration, r *round) {
	c.queue = 0
	if r.delay != Never {
		c.queue = r.delay - c.delay.value()
	}
	rate := r.rate(c.roundTime() / 8)
	if rate > 0 && !r.startup {
		c.ceiling.onRound(now, r.began, rate, c.queue)
	}
	c.ceiling.setFloor(c.minRTT(), c.overflows.randomLoss())

	c.loss += (float64(r.lost)/float64(r.packets) - c.loss) * min(float64(r.packets)/lossMemory, 1)
	if r.lostMore(heavyLoss) || r.lost > 0 && c.loss > queueLoss && c.queued(c.queue) {
		c.onCongestion(now, r)
		return
	}
	if rate == 0 {
		return
	}
	c.congested = 0
	if r.full {
		c.age()
	}
	c.grew = c.phase != startup && (c.grew || rate > c.bandwidth*(1+upGain)/2) && !c.queued(c.queue)
	c.raise(rate)
	if c.phase == startup {
		c.flat++
		if rate > 1.5*r.base {
			c.flat = 0
		}
		if c.flat == 2 {
			c.drain(now)
		}
	}
}

// onCongestion lowers the estimate to what the path has delivered. After startup that takes two
// congested rounds in a row: a single one may be an up, or may have met a short outage.
func (c *congestion) onCongestion(now time.Duration, r *round) {
	rate := r.rate(quantum)
	if rate == 0 {
		rate = r.base * float64(r.acked) / float64(r.packets)
	}
	switch {
	case c.phase == startup:
		c.reset(rate)
		c.drain(now)
	case c.congested > 0:
		c.reset(max(rate, c.congested))
	case r.full:
		c.age()
		c.raise(rate)
	}
	c.congested, c.grew = rate, false
}

// age drops the oldest sample, and makes room for a new one. raise must follow.
func (c *congestion) age() {
	copy(c.samples[1:], c.samples[:])
	c.samples[0] = 0
}

// raise takes a delivery rate into the latest sample.
func (c *congestion) raise(rate float64) {
	c.samples[0] = max(c.samples[0], rate)
	c.bandwidth = max(slices.Max(c.samples[:]), minBandwidth)
}

// reset makes a delivery rate the only sample.
func (c *congestion) reset(rate float64) {
	clear(c.samples[:])
	c.raise(rate)
}

// A round is consecutive packets that were sent without a pause of the application, for about a
// round trip at most.
type round struct {
	base        float64       // the estimate of the bandwidth when it began
	began, last time.Duration // when its first and its last packet were sent
	packets     int
	startup     bool // it began in that phase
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
