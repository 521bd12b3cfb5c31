package bundle

import (
	"math"
	"slices"
	"time"
)

// How much of a frame each connection gets. The receiver needs all parts, so they should arrive at the same time. A
// connection that is slow or has a long backlog therefore gets less, or nothing.

const (
	// unitBytes is the granularity of the shares.
	unitBytes = 16 << 10

	// coreRate is about what one core encrypts and sends, in bytes per second. A connection that seems faster is still not
	// given more than the others, so that the work is spread over the cores.
	coreRate = 1.5e9

	// wholeSeconds is the time on the first connection below which a frame is not worth the system calls and wakeups of
	// further parts.
	wholeSeconds = 150e-6

	// rateMemory is the busy time after which a measurement has lost all but 1/e of its weight.
	rateMemory = time.Second

	// priorBytes is the weight of the guess with which the estimate of a new connection begins.
	priorBytes = 8 * unitBytes

	// slowestShare is the fraction of the median rate below which a connection gets no share. It would add little, and a
	// small error in its estimate would hold up all others.
	slowestShare = 0.25

	// probeSpacing says how rarely a connection that is too slow for a share gets one unit, which shows whether it has
	// recovered: after this many times the time that the unit takes.
	probeSpacing = 50
	// probeDoubt is the weight that the estimate keeps at each probe, which alone would be too small to change it.
	probeDoubt = 0.75
)

// A flow is the sender's estimate of one connection.
type flow struct {
	// backlog is the number of bytes that have been given to the connection and are not known to have arrived.
	backlog int
	// busy is the connection's total busy time at the last update.
	busy time.Duration
	// bytes were delivered in seconds of busy time. In both sums older measurements weigh less.
	bytes, seconds float64
	// idle is for how long the link has been busy since this connection last got a share.
	idle time.Duration
}

// newFlow returns the estimate of a connection that has not been measured: it is as fast as the first of the others.
func newFlow(others []flow, c Conn) flow {
	rate := coreRate
	if len(others) > 0 {
		rate = others[0].rate()
	}
	f := flow{bytes: priorBytes, seconds: priorBytes / rate}
	f.backlog, f.busy = c.Backlog()
	return f
}

// update takes the results of Conn.Backlog. It returns how many bytes have arrived since the last update, and for how
// much of that time the connection was busy.
func (f *flow) update(backlog int, totalBusy time.Duration) (delivered int, busy time.Duration) {
	// The backlog also has headers, tags and small frames, which are not among the bytes that were given.
	delivered = max(0, f.backlog-backlog)
	busy = totalBusy - f.busy
	f.backlog -= delivered
	f.busy = totalBusy

	// Times without shares say nothing about the rate, though small frames may keep the connection busy.
	if delivered > 0 || f.backlog > 0 {
		// Of a long interval only as much counts as the memory holds, or a recovery would take as long to show.
		older := math.Exp(-float64(busy) / float64(rateMemory))
		newer := float64(rateMemory) / float64(max(busy, rateMemory))
		f.bytes = older*f.bytes + newer*float64(delivered)
		f.seconds = older*f.seconds + newer*busy.Seconds()
	}
	return delivered, busy
}

// rate returns the speed in bytes per second. It is at least 1, so that it can be a divisor.
func (f *flow) rate() float64 { return min(max(f.bytes/f.seconds, 1), coreRate) }

// arrival returns the seconds until so many further bytes would have arrived.
func (f *flow) arrival(bytes int) float64 { return float64(f.backlog+bytes) / f.rate() }

// divide returns each flow's share of size bytes, and adds it to that flow's backlog. It reuses the memory of shares.
func divide(shares []int, size int, flows []flow) []int {
	shares = shares[:0]
	rates := make([]float64, 0, MaxConnections)
	for i := range flows {
		shares = append(shares, 0)
		rates = append(rates, flows[i].rate())
	}
	slices.Sort(rates)
	slowest := slowestShare * rates[len(rates)/2]

	isQuick := flows[0].arrival(size) < wholeSeconds
	for size > 0 {
		unit, i := size, 0
		if !isQuick {
			unit = min(size, unitBytes)
			i = choose(flows, unit, slowest)
		}
		shares[i] += unit
		flows[i].backlog += unit
		flows[i].idle = 0
		size -= unit
	}
	return shares
}

// choose returns the index of a flow that is due for a probe, or else of the one on which a unit would arrive first.
// Flows below the rate slowest get only probes.
func choose(flows []flow, unit int, slowest float64) int {
	best, earliest := 0, math.Inf(1)
	for i := range flows {
		f := &flows[i]
		rate := f.rate()
		if f.backlog == 0 && f.idle.Seconds() > max(probeSpacing*unitBytes/rate, rateMemory.Seconds()) {
			f.bytes *= probeDoubt
			f.seconds *= probeDoubt
			return i
		}

		if arrival := f.arrival(unit); arrival < earliest && rate >= slowest {
			best, earliest = i, arrival
		}
	}
	return best
}
