package stream

import (
	"fmt"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// besideReno lets d pass, and returns the shares of the line that a stream and a Reno flow have filled.
func (w *world) besideReno(d time.Duration, a *end, delivered *int) (stream, reno float64) {
	before := *delivered
	stream = w.shares(d, a)[0]
	return stream, float64(*delivered-before) / d.Seconds() / a.out.rate
}

// Reno gets a quarter of the line and the stream a fifth, whichever starts first.
func TestFairToReno(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	for _, p := range []path{
		{rate: 5 * mbit, rtt: 10 * ms, queue: 5 * ms},
		{rate: 5 * mbit, rtt: 40 * ms, queue: 5 * ms},
		{rate: 10 * mbit, rtt: 160 * ms, queue: 5 * ms},
		{rate: 20 * mbit, rtt: 2 * ms, queue: 5 * ms},
		{rate: 20 * mbit, rtt: 40 * ms, queue: 5 * ms},
		{rate: 20 * mbit, rtt: 80 * ms, queue: 5 * ms},
		{rate: 50 * mbit, rtt: 80 * ms, queue: 5 * ms},
		{rate: 100 * mbit, rtt: 20 * ms, queue: 5 * ms},
		{rate: 2 * mbit, rtt: 80 * ms, queue: 20 * ms},
		{rate: 20 * mbit, rtt: 80 * ms, queue: 20 * ms},
		{rate: 10 * mbit, rtt: 20 * ms, queue: 100 * ms},
		{rate: 10 * mbit, rtt: 160 * ms, queue: 100 * ms},
	} {
		t.Run(fmt.Sprintf("mbit=%v,rtt=%v,queue=%v", p.rate/mbit, p.rtt, p.queue), func(t *testing.T) {
			seeds.Each(t, 2, func(t *testing.T, seed uint64) {
				w := newWorld(t, seed)
				there, back := w.lines(p)
				a, _ := w.connect(there, back)

				var delivered *int
				starts := [2]time.Duration{0, 2*time.Second + w.upTo(time.Second)}
				w.at(starts[seed%2], func() { delivered = w.reno(there, back) })
				w.at(starts[1-seed%2], func() { a.send(endless) })
				trip := max(p.rtt+p.queue, 20*ms)
				w.run(starts[1] + 50*trip)

				stream, reno := w.besideReno(300*trip, a, delivered)
				t.Logf("the stream has %.2f of the line, and Reno %.2f", stream, reno)
				if stream < 0.2 || reno < 0.25 {
					t.Error("want 0.20 and 0.25")
				}
			})
		})
	}
}

// The stream keeps a part of the line beside a flow that ignores loss, and takes all of it afterwards.
func TestBesideFlood(t *testing.T) {
	seeds.Each(t, 2, func(t *testing.T, seed uint64) {
		w := newWorld(t, seed)
		there, back := w.lines(path{rate: 10 * mbit, rtt: 40 * ms, queue: 5 * ms})
		a, _ := w.connect(there, back)
		a.send(endless)

		var flood func()
		flood = func() {
			there.carry(MaxPacket, func() {})
			if w.now < 20*time.Second {
				w.at(w.now+w.upTo(2*duration(fullBytes, 0.7*there.rate)), flood)
			}
		}
		w.at(3*time.Second, flood)

		w.run(10 * time.Second)
		beside := w.shares(10*time.Second, a)[0]
		w.run(5 * time.Second)
		after := w.shares(5*time.Second, a)[0]
		if beside < 0.2 || after < 0.85 {
			t.Errorf("%.2f of the line beside the flood, and %.2f after it", beside, after)
		}
	})
}

// The floor of a line that was once fast does not keep Reno out for ever.
func TestFloorFollowsLine(t *testing.T) {
	w := newWorld(t, 1)
	there, back := w.lines(path{rate: 40 * mbit, rtt: 40 * ms, queue: 5 * ms})
	a, _ := w.connect(there, back)
	a.send(endless)
	w.run(3 * time.Second)

	there.rate = 10 * mbit
	delivered := w.reno(there, back)
	w.run(peakTime + 5*time.Second)
	if stream, reno := w.besideReno(20*time.Second, a, delivered); min(stream, reno) < 0.25 {
		t.Errorf("the stream has %.2f of the line, and Reno %.2f", stream, reno)
	}
}
