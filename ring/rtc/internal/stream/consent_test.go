package stream

import (
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

const lifetime = 30 * time.Second

// consenting returns two ends that require consent, on a lossy path.
func (w *world) consenting() (a, b *end) {
	a, b = w.connect(w.lines(path{rate: mbit, rtt: ms + w.upTo(300*ms), queue: 100 * ms, loss: 0.1, jitter: 10 * ms}))
	for _, e := range []*end{a, b} {
		e.RequireConsent(w.now+e.clock, lifetime)
		e.step()
	}
	return a, b
}

func (e *end) expired() bool { return e.Expired(e.w.now + e.clock) }

// Consent outlasts idleness, a reader that pauses, and a short outage.
func TestConsentIsKept(t *testing.T) {
	seeds.Each(t, 4, func(t *testing.T, seed uint64) {
		w := newWorld(t, seed)
		a, b := w.consenting()
		keeps := func(what string, d time.Duration) {
			if w.until(d, func() bool { return a.expired() || b.expired() }) {
				t.Fatalf("consent has expired %s", what)
			}
		}

		keeps("while idle", 5*time.Minute)
		b.paused = true
		a.send(endless)
		keeps("with a reader that pauses", 5*time.Minute)
		a.out.cut, b.out.cut = true, true
		keeps("in an outage", 20*time.Second)
		a.out.cut, b.out.cut = false, false
		keeps("after an outage", time.Minute)
	})
}

// Both ends fall silent when one direction or both are cut. An answered probe lets both go on.
func TestConsentExpires(t *testing.T) {
	seeds.Each(t, 60, func(t *testing.T, seed uint64) {
		w := newWorld(t, seed)
		a, b := w.consenting()
		a.send(w.rand.IntN(1 << 19))
		w.run(w.upTo(6 * time.Second))

		a.out.cut, b.out.cut = seed%3 != 0, seed%3 != 1
		w.run(lifetime)
		if !a.expired() || !b.expired() {
			t.Fatalf("expired: %v and %v", a.expired(), b.expired())
		}

		w.run(time.Second) // for the answers to packets on their way
		before := a.out.packets + b.out.packets
		a.out.cut, b.out.cut = false, false
		a.send(1000)
		b.send(1000)
		w.run(time.Hour)
		if sent := a.out.packets + b.out.packets - before; sent > 0 {
			t.Fatalf("%d packets were sent without consent", sent)
		}

		a.out.loss, b.out.loss = 0, 0
		a.Probe()
		a.step()
		if !w.until(time.Minute, func() bool { return a.delivered() && b.delivered() }) {
			t.Errorf("read %d of %d and %d of %d bytes", b.read, a.written, a.read, b.written)
		}
	})
}

// A process that was stopped finds an old ack in its socket, which does not let it send bytes.
func TestOldAckIsNotConsent(t *testing.T) {
	s := New(ms)
	s.RequireConsent(0, lifetime)
	s.Write(content)
	s.Poll(0, nil)
	s.Poll(ms, nil)

	if err := s.Receive(lifetime, (&ack{limit: Window, numbers: ranges{{0, 1}}}).appendTo(nil)); err != nil {
		t.Fatal(err)
	}
	s.Probe()
	if d, err := parseData(s.Poll(lifetime, nil)); err != nil || len(d.bytes) > 0 {
		t.Errorf("a probe of %d bytes, error %v; want an empty one", len(d.bytes), err)
	}
	if p := s.Poll(lifetime, nil); len(p) > 0 {
		t.Errorf("a packet of %d bytes follows", len(p))
	}
}
