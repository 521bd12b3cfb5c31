//go:build !386

package tcp

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestCloseWakesTheLate: who was about to wait when the link was closed does not
// wait while the link lingers, nor does who was woken and had no time to go. The
// link is gone as soon as the other end is closed.
func TestCloseWakesTheLate(t *testing.T) {
	ringtest.CheckLeaks(t)
	ts := group(t, 2, nil)
	ts[0].linger = time.Minute // longer than any pause
	for epoch := range uint64(200) {
		a, b := connect(t, ts[0], ts[1], epoch+1)
		l, ok := firstOfLink(a)
		if !ok {
			t.Skip("no such links here")
		}
		early := make(chan error, 1)
		go func() {
			var err error
			for err == nil { // Await may return for nothing
				err = l.Await()
			}
			early <- err
		}()
		if epoch%2 == 0 {
			awaitLock(&l.readable.mu, early) // it waits
		}
		l.Close()
		awaitLock(&l.reading, nil) // it lingers
		late := make(chan error, 1)
		go func() { late <- l.Await() }()
		for who, c := range map[string]chan error{"early": early, "late": late} {
			select {
			case err := <-c:
				if !errors.Is(err, net.ErrClosed) {
					t.Errorf("%s: %v, want net.ErrClosed", who, err)
				}
			case <-time.After(l.lingerTime / 2):
				t.Errorf("link %d lingers, and who was %s waits for it", epoch, who)
			}
		}
		b.Close()
		gone := make(chan struct{})
		go func() {
			l.reading.Lock()
			defer l.reading.Unlock()
			close(gone)
		}()
		select {
		case <-gone:
		case <-time.After(l.lingerTime / 2):
			t.Errorf("link %d lingers, though the other end is closed", epoch)
		}
		if t.Failed() {
			return
		}
	}
}

// awaitLock waits until another goroutine holds the lock, or has sent its result.
func awaitLock(mu *sync.Mutex, result chan error) {
	for len(result) == 0 && mu.TryLock() {
		mu.Unlock()
		runtime.Gosched()
	}
}

// TestAwaitSeesWhatWasReadAhead: who waits on a link wakes up when another, who polls it,
// has read further than the frame that it took.
func TestAwaitSeesWhatWasReadAhead(t *testing.T) {
	ringtest.CheckLeaks(t)
	for _, change := range []func(int, *Config){nil, always} { // in the clear, and encrypted
		ts := group(t, 2, change)
		a, b := connect(t, ts[0], ts[1], 1)
		defer b.Close()
		defer a.Close()
		l, ok := firstOfLink(b)
		if !ok {
			t.Skip("no such links here")
		}
		poll := func(want int) {
			for got := 0; got < want; {
				_, ok, err := l.Poll()
				if err != nil {
					t.Fatal(err)
				}
				if ok {
					got++
				}
			}
		}
		for range 2000 {
			if _, ok, err := l.Poll(); ok || err != nil {
				t.Fatalf("a frame that nobody sent: %v", err)
			}
			woke := make(chan error, 1)
			go func() { woke <- l.Await() }()
			awaitLock(&l.readable.mu, woke) // Await may return for nothing
			for range 2 {
				if err := a.Send(ring.Header{Kind: ring.Data}, nil); err != nil {
					t.Fatal(err)
				}
			}
			poll(1)
			select {
			case err := <-woke:
				if err != nil {
					t.Fatal(err)
				}
			case <-time.After(time.Minute):
				t.Fatal("a frame is here, and nobody is told")
			}
			poll(1)
		}
	}
}

// Gauge notices bytes that are too few for Next to return.
func TestGaugeCountsArrivals(t *testing.T) {
	ts := group(t, 2, nil)
	a, b := connect(t, ts[0], ts[1], 1)
	from, ok := firstOfLink(a)
	if !ok {
		t.Skip("no such links here")
	}
	to, _ := firstOfLink(b)
	to.local = false

	before := to.Gauge().Arrivals
	if _, err := syscall.Write(from.fd, []byte{'R'}); err != nil {
		t.Fatal(err)
	}
	for to.Gauge().Arrivals == before {
		if err := to.Await(); err != nil {
			t.Fatal(err)
		}
	}

	to.Close()
	if got := to.Gauge(); got != (ring.Gauge{}) {
		t.Errorf("a closed link has the gauge %+v", got)
	}
}

// firstOfLink returns the first connection of a link.
func firstOfLink(l ring.Link) (*rawLink, bool) {
	bundled, ok := l.(*bundledLink)
	if !ok {
		return nil, false
	}
	return bundled.first.(*rawLink), true
}

// A reader sleeps through single packets of a long frame, but never waits for more than the frame has left.
func TestWakeUpsAreBatched(t *testing.T) {
	ringtest.CheckLeaks(t)
	for _, change := range []func(int, *Config){nil, always} { // in the clear, and encrypted
		ts := group(t, 2, change)
		a, b := connect(t, ts[0], ts[1], 1)
		defer b.Close()
		defer a.Close()
		from, ok := firstOfLink(a)
		if !ok {
			t.Skip("no such links here")
		}
		to, _ := firstOfLink(b)
		to.local = false

		body := bytes.Repeat([]byte("gradient"), 5<<10)
		from.out.begin(ring.Header{Kind: ring.Data, Length: uint32(len(body))}, body)
		wire := slices.Concat(from.out.ready[:]...)
		from.out.advance(len(wire))

		var got []byte
		deliver := func(n int) (lowWater int) {
			if written, err := syscall.Write(from.fd, wire[:n]); written != n {
				t.Fatalf("%d of %d bytes were written: %v", written, n, err)
			}
			wire = wire[n:]
			if to.in.rest == 0 {
				if _, err := to.Next(); err != nil {
					t.Fatal(err)
				}
			}

			for buffer := make([]byte, len(body)); to.in.missing() > len(wire) || (len(wire) == 0 && to.in.rest > 0); {
				n, err := to.TryRead(buffer)
				if err != nil {
					t.Fatal(err)
				}
				got = append(got, buffer[:n]...)
			}
			to.batchWakeUps()
			lowWater, _ = syscall.GetsockoptInt(to.fd, syscall.SOL_SOCKET, syscall.SO_RCVLOWAT)
			return lowWater
		}

		if lowWater := deliver(2000); lowWater != wakeBytes {
			t.Errorf("at the start of a frame the reader waits for %d bytes, want %d", lowWater, wakeBytes)
		}
		if lowWater := deliver(20000); lowWater != len(wire) {
			t.Errorf("the reader waits for %d bytes, but %d are left", lowWater, len(wire))
		}
		if lowWater := deliver(len(wire)); lowWater != 1 || !bytes.Equal(got, body) {
			t.Errorf("after the frame the reader waits for %d bytes, and has %d of %d", lowWater, len(got), len(body))
		}
	}
}

// Frames that a slow link sends in small packets arrive whole.
func TestSmallPackets(t *testing.T) {
	ringtest.CheckLeaks(t)
	for _, change := range []func(int, *Config){nil, always} {
		ts := group(t, 2, change)
		a, b := connect(t, ts[0], ts[1], 1)
		defer b.Close()
		defer a.Close()
		from, ok := firstOfLink(a)
		if !ok {
			t.Skip("no such links here")
		}
		to, _ := firstOfLink(b)
		from.isSlow, to.local = true, false

		for _, size := range []int{1, packetBytes - ring.HeaderBytes, packetBytes, packetBytes + 1, 3*recordBytes + 5} {
			body := make([]byte, size)
			rand.Read(body)
			sent := make(chan error, 1)
			go func() { sent <- from.Send(ring.Header{Kind: ring.Data, Length: uint32(size)}, body) }()

			got := make([]byte, size)
			_, nextErr := to.Next()
			_, readErr := io.ReadFull(to, got)
			if err := errors.Join(nextErr, readErr, <-sent); err != nil || !bytes.Equal(got, body) {
				t.Fatalf("a frame of %d bytes has not arrived as it was sent: %v", size, err)
			}
		}
	}
}
