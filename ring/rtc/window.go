package rtc

import (
	"slices"
	"sync"
	"time"
)

// A window is the flow control of a link: link.write calls take before each message. A sender needs
// credit, which bounds the bytes that the other end has not read yet, and room in the
// congestionWindow, which bounds the bytes in flight.
//
// Credit exists to keep SCTP's own receive window from closing. pion sends no update when a reader
// makes room, so the sender finds out by a probe after a second at best (the time doubles with each
// probe), and a message whose last fragment found no room keeps the window closed for ever. So the
// reader returns credit as it consumes messages, and SCTP's receive buffer is larger than all credit.
type window struct {
	buffer buffer

	mu         sync.Mutex // guards the fields below
	cond       sync.Cond
	congestion congestionWindow
	sent       uint64 // total bytes granted by take
	credit     int
	err        error // the link has ended
}

const (
	creditBytes = 4 << 20
	returnBytes = creditBytes / 16 // a reader returns credit in batches of at least this size
)

// A buffer is SCTP's queue of unacknowledged bytes.
type buffer interface {
	BufferedAmount() uint64
	// SetBufferedAmountLowThreshold sets the level at which a draining buffer calls wake.
	SetBufferedAmountLowThreshold(uint64)
}

func newWindow(rtt time.Duration, b buffer) *window {
	w := &window{congestion: newCongestionWindow(rtt), buffer: b, credit: creditBytes}
	w.cond.L = &w.mu
	w.setThreshold()
	return w
}

// take waits until n bytes, at most one message, may be sent.
func (w *window) take(n int) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.err == nil && !w.fits(n) {
		w.cond.Wait()
	}
	if w.err != nil {
		return w.err
	}
	w.congestion.sent(time.Now(), n)
	w.credit -= n
	w.sent += uint64(n)
	return nil
}

// fits reports whether n bytes may be sent now. If not, a wakeup is certain: by the threshold of
// setThreshold if too much is in flight, by a timer if pacing delays the message, or by give.
func (w *window) fits(n int) bool {
	now, inFlight := time.Now(), w.buffer.BufferedAmount()
	early := w.congestion.due(now)
	full := int(inFlight)+n > w.congestion.limit
	was := w.congestion.limit
	w.congestion.observe(now, w.sent-min(inFlight, w.sent), full || early > 0)
	if w.congestion.limit != was {
		w.setThreshold()
		full = int(w.buffer.BufferedAmount())+n > w.congestion.limit
	}
	if w.credit < n || full {
		return false
	}
	if early > 0 {
		time.AfterFunc(early, w.wake)
	}
	return early <= 0
}

// setThreshold arranges for wake to be called as soon as a message of any size fits the limit.
func (w *window) setThreshold() {
	w.buffer.SetBufferedAmountLowThreshold(uint64(w.congestion.limit - messageBytes - sealBytes))
}

// wake wakes take.
func (w *window) wake() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cond.Broadcast()
}

// give returns n bytes of credit. It reports false if that is more than was taken.
func (w *window) give(n int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if n > creditBytes-w.credit {
		return false
	}
	w.credit += n
	w.cond.Broadcast()
	return true
}

// end makes take return err, unless it has another already.
func (w *window) end(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		w.err = err
	}
	w.cond.Broadcast()
}

func (w *window) ended() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

// A congestionWindow limits the bytes that SCTP has accepted but not had acknowledged, and paces
// the messages.
//
// Between near peers the limit is fixed. A burst must fit the receiver's socket buffer (208 KiB by
// default on Linux), or its tail is lost, and SCTP needs a second, its shortest timeout, to notice.
//
// Between far peers SCTP doubles its rate until many packets are lost, and then stalls for seconds.
// So the limit follows the best recently measured rate. It is the sum of 1.5 times the bandwidth-delay
// product (the extra half queues, and probes for more bandwidth), the bytes that arrive in hostTime
// (peers are busy), and one message (the window fills in whole messages). Messages are paced slightly
// above the measured rate, so that a late acknowledgement does not cause a burst.
type congestionWindow struct {
	rtt   time.Duration // without queueing; less than farRTT: near
	limit int
	rate  float64   // pacing, in bytes a second; 0: none
	next  time.Time // earliest time for the next message

	began time.Time // start of the current measurement; zero: none
	acked uint64    // bytes acknowledged at that time
	rates []float64 // the last measured rates, in bytes a second
}

const (
	nearLimit  = 192 << 10
	firstLimit = 2 * messageBytes // initial and minimum limit of a far link
	farLimit   = 4 << 20
	farRTT     = 5 * time.Millisecond

	headroom    = 1.5 // factor on the bandwidth-delay product
	hostTime    = 30 * time.Millisecond
	pace        = 0.8                   // share of the limit that is sent per round trip
	maxCatchUp  = 20 * time.Millisecond // how far a late sender may catch up
	longSpan    = 160 * time.Millisecond
	rateSamples = 8
)

func newCongestionWindow(rtt time.Duration) congestionWindow {
	if rtt < farRTT {
		return congestionWindow{rtt: rtt, limit: nearLimit}
	}
	f := congestionWindow{rtt: rtt}
	f.set(firstLimit)
	return f
}

func (f *congestionWindow) set(limit int) {
	limit = max(firstLimit, limit)
	f.limit, f.rate = min(limit, farLimit), pace*float64(limit)/f.rtt.Seconds()
}

// observe updates the limit, given the total bytes acknowledged and whether the sender is held up
// by this window. A measurement starts only if it is: the rate of an idle link means nothing.
func (f *congestionWindow) observe(now time.Time, acked uint64, waits bool) {
	if f.rtt < farRTT {
		return
	}
	switch took := now.Sub(f.began); {
	case f.began.IsZero():
	case took < f.span():
		return
	case took < 4*f.span(): // a longer interval included a pause
		f.rates = append(f.rates, float64(acked-f.acked)/took.Seconds())
		f.rates = f.rates[max(0, len(f.rates)-rateSamples):]
		f.set(messageBytes + int(slices.Max(f.rates)*(headroom*f.rtt.Seconds()+hostTime.Seconds())))
	}
	f.began, f.acked = time.Time{}, acked
	if waits {
		f.began = now
	}
}

// span is the time over which a rate is measured: a busy peer acknowledges late, and then all at
// once.
func (f *congestionWindow) span() time.Duration { return max(f.rtt, min(2*f.rtt, longSpan)) }

// due returns how long pacing delays the next message.
func (f *congestionWindow) due(now time.Time) time.Duration { return f.next.Sub(now) }

// sent advances the pacing clock by a message of n bytes.
func (f *congestionWindow) sent(now time.Time, n int) {
	if f.rate == 0 {
		return
	}
	if late := now.Add(-maxCatchUp); f.next.Before(late) {
		f.next = late
	}
	f.next = f.next.Add(time.Duration(float64(n) / f.rate * float64(time.Second)))
}
