package rtc

import (
	"fmt"
	"testing"
	"time"
)

// A line is one in virtual time: what it has no room for is lost.
type line struct {
	rate float64 // bytes a second
	rtt  time.Duration
	room time.Duration // how long what waits in front of it may take

	now    time.Time
	free   time.Time // when all that was sent is in the line
	sent   uint64
	landed uint64
	acks   []ack
	lost   int
}

type ack struct {
	at    time.Time
	bytes uint64
}

func (p *line) send(n int) {
	if p.free.Before(p.now) {
		p.free = p.now
	}
	if p.free.Sub(p.now) > p.room {
		p.lost++
	}
	p.free = p.free.Add(time.Duration(float64(n) / p.rate * float64(time.Second)))
	p.sent += uint64(n)
	p.acks = append(p.acks, ack{p.free.Add(p.rtt), uint64(n)})
}

// pass lets time pass, and messages arrive.
func (p *line) pass(d time.Duration) {
	p.now = p.now.Add(d)
	for len(p.acks) > 0 && !p.acks[0].at.After(p.now) {
		p.landed += p.acks[0].bytes
		p.acks = p.acks[1:]
	}
}

// TestFlight: whatever a line carries, it is nearly full after two seconds, and its queue is not.
func TestFlight(t *testing.T) {
	const n = 60 << 10
	for _, mbit := range []float64{5, 20, 100, 300} {
		for _, rtt := range []time.Duration{10, 80, 150} {
			t.Run(fmt.Sprintf("%.0fmbit,%dms", mbit, rtt), func(t *testing.T) {
				rtt := rtt * time.Millisecond
				p := &line{rate: mbit * 1e6 / 8, rtt: rtt, now: time.Unix(0, 0)}
				p.room = rtt*3/4 + hostTime + time.Duration(firstLimit/p.rate*float64(time.Second))
				f := newCongestionWindow(rtt)
				before := uint64(0)
				for ms := range 6000 {
					for {
						early := f.due(p.now) > 0
						f.observe(p.now, p.landed, early || int(p.sent-p.landed)+n > f.limit)
						if early || int(p.sent-p.landed)+n > f.limit {
							break
						}
						f.sent(p.now, n)
						p.send(n)
					}
					p.pass(time.Millisecond)
					if ms == 2000 {
						before = p.landed
					}
				}
				could := min(p.rate, farLimit/rtt.Seconds()) * 4
				if share := float64(p.landed-before) / could; share < 0.8 {
					t.Errorf("%.0f%% of the line, with a flight of %d", 100*share, f.limit)
				}
				if p.lost > 0 {
					t.Errorf("%d messages found no room", p.lost)
				}
			})
		}
	}
}

// TestFlightAtRest: a sender that has little to say does not make the line look slow.
func TestFlightAtRest(t *testing.T) {
	f := newCongestionWindow(80 * time.Millisecond)
	f.rates = []float64{10e6}
	f.limit = 1 << 20
	now := time.Unix(0, 0)
	for i := range uint64(100) {
		now = now.Add(50 * time.Millisecond)
		f.observe(now, 1000*i, false)
	}
	if f.limit != 1<<20 {
		t.Errorf("the flight is %d now", f.limit)
	}
}
