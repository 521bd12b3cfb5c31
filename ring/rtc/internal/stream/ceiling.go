package stream

import (
	"math"
	"time"
)

// A ceiling limits the rate after the bottleneck's queue has overflowed. The model alone would overflow
// a short queue in every up, and a TCP flow beside it would halve its window each time.
//
// The ceiling is the larger of two windows. The growing window behaves like TCP Reno's: an overflow
// halves it, and it gains a segment in each round trip. The held window stays a little below the level
// of the overflow, so a sender that is alone keeps its line nearly full:
//
//	level ┤ /│             /│
//	 held ┤/ └────────────/ └───┐ another flow fills the queue
//	      │           . '       └────────/
//	      │     . '  growing        . '
//
// If the queue fills while the window is held, another flow must have grown, and the sender yields.
// If the growing window passes the level without an overflow, it speeds up, and then the ceiling ends.
//
// The zero value limits nothing. Windows are in bytes, and rates in bytes a second.
type ceiling struct {
	growing, held float64
	growth        float64 // in a round trip

	// level, fullRate and depth are the window, the rate and the queueing delay at the last overflow.
	level, fullRate float64
	depth           time.Duration
	// Packets that were sent before lowered do not show the effect of the last reduction yet.
	lowered time.Duration
	yielded bool // that reduction was for another flow

	// peak is the highest delivery rate at an overflow, and stands for the rate of the line. It was
	// last nearly reached at peaked.
	peak   float64
	peaked time.Duration

	delivery float64       // the rate of the last round
	floor    float64       // the least rate of the ceiling
	queue    time.Duration // the smoothed queueing delay
}

const (
	segmentBytes = 1500 // of TCP, with its headers

	holdShare  = 0.95 // of fullRate; the rest lets another flow begin
	yieldShare = 0.7  // of the held window
	floorShare = 0.33 // of peak, below which the ceiling never falls

	// On a path that holds few packets, the window takes growthRounds to fill it. A queue of a few packets
	// mostly drops from the bursts of TCP, so a paced sender sees fewer overflows than TCP does.
	growthRounds = 64
	minGrowth    = segmentBytes / 8
	// Above fastLevel times the level, the window grows by a part of the excess. At endLevel the ceiling ends.
	fastLevel = 1.2
	endLevel  = 4

	peakTime = 2 * time.Minute // how long peak is believed without being reached
)

func (c *ceiling) active() bool    { return c.growing > 0 }
func (c *ceiling) holding() bool   { return c.held > c.growing }
func (c *ceiling) window() float64 { return max(c.growing, c.held) }

// rate returns the highest pacing rate. Here and below, rtt is the round-trip time without queueing.
func (c *ceiling) rate(rtt time.Duration) float64 {
	if !c.active() {
		return math.Inf(1)
	}
	trip := rtt + min(c.queue, c.depth)
	return max(max(c.window(), 2*fullBytes)/trip.Seconds(), c.floor, minBandwidth)
}

// burst returns how much lost time a sender may make up for at once, without overflowing the queue.
func (c *ceiling) burst() time.Duration {
	if !c.active() {
		return Never
	}
	return max(c.depth/4, quantum)
}

// stale reports that the sender has long been below peak: the line may have become slower.
func (c *ceiling) stale(now time.Duration) bool {
	return c.active() && now-c.peaked > peakTime
}

// onDelay takes the queueing delay of a packet.
func (c *ceiling) onDelay(queue time.Duration) { c.queue += (queue - c.queue) / 4 }

// onAcked lets the window grow, unless the sender has most of the line and the queue is filling.
func (c *ceiling) onAcked(size int) {
	if !c.active() || (c.delivery > c.peak/2 && c.queue > c.depth/2) {
		return
	}

	fast := (c.growing - fastLevel*c.level) / 4
	c.growing += max(c.growth, fast) * float64(size) / c.window()

	if c.growing > endLevel*c.level {
		c.growing, c.held = 0, 0
	}
}

// onRound takes the delivery rate and the standing queue of a round. A queue that stands though the
// sender has slowed down belongs to another flow, and to yield now spares that flow a loss.
func (c *ceiling) onRound(now, began time.Duration, rate float64, queue time.Duration) {
	c.delivery = rate
	if rate > 0.9*c.peak {
		c.peaked = now
	}

	// The round of the overflow ends after it, and may show that the line carries more than was known.
	if began < c.lowered && !c.yielded && c.active() && rate > c.fullRate {
		c.held *= rate / c.fullRate
		c.level *= rate / c.fullRate
		c.fullRate = rate
	}

	if c.holding() && began > c.lowered && queue > c.depth/3 && rate < holdShare*c.fullRate {
		c.yield()
		c.lowered = now
	}
}

// setFloor takes the share of packets that the line loses at random. That loss holds Reno's window near
// 1.2/√loss segments, so it would be a waste to leave Reno much more.
func (c *ceiling) setFloor(rtt time.Duration, randomLoss float64) {
	usable := 2 * segmentBytes / math.Sqrt(randomLoss) / rtt.Seconds()
	c.floor = max(floorShare*c.peak, c.peak-usable)
}

// onOverflow lowers the ceiling, because a full queue has dropped a packet that was sent at sent.
func (c *ceiling) onOverflow(now, sent time.Duration, bandwidth float64, rtt, queue time.Duration) {
	if sent <= c.lowered {
		return
	}
	c.lowered = now + rtt/2 // the queue needs time to drain

	c.fullRate = min(bandwidth, c.rate(rtt))
	c.depth = queue
	c.level = c.fullRate * (rtt + queue).Seconds()

	c.peak = max(c.peak, min(c.fullRate, upGain*c.delivery)) // a token bucket can inflate the bandwidth
	if c.fullRate >= c.peak {
		c.peaked = now
	}
	c.growth = min(max(c.peak*(rtt+queue).Seconds()/growthRounds, minGrowth), segmentBytes)

	if c.holding() {
		c.growing = min(c.growing, c.level) / 2
		c.held = min(c.held, c.level)
		c.yield()
		return
	}
	c.yielded = false
	c.growing = c.level / 2
	c.held = c.fullRate * (holdShare*rtt.Seconds() + queue.Seconds()/3)
}

// yield makes room for another flow. A sender that has most of the line also gives it time to grow.
func (c *ceiling) yield() {
	c.yielded = true
	c.held = max(yieldShare*c.held, segmentBytes)
	if c.delivery > c.peak/2 {
		c.growing = min(c.growing, c.held/2)
	}
}
