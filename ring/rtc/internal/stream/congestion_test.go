package stream

import (
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// What the congestion control achieves on simulated lines; -v prints it. Headers take a fifteenth
// of a line, so no share is above 0.94.

// usage returns the share of packets that a line's queue has dropped, and their mean wait in it.
func (l *line) usage() (dropped float64, waited time.Duration) {
	return float64(l.dropped) / float64(l.packets), l.waited / time.Duration(l.packets)
}

func (l *line) resetUsage() { l.packets, l.dropped, l.waited = 0, 0, 0 }

// With both directions busy, each fills its line and keeps the queue short.
func TestFillsLine(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for name, tt := range map[string]struct {
		path
		share float64
	}{
		"long":              {path{rate: 20 * mbit, rtt: 80 * ms, queue: 100 * ms}, 0.88},
		"lossy":             {path{rate: 20 * mbit, rtt: 80 * ms, queue: 100 * ms, loss: 0.01}, 0.85},
		"very lossy":        {path{rate: 10 * mbit, rtt: 80 * ms, queue: 100 * ms, loss: 0.1}, 0.55},
		"reordering":        {path{rate: 10 * mbit, rtt: 80 * ms, queue: 100 * ms, jitter: 10 * ms}, 0.8},
		"busy hosts":        {path{rate: 20 * mbit, rtt: 80 * ms, queue: 100 * ms, stall: 20 * ms}, 0.8},
		"shallow":           {path{rate: 10 * mbit, rtt: 80 * ms, queue: 5 * ms}, 0.85},
		"shallow and lossy": {path{rate: 20 * mbit, rtt: 80 * ms, queue: 5 * ms, loss: 0.01}, 0.75},
		"deep":              {path{rate: 5 * mbit, rtt: 20 * ms, queue: time.Second}, 0.85},
		"slow":              {path{rate: 1 * mbit, rtt: 80 * ms, queue: 100 * ms, loss: 0.01}, 0.8},
		"near":              {path{rate: 10 * mbit, rtt: ms / 5, queue: 20 * ms}, 0.85},
	} {
		t.Run(name, func(t *testing.T) {
			seeds.Each(t, 1, func(t *testing.T, seed uint64) {
				w := newWorld(t, seed)
				there, back := w.lines(tt.path)
				a, b := w.connect(there, back)
				a.send(endless)
				b.send(endless)
				w.run(2 * time.Second)
				there.resetUsage()
				got := w.shares(5*time.Second, a, b)
				dropped, waited := there.usage()
				t.Logf("%.2f of the line, %.3f dropped, %v in the queue", got, dropped, waited)
				if min(got[0], got[1]) < tt.share || dropped > 0.05 || waited > 50*ms {
					t.Errorf("want %.2f of the line, few drops and a short queue", tt.share)
				}
				if unsent := float64(a.Stream.out.written-a.Stream.out.next) / tt.rate; unsent > 0.08 {
					t.Errorf("the backlog takes %.3f s", unsent)
				}
			})
		})
	}
}

// A burst after a pause goes at the full rate, also one that is shorter than a round trip, and
// small messages in the pause do not change that.
func TestBursts(t *testing.T) {
	p := path{rate: 100 * mbit, rtt: 80 * ms, queue: 100 * ms}
	for _, size := range []int{300 << 10, 2 << 20} {
		w := newWorld(t, 1)
		a, _ := w.connect(w.lines(p))
		ideal := p.rtt/2 + duration(size, p.rate)
		for i := range 10 {
			begun := w.now
			a.send(size)
			w.until(time.Minute, a.delivered)
			if took := w.now - begun; i >= 3 && took > ideal*11/10 {
				t.Errorf("burst %d of %d bytes took %v, the line needs %v", i, size, took, ideal)
			}
			for range 30 {
				w.run(200 * ms)
				a.send(48)
			}
		}
	}
}

// The rate follows a line that becomes ten times slower, and then as fast as before.
func TestRateChanges(t *testing.T) {
	for _, queue := range []time.Duration{0, 10 * ms, 200 * ms} {
		w := newWorld(t, 1)
		there, back := w.lines(path{rate: 20 * mbit, rtt: 40 * ms, queue: 50 * ms})
		a, _ := w.connect(there, back)
		a.send(endless)
		w.run(time.Second)
		for _, change := range []path{{rate: 2 * mbit, queue: queue + 5*ms}, {rate: 20 * mbit, queue: 50 * ms}} {
			there.rate, there.queue = change.rate, change.queue
			w.run(3 * time.Second)
			there.resetUsage()
			got := w.shares(2*time.Second, a)[0]
			if dropped, _ := there.usage(); got < 0.8 || dropped > 0.05 {
				t.Errorf("%+v: %.2f of the line, %.3f dropped", change, got, dropped)
			}
		}
	}
}

// A second flow gets its part of the line, be it a stream or TCP.
func TestSharesLine(t *testing.T) {
	for _, queue := range []time.Duration{10 * ms, 50 * ms, 300 * ms} {
		for _, reno := range []bool{false, true} {
			w := newWorld(t, 1)
			there, back := w.lines(path{rate: 5 * mbit, rtt: 40 * ms, queue: queue})
			a, _ := w.connect(there, back)
			a.send(endless)
			w.run(2 * time.Second)
			var other *int
			if reno {
				other = w.reno(there, back)
			} else {
				c, d := w.connect(there, back)
				c.send(endless)
				other = &d.read
			}
			w.run(5 * time.Second)
			there.resetUsage()
			before := *other
			first := w.shares(20*time.Second, a)[0]
			second := float64(*other-before) / 20 / there.rate
			dropped, waited := there.usage()
			t.Logf("queue of %v, Reno %v: %.2f and %.2f of the line, %.3f dropped, %v in the queue", queue, reno, first, second, dropped, waited)
			if min(first, second) < 0.2 || first+second < 0.85 || dropped > 0.08 {
				t.Error("want a fifth of the line for each, and few drops")
			}
		}
	}
}
