package ringtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// The conformance suite for implementations of ring.Transport. Each case checks one promise of
// ring.Transport or ring.Link; suite_ring.go has the cases for whole rings and for polling.

// TestTransport is the suite that every transport must pass. open returns the
// transports of n peers named p0, p1, …, which can reach each other, and closes them
// when the test ends.
func TestTransport(t *testing.T, open func(t testing.TB, n int) []ring.Transport) {
	suite(t, open, func(t *testing.T, f func(t *testing.T)) { f(t) })
}

// TestInMemory is TestTransport in virtual time, for transports that use no sockets and whose links
// are not polled.
func TestInMemory(t *testing.T, open func(t testing.TB, n int) []ring.Transport) {
	suite(t, open, synctest.Test)
}

// An opener is the argument of TestTransport.
type opener = func(t testing.TB, n int) []ring.Transport

// pause is how long the suite waits to see that something does not happen.
const pause = 100 * time.Millisecond

func suite(t *testing.T, open opener, in func(t *testing.T, f func(t *testing.T))) {
	for _, c := range []struct {
		name string
		run  func(t *testing.T, open opener)
	}{
		{"Limits", testLimits},
		{"Order", testOrder},
		{"Sizes", testSizes},
		{"FullDuplex", testFullDuplex},
		{"Polling", testPolling},
		{"PollingEnds", testPollingEnds},
		{"CloseUnblocks", testCloseUnblocks},
		{"CloseDelivers", testCloseDelivers},
		{"CloseIsSeen", testCloseIsSeen},
		{"DialWaitsForAccept", testDialWaits},
		{"AcceptWaitsForDial", testAcceptWaits},
		{"ContextEnds", testContextEnds},
		{"WrongEdge", testWrongEdge},
		{"Stranger", testStranger},
		{"BothWays", testBothWays},
		{"Lanes", testLanes},
		{"TransportClose", testTransportClose},
		{"Ring", testRing},
	} {
		t.Run(c.name, func(t *testing.T) {
			in(t, func(t *testing.T) { c.run(t, open) })
		})
	}
}

func testLimits(t *testing.T, open opener) {
	l := open(t, 1)[0].Limits()
	if l.FrameBytes < 4096 || l.FrameBytes > ring.MaxBody || l.Lanes < 1 {
		t.Errorf("limits %+v: want frames of 4096 to %d bytes, and a lane", l, ring.MaxBody)
	}
}

// testOrder sends frames of random sizes; the receiver reads a random prefix of each.
func testOrder(t *testing.T, open opener) {
	ts := open(t, 2)
	a, b := connect(t, ts, 0, 1, 1, 0)
	const frames = 2000
	sizes, parts := rand.New(rand.NewPCG(1, 2)), rand.New(rand.NewPCG(3, 4))
	sent := repeat(frames, func(i int) error {
		body := pattern(i, sizes.IntN(2000))
		return a.Send(data(i, body), body)
	})
	got := repeat(frames, func(i int) error {
		h, err := b.Next()
		if err != nil {
			return err
		}
		part := make([]byte, parts.IntN(int(h.Length)+1))
		if _, err := io.ReadFull(b, part); err != nil {
			return err
		}
		if int(h.Seq) != i || !bytes.Equal(part, pattern(i, len(part))) {
			return fmt.Errorf("frame %d: header %+v, or its first %d bytes, are not what was sent", i, h, len(part))
		}
		return nil
	})
	finish(t, "sender", sent)
	finish(t, "receiver", got)
}

func testSizes(t *testing.T, open opener) {
	ts := open(t, 2)
	a, b := connect(t, ts, 0, 1, 1, 0)
	limit := ts[0].Limits().FrameBytes
	header := func(i, n int) ring.Header {
		return ring.Header{Kind: ring.Data, Codec: 1, Type: 2, Op: 3, Step: 4, Epoch: 1 << 60, Seq: uint32(i),
			Length: uint32(n), Count: 1 << 50, Offset: 1 << 40, Root: 1 << 30}
	}
	sizes := []int{0, 1, ring.HeaderBytes - 1, ring.HeaderBytes, 1000, 4095, 4096, limit - 1, limit, 0, 3}
	sent := repeat(len(sizes), func(i int) error {
		body := pattern(i, sizes[i])
		defer clear(body) // Send must not have kept it
		return a.Send(header(i, sizes[i]), body)
	})
	finish(t, "receiver", repeat(len(sizes), func(i int) error { return expect(b, header(i, sizes[i]), pattern(i, sizes[i])) }))
	finish(t, "sender", sent)
}

// testFullDuplex lets both ends send more than any buffer holds, at once.
func testFullDuplex(t *testing.T, open opener) {
	ts := open(t, 2)
	a, b := connect(t, ts, 0, 1, 1, 0)
	limit := ts[0].Limits().FrameBytes
	frames := 16<<20/limit + 1
	var jobs []<-chan error
	for i, l := range []ring.Link{a, b} {
		mine, theirs := pattern(i, limit), pattern(1-i, limit)
		jobs = append(jobs,
			repeat(frames, func(k int) error { return l.Send(data(k, mine), mine) }),
			repeat(frames, func(k int) error { return expect(l, data(k, theirs), theirs) }))
	}
	for _, j := range jobs {
		finish(t, "full duplex", j)
	}
}

func testDialWaits(t *testing.T, open opener) {
	ts := open(t, 2)
	dial, accept := edges(0, 1, 1, 0)
	d := openLink(t.Context(), ts[0].Dial, dial)
	select {
	case r := <-d: // the peer cannot know that it has to keep this link alive
		t.Fatalf("Dial returned before Accept was called: %v", r.err)
	case <-time.After(pause):
	}
	a := openLink(t.Context(), ts[1].Accept, accept)
	exchange(t, take(t, "Dial", d), take(t, "Accept", a))
}

func testAcceptWaits(t *testing.T, open opener) {
	ts := open(t, 2)
	dial, accept := edges(0, 1, 1, 0)
	a := openLink(t.Context(), ts[1].Accept, accept)
	select {
	case r := <-a:
		t.Fatalf("Accept returned before Dial was called: %v", r.err)
	case <-time.After(pause):
	}
	d := openLink(t.Context(), ts[0].Dial, dial)
	exchange(t, take(t, "Dial", d), take(t, "Accept", a))
}

// testContextEnds cancels a Dial and an Accept that nobody answers. The links of the next
// view must still open.
func testContextEnds(t *testing.T, open opener) {
	ts := open(t, 2)
	dial, accept := edges(0, 1, 1, 0)
	for _, c := range []struct {
		open func(context.Context, ring.Edge) (ring.Link, error)
		edge ring.Edge
	}{{ts[0].Dial, dial}, {ts[1].Accept, accept}} {
		ctx, cancel := context.WithTimeout(t.Context(), pause)
		defer cancel()
		begin := time.Now()
		if r := wait(t, "a call whose context ends", openLink(ctx, c.open, c.edge)); !errors.Is(r.err, context.DeadlineExceeded) {
			t.Errorf("got %v, want context.DeadlineExceeded", r.err)
		}
		if d := time.Since(begin); d > patience/3 {
			t.Errorf("it returned after %v", d)
		}
	}
	a, b := connect(t, ts, 0, 1, 2, 0)
	exchange(t, a, b)
}

// testWrongEdge checks that a Dial never meets an Accept of another epoch or lane.
func testWrongEdge(t *testing.T, open opener) {
	ts := open(t, 2)
	_, accept := edges(0, 1, 5, 0)
	ctx, cancel := context.WithTimeout(t.Context(), pause)
	defer cancel()
	a := openLink(ctx, ts[1].Accept, accept)
	var dials []<-chan opened
	wrong := []ring.Edge{{Epoch: 4, Lane: 0}, {Epoch: 6, Lane: 0}, {Epoch: 5, Lane: 1}}
	for _, e := range wrong {
		e.Self, e.Peer = "p0", "p1"
		dials = append(dials, openLink(ctx, ts[0].Dial, e))
	}
	for i, d := range dials {
		if r := wait(t, "Dial", d); r.err == nil {
			t.Errorf("Dial(%+v) met Accept(%+v)", wrong[i], accept)
		}
	}
	if r := wait(t, "Accept", a); r.err == nil {
		t.Errorf("Accept(%+v) met one of %+v", accept, wrong)
	}
	from, to := connect(t, ts, 0, 1, 7, 0)
	exchange(t, from, to)
}

// testStranger checks that an unexpected peer gets no link, and does not block the expected one.
func testStranger(t *testing.T, open opener) {
	ts := open(t, 3)
	dial, accept := edges(0, 1, 1, 0)
	a := openLink(t.Context(), ts[1].Accept, accept)
	ctx, cancel := context.WithTimeout(t.Context(), pause)
	defer cancel()
	stranger := dial
	stranger.Self = "p2"
	if r := wait(t, "Dial", openLink(ctx, ts[2].Dial, stranger)); r.err == nil {
		t.Error("p2 got a link that p1 keeps for p0")
	}
	if r := wait(t, "Dial", openLink(ctx, ts[2].Dial, dial)); r.err == nil {
		t.Error("p2 got a link in the name of p0")
	}
	exchange(t, take(t, "Dial", openLink(t.Context(), ts[0].Dial, dial)), take(t, "Accept", a))
}

// testBothWays opens the two links of a ring of two.
func testBothWays(t *testing.T, open opener) {
	ts := open(t, 2)
	d01, a10 := edges(0, 1, 1, 0)
	d10, a01 := edges(1, 0, 1, 0)
	links := []<-chan opened{
		openLink(t.Context(), ts[0].Dial, d01), openLink(t.Context(), ts[1].Accept, a10),
		openLink(t.Context(), ts[1].Dial, d10), openLink(t.Context(), ts[0].Accept, a01),
	}
	var got []ring.Link
	for _, c := range links {
		got = append(got, take(t, "link", c))
	}
	exchange(t, got[0], got[1])
	exchange(t, got[2], got[3])
}

// testLanes opens a ring of three with several lanes at once and uses all.
func testLanes(t *testing.T, open opener) {
	ts := open(t, 3)
	var dialed, accepted []<-chan opened
	for i := range ts {
		for lane := range max(2, ts[0].Limits().Lanes) {
			d, a := edges(i, (i+1)%3, 1, lane)
			dialed = append(dialed, openLink(t.Context(), ts[i].Dial, d))
			accepted = append(accepted, openLink(t.Context(), ts[(i+1)%3].Accept, a))
		}
	}
	var all sync.WaitGroup
	defer all.Wait()
	for i := range dialed {
		a, b := take(t, "Dial", dialed[i]), take(t, "Accept", accepted[i])
		all.Go(func() { exchange(t, a, b) })
	}
}

// testCloseUnblocks closes a link while one goroutine waits for a frame and one
// for the window.
func testCloseUnblocks(t *testing.T, open opener) {
	ts := open(t, 2)
	a, _ := connect(t, ts, 0, 1, 1, 0)
	var sent atomic.Int64
	body := make([]byte, ts[0].Limits().FrameBytes)
	sender := background(func() error {
		for {
			if err := a.Send(data(0, body), body); err != nil {
				return err
			}
			sent.Add(int64(len(body)))
		}
	})
	receiver := background(func() error {
		_, err := a.Next()
		return err
	})
	for last := int64(-1); sent.Load() != last; { // until the window is full
		if last = sent.Load(); last > 256<<20 {
			t.Fatal("256 MiB sent to a peer that reads nothing: there is no window")
		}
		<-time.After(pause / 4)
	}
	begin := time.Now()
	a.Close()
	a.Close() // Close is idempotent
	for _, c := range []<-chan error{sender, receiver} {
		if err := wait(t, "call on a closed link", c); !errors.Is(err, net.ErrClosed) {
			t.Errorf("got %v, want net.ErrClosed", err)
		}
	}
	if d := time.Since(begin); d > patience/3 {
		t.Errorf("Close woke them after %v", d)
	}
	if err := a.Send(data(0, nil), nil); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Send on a closed link: %v, want net.ErrClosed", err)
	}
	if _, err := a.Next(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Next on a closed link: %v, want net.ErrClosed", err)
	}
	if _, err := a.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Read on a closed link: %v, want net.ErrClosed", err)
	}
}

// testCloseDelivers closes a link right after sending on it, while the other
// end sends too.
func testCloseDelivers(t *testing.T, open opener) {
	ts := open(t, 2)
	a, b := connect(t, ts, 0, 1, 1, 0)
	const frames = 20
	body := pattern(7, min(ts[0].Limits().FrameBytes, 16<<10))
	for i := range frames { // a never reads these; discarding them must not lose its own frames
		if err := b.Send(data(i, nil), nil); err != nil {
			t.Fatal(err)
		}
	}
	sent := repeat(frames+1, func(i int) error {
		if i == frames {
			return a.Close()
		}
		return a.Send(data(i, body), body)
	})
	finish(t, "receiver", repeat(frames, func(i int) error { return expect(b, data(i, body), body) }))
	finish(t, "sender", sent)
}

func testCloseIsSeen(t *testing.T, open opener) {
	ts := open(t, 2)
	a, b := connect(t, ts, 0, 1, 1, 0)
	next := background(func() error {
		_, err := b.Next()
		return err
	})
	a.Close()
	if err := wait(t, "Next", next); err == nil || errors.Is(err, net.ErrClosed) {
		t.Errorf("Next, when the other end has closed: %v, want an error other than net.ErrClosed", err)
	}
	b.Close()
}

// testTransportClose checks that Close ends pending calls, fails later ones, and leaves links open.
func testTransportClose(t *testing.T, open opener) {
	ts := open(t, 2)
	a, b := connect(t, ts, 0, 1, 1, 0)
	dial, accept := edges(0, 1, 2, 0)
	accept.Self, accept.Peer = "p0", "p1"
	pending := []<-chan opened{
		openLink(t.Context(), ts[0].Dial, dial),
		openLink(t.Context(), ts[0].Accept, accept),
	}
	if err := ts[0].Close(); err != nil {
		t.Error(err)
	}
	pending = append(pending, openLink(t.Context(), ts[0].Dial, dial), openLink(t.Context(), ts[0].Accept, accept))
	for _, c := range pending {
		if r := wait(t, "a call on a closed transport", c); !errors.Is(r.err, net.ErrClosed) {
			t.Errorf("got %v, want net.ErrClosed", r.err)
		}
	}
	exchange(t, a, b)
}
