package stream

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// Whatever a path does to packets, all bytes arrive once and in order, an idle stream falls silent
// and holds no bytes, and the end of the stream arrives after its last byte.
func TestDelivery(t *testing.T) {
	seeds.Each(t, 200, func(t *testing.T, seed uint64) {
		w := newWorld(t, seed)
		pick := func(all ...float64) float64 { return all[w.rand.IntN(len(all))] }
		p := path{
			rate: pick(0.2, 1, 20, 1000) * mbit, rtt: time.Duration(pick(0.1, 10, 80, 600) * 1e6), queue: w.upTo(200 * ms),
			loss: pick(0, 0.01, 0.1, 0.4), duplicate: pick(0, 0.1), jitter: time.Duration(pick(0, 0, 2, 100) * 1e6),
		}
		t.Logf("%+v", p)
		there, back := w.lines(p)
		a, b := w.connect(there, back)
		for range 8 {
			a.send(w.rand.IntN(1 << w.rand.IntN(18)))
			b.send(w.rand.IntN(1 << w.rand.IntN(18)))
			there.cut, back.cut, b.paused = w.rand.IntN(6) == 0, w.rand.IntN(6) == 0, w.rand.IntN(4) == 0
			w.run(w.upTo(time.Second))
		}
		there.cut, back.cut, b.paused = false, false, false
		b.step()
		if !w.until(time.Hour, func() bool { return len(w.events) == 0 }) || !a.delivered() || !b.delivered() {
			t.Fatalf("read %d of %d and %d of %d bytes, %d events are left", b.read, a.written, a.read, b.written, len(w.events))
		}
		for _, e := range []*end{a, b} {
			if s := e.Stream; len(s.out.data.blocks)+len(s.in.data.blocks) != 0 {
				t.Errorf("an idle stream holds %d and %d blocks", len(s.out.data.blocks), len(s.in.data.blocks))
			}
		}
		a.closing = true
		a.send(w.rand.IntN(20000))
		b.send(w.rand.IntN(20000))
		if !w.until(time.Hour, func() bool { return a.Done() && b.eof }) || !a.delivered() || !b.PeerClosed() {
			t.Fatalf("after Close: read %d of %d bytes, done %v, end seen %v", b.read, a.written, a.Done(), b.eof)
		}
	})
}

// A reader that pauses stops the writer after Window bytes. The writer goes on afterwards, even
// if every ack that opens the window is lost.
func TestWindow(t *testing.T) {
	w := newWorld(t, 1)
	there, back := w.lines(path{rate: 1000 * mbit, rtt: ms, queue: 10 * ms})
	a, b := w.connect(there, back)
	b.paused = true
	a.send(Window + 1000)
	w.run(time.Minute)
	if a.written != Window {
		t.Fatalf("%d bytes were written, want %d", a.written, Window)
	}
	back.cut, b.paused = true, false
	b.step()
	back.cut = false
	if !w.until(time.Second, a.delivered) {
		t.Errorf("%d bytes were read, want all", b.read)
	}
}

// Two ends that close at once do not wait for each other.
func TestCloseBoth(t *testing.T) {
	seeds.Each(t, 20, func(t *testing.T, seed uint64) {
		w := newWorld(t, seed)
		a, b := w.connect(w.lines(path{rate: 10 * mbit, rtt: 20 * ms, queue: 50 * ms, loss: 0.2}))
		a.closing, b.closing = true, true
		a.send(w.rand.IntN(4000))
		b.send(w.rand.IntN(4000))
		if !w.until(time.Minute, func() bool { return a.Done() && b.Done() }) {
			t.Errorf("done: %v and %v", a.Done(), b.Done())
		}
	})
}

// An end that has closed answers the ack by which it learns that the other end has closed too. It may
// leave right afterwards, and the other end would wait for it.
func TestLastAck(t *testing.T) {
	a, b := New(ms), New(ms)
	now := time.Duration(0)
	// pass delivers what from has to send, and reports whether an ack was among it.
	pass := func(from, to *Stream) (acked bool) {
		now += ms
		for p := from.Poll(now, nil); len(p) > 0; p = from.Poll(now, nil) {
			acked = acked || isAck(p)
			if err := to.Receive(now, p); err != nil {
				t.Fatal(err)
			}
		}
		return acked
	}
	b.Write([]byte{1})
	pass(b, a)
	a.Close()
	pass(a, b)
	b.Close()
	if err := a.Receive(now, b.in.appendAck(now, nil)); err != nil || !a.PeerClosed() {
		t.Fatalf("the ack of an end that has closed: error %v, PeerClosed %v", err, a.PeerClosed())
	}
	if !pass(a, b) {
		t.Error("no ack follows")
	}
}

// After ten minutes without a path, bytes flow within a second, and at the rate of before.
func TestOutage(t *testing.T) {
	w := newWorld(t, 1)
	there, back := w.lines(path{rate: 20 * mbit, rtt: 80 * ms, queue: 100 * ms})
	a, b := w.connect(there, back)
	a.send(endless)
	w.run(2 * time.Second)
	there.cut, back.cut = true, true
	w.run(10 * time.Minute)
	there.cut, back.cut = false, false
	read := b.read
	if !w.until(time.Second, func() bool { return b.read > read }) {
		t.Fatal("nothing arrives")
	}
	if got := w.shares(time.Second, a)[0]; got < 0.85 {
		t.Errorf("%.2f of the line in the first second", got)
	}
}

func TestViolations(t *testing.T) {
	one := ranges{{0, 1}}
	for name, packets := range map[string][][]byte{
		"empty":              {nil},
		"unknown flag":       {{0x80, 0, 0}},
		"too long":           {data{bytes: make([]byte, MaxPacket)}.appendTo(nil)},
		"beyond the window":  {data{offset: Window, bytes: []byte{1}}.appendTo(nil)},
		"after the end":      {data{fin: true}.appendTo(nil), data{number: 1, bytes: []byte{1}}.appendTo(nil)},
		"end before bytes":   {data{bytes: []byte{1}}.appendTo(nil), data{number: 1, fin: true}.appendTo(nil)},
		"two ends":           {data{offset: 2, fin: true}.appendTo(nil), data{number: 1, offset: 1, fin: true}.appendTo(nil)},
		"ack of nothing":     {(&ack{}).appendTo(nil)},
		"ack of the future":  {(&ack{numbers: ranges{{0, 2}}}).appendTo(nil)},
		"window of too much": {(&ack{numbers: one, limit: Window + 1}).appendTo(nil)},
	} {
		s := New(0)
		s.Probe()
		s.Poll(0, nil)
		for i, p := range packets {
			if err := s.Receive(0, p); errors.Is(err, ErrProtocol) != (i == len(packets)-1) {
				t.Errorf("%s, packet %d: %v", name, i, err)
			}
		}
	}
}

// A packet that parses is the same after it was encoded and parsed again.
//
// Promise: hostile traffic.
func FuzzPacket(f *testing.F) {
	f.Add(data{number: 300, offset: 1 << 40, fin: true, ackNow: true, bytes: []byte("gradient")}.appendTo(nil))
	f.Add((&ack{closed: true, limit: Window, arrived: time.Hour, held: ms, numbers: ranges{{0, 3}, {4, 5}, {200, 900}}}).appendTo(nil))
	f.Add([]byte{flagAck, 0, 0, 0, 5, 6})
	f.Add([]byte{flagAck, 0, 0, 0, 5, 1, 4, 1})
	f.Add(append([]byte{0}, bytes.Repeat([]byte{0xff}, 11)...))
	f.Fuzz(func(t *testing.T, b []byte) {
		if d, err := parseData(b); err == nil {
			if again, err := parseData(d.appendTo(nil)); err != nil || !reflect.DeepEqual(again, d) {
				t.Errorf("got %+v, %v; want %+v", again, err, d)
			}
		}
		var a, again ack
		if a.parse(b) != nil {
			return
		}
		var set ranges
		for _, s := range a.numbers {
			set.add(s)
		}
		if err := again.parse(a.appendTo(nil)); err != nil || !reflect.DeepEqual(again, a) || !reflect.DeepEqual(set, a.numbers) {
			t.Errorf("got %+v, %v; want %+v, with the ranges %v", again, err, a, set)
		}
	})
}

// No sequence of packets makes a busy stream panic or spin. Each is preceded by its length, and
// by the milliseconds that pass before it.
//
// Promise: hostile traffic.
func FuzzReceive(f *testing.F) {
	var script []byte
	for _, p := range [][]byte{
		data{number: 1, offset: 3, bytes: []byte("dient")}.appendTo(nil),
		(&ack{limit: Window, arrived: ms, numbers: ranges{{0, 1}}}).appendTo(nil),
		(&ack{limit: Window, arrived: 30 * ms, numbers: ranges{{0, 1}, {5, 6}}}).appendTo(nil),
		data{ackNow: true, bytes: []byte("gra")}.appendTo(nil),
		(&ack{limit: Window, arrived: 50 * ms, numbers: ranges{{0, 3}, {5, 8}}}).appendTo(nil),
		data{number: 2, offset: 8, fin: true}.appendTo(nil),
	} {
		script = append(append(script, 20, byte(len(p))), p...)
	}
	f.Add(script)
	f.Fuzz(func(t *testing.T, script []byte) {
		s, now := New(ms), time.Duration(0)
		buf := make([]byte, MaxPacket)
		for len(script) >= 2 && len(script) >= 2+int(script[1]) {
			s.Write(content[:10*int(script[0])+5000])
			for len(s.Poll(now, buf[:0])) > 0 {
			}
			if s.Deadline() <= now {
				t.Fatalf("at %v Poll has nothing, but the deadline is %v", now, s.Deadline())
			}
			now += time.Duration(script[0]) * ms
			end := 2 + int(script[1])
			if s.Receive(now, script[2:end]) != nil {
				return
			}
			_, _ = s.Read(buf[:3])
			script = script[end:]
		}
	})
}

// ranges does what a set of single numbers does.
func TestRanges(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var r ranges
	var set uint64
	for range 5000 {
		lo := random.Uint64N(50)
		s := span{lo, lo + random.Uint64N(8)}
		bits := uint64(1)<<s.hi - 1<<s.lo
		if got, want := r.covers(s), set&bits == bits; got != want {
			t.Fatalf("%v covers %v: %v, want %v", r, s, got, want)
		}
		if random.IntN(2) == 0 {
			r.add(s)
			set |= bits
		} else {
			r.remove(s)
			set &^= bits
		}
		var got uint64
		for i, s := range r {
			if s.empty() || i > 0 && s.lo <= r[i-1].hi {
				t.Fatalf("%v has spans that are empty or touch", r)
			}
			got |= 1<<s.hi - 1<<s.lo
		}
		if got != set {
			t.Fatalf("%v is %b, want %b", r, got, set)
		}
	}
}
