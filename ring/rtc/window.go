package rtc

import (
	"slices"
	"sync"
	"time"
)

// A window is the flow control of a link. Two things stop a sender: its rttWindow, and its credit,
// which bounds what the reader at the other end has still to take.
//
// Credit is needed because the window of SCTP is better never closed: pion
// sends no update when a reader makes room, so the sender finds out by a probe a
// second later at best (the time doubles with each probe), and a message of
// which the last fragment found no room keeps it closed for ever. So frames
// are sent against credit, which the reader returns as it takes them, and the
// receive buffer of SCTP is larger than all the credit there is.
type window struct {
	buffer buffer

	mu        sync.Mutex // guards the fields below
	cond      sync.Cond
	rttWindow rttWindow
	sent      uint64 // bytes that were taken
	credit    int
	err       error // the link has ended
}

const (
	creditBytes = 4 << 20
	returnBytes = creditBytes / 16 // what a reader takes before it returns the credit
)

// A buffer is what SCTP has and was not acknowledged.
type buffer interface {
	BufferedAmount() uint64
	// SetBufferedAmountLowThreshold says at how much wake is called, when it falls.
	SetBufferedAmountLowThreshold(uint64)
}

func newWindow(rtt time.Duration, b buffer) *window {
	w := &window{rttWindow: newRTTWindow(rtt), buffer: b, credit: creditBytes}
	w.cond.L = &w.mu
	w.watch()
	return w
}

// take waits until n bytes may be sent, n being a message's at most.
func (w *window) take(n int) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.err == nil && !w.fits(n) {
		w.cond.Wait()
	}
	if w.err != nil {
		return w.err
	}
	w.rttWindow.sent(time.Now(), n)
	w.credit -= n
	w.sent += uint64(n)
	return nil
}

// fits reports whether n bytes may be sent now. If they do not fit the rttWindow, that is
// above what watch has set, so wake will be called, as it will if it is too early.
func (w *window) fits(n int) bool {
	now, inFlight := time.Now(), w.buffer.BufferedAmount()
	early := w.rttWindow.due(now)
	full := int(inFlight)+n > w.rttWindow.limit
	was := w.rttWindow.limit
	w.rttWindow.observe(now, w.sent-min(inFlight, w.sent), full || early > 0)
	if w.rttWindow.limit != was {
		w.watch()
		full = int(w.buffer.BufferedAmount())+n > w.rttWindow.limit
	}
	if w.credit < n || full {
		return false
	}
	if early > 0 {
		time.AfterFunc(early, w.wake)
	}
	return early <= 0
}

// watch lets wake be called as soon as any message fits the rttWindow.
func (w *window) watch() {
	w.buffer.SetBufferedAmountLowThreshold(uint64(w.rttWindow.limit - messageBytes - sealBytes))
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

// An rttWindow is how much of a link may be on its way at a time, what its sender has given to
// SCTP and was not acknowledged, and how fast it follows.
//
// Between near peers nothing else stops a sender that is faster than its receiver. All of
// it must fit the receiver's socket, or the tail is lost, and SCTP needs a second, its
// shortest timeout, to notice. Linux gives a socket 208 KiB by default.
//
// Between far peers packets come one by one, but SCTP doubles what it sends until much is
// lost, and then stands still for seconds. So the window grows with what arrives: it is
// what the line carried in the best of the last round trips, and half as much again, which
// waits in front of the line and shows whether it carries more; what comes in hostTime,
// because peers are busy; and a message, because those fill it. Messages leave a little
// faster than the line carries them, and not all at once when a late acknowledgement makes room.
type rttWindow struct {
	rtt   time.Duration // of the empty line; less than farRTT: near
	limit int
	rate  float64   // bytes a second; 0: any
	next  time.Time // for a message

	began time.Time // of the time that is measured; zero: none is
	acked uint64    // bytes until then
	rates []float64 // bytes a second of the last times
}

const (
	nearLimit  = 192 << 10
	firstLimit = 2 * messageBytes // of a far link, and the least
	farLimit   = 4 << 20
	farRTT     = 5 * time.Millisecond

	spare    = 1.5
	hostTime = 30 * time.Millisecond
	pace     = 0.8                   // of the limit in a round trip
	behind   = 20 * time.Millisecond // is what a late sender may catch up with
	longSpan = 160 * time.Millisecond
	times    = 8
)

func newRTTWindow(rtt time.Duration) rttWindow {
	if rtt < farRTT {
		return rttWindow{rtt: rtt, limit: nearLimit}
	}
	f := rttWindow{rtt: rtt}
	f.set(firstLimit)
	return f
}

func (f *rttWindow) set(limit int) {
	limit = max(firstLimit, limit)
	f.limit, f.rate = min(limit, farLimit), pace*float64(limit)/f.rtt.Seconds()
}

// observe records that so many bytes were acknowledged since the link opened, while the sender
// waits for it or does not. What is acknowledged while nobody waits says nothing.
func (f *rttWindow) observe(now time.Time, acked uint64, waits bool) {
	if f.rtt < farRTT {
		return
	}
	switch took := now.Sub(f.began); {
	case f.began.IsZero():
	case took < f.span():
		return
	case took < 4*f.span(): // or there was a pause
		f.rates = append(f.rates, float64(acked-f.acked)/took.Seconds())
		f.rates = f.rates[max(0, len(f.rates)-times):]
		f.set(messageBytes + int(slices.Max(f.rates)*(spare*f.rtt.Seconds()+hostTime.Seconds())))
	}
	f.began, f.acked = time.Time{}, acked
	if waits {
		f.began = now
	}
}

// span is the time over which a rate is measured: a busy peer acknowledges late, and then all at
// once.
func (f *rttWindow) span() time.Duration { return max(f.rtt, min(2*f.rtt, longSpan)) }

// due returns how long the next message has to wait, though there is room for it.
func (f *rttWindow) due(now time.Time) time.Duration { return f.next.Sub(now) }

// sent notes that a message of n bytes leaves.
func (f *rttWindow) sent(now time.Time, n int) {
	if f.rate == 0 {
		return
	}
	if late := now.Add(-behind); f.next.Before(late) {
		f.next = late
	}
	f.next = f.next.Add(time.Duration(float64(n) / f.rate * float64(time.Second)))
}
