package stream

import "time"

// An overflowDetector separates the losses at a full queue from the random losses of a line. Delay alone
// cannot, since busy hosts and the sender's own probing cause delay too. But random loss hits all packets
// alike. So the detector compares the loss rate while the queue is high with the rate while it is low.
type overflowDetector struct {
	// latest and previous are the queueing delays that the last two acks have reported.
	latest, previous time.Duration
	// median follows the median of the queueing delay.
	median time.Duration

	high, low tally
}

// A tally counts packets, the older ones with less weight.
type tally struct{ packets, lost float64 }

const (
	overflowRatio = 3          // of the two loss rates, above which a high queue is the cause
	tallyDecay    = 1 - 1.0/64 // with each loss
	medianSteps   = 128        // the median moves by its value divided by this
)

// onDelay takes the queueing delay of a packet.
func (d *overflowDetector) onDelay(queue time.Duration) {
	d.previous = d.latest
	d.latest = queue

	step := max(d.median, quantum) / medianSteps
	if d.queue() > d.median {
		d.median += step
	} else {
		d.median -= step
	}
}

// queue returns the queueing delay of the packets between the last two acks.
func (d *overflowDetector) queue() time.Duration { return max(d.latest, d.previous) }

// current returns the tally for these packets.
func (d *overflowDetector) current() *tally {
	if d.queue() > max(d.median*3/4, quantum) {
		return &d.high
	}
	return &d.low
}

func (d *overflowDetector) onAcked() { d.current().packets++ }

// onLost counts a lost packet, and reports whether a full queue has dropped it.
func (d *overflowDetector) onLost() (overflow bool) {
	d.high.decay()
	d.low.decay()
	t := d.current()
	t.packets++
	t.lost++
	if t != &d.high {
		return false
	}

	lowRate := (d.low.lost + 1) / (d.low.packets + 1) // a few packets without a loss prove little
	return d.high.lost/d.high.packets > overflowRatio*lowRate
}

// randomLoss returns the share of packets that the line loses at random. Two losses do not count yet.
func (d *overflowDetector) randomLoss() float64 {
	return max(d.low.lost-2, 0) / (d.low.packets + 1)
}

func (t *tally) decay() {
	t.packets *= tallyDecay
	t.lost *= tallyDecay
}
