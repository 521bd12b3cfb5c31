package ring_test

import (
	"context"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A gaugedTransport makes links whose Gauge returns the result of a function.
type gaugedTransport struct {
	ring.Transport
	gauge func() ring.Gauge
}

type gaugedLink struct {
	ring.Link
	gauge func() ring.Gauge
}

func (t gaugedTransport) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	l, err := t.Transport.Dial(ctx, e)
	return gaugedLink{l, t.gauge}, err
}

func (l gaugedLink) Gauge() ring.Gauge { return l.gauge() }

// TestPatienceWithASlowLine checks how long p0 waits for the heartbeats of p1, depending on what their links measure.
func TestPatienceWithASlowLine(t *testing.T) {
	const stallAfter = time.Second
	empty := func(time.Duration) ring.Gauge { return ring.Gauge{} }
	queue := func(d time.Duration) func(time.Duration) ring.Gauge {
		return func(time.Duration) ring.Gauge { return ring.Gauge{Queueing: d} }
	}
	trickle := func(now time.Duration) ring.Gauge {
		return ring.Gauge{Arrivals: uint32(min(now, stallAfter+20*time.Second).Milliseconds())}
	}

	for name, tt := range map[string]struct {
		here, there func(now time.Duration) ring.Gauge
		want        time.Duration
	}{
		"empty lines":           {empty, empty, time.Second},
		"a queue here":          {queue(time.Second), empty, 4 * time.Second},
		"a queue there":         {empty, queue(time.Second), 4 * time.Second},
		"an endless queue":      {queue(time.Hour), empty, 10 * time.Second},
		"bytes arrive for 20 s": {trickle, empty, 21 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			net := ringtest.NewNet(ringtest.Options{})
			begun := time.Now()
			rings := make([]*ring.Ring, 2)
			var opening sync.WaitGroup
			for i, gauge := range []func(time.Duration) ring.Gauge{tt.here, tt.there} {
				self := names(2)[i]
				transport := gaugedTransport{net.Transport(self), func() ring.Gauge { return gauge(time.Since(begun)) }}
				opening.Go(func() {
					rings[i], _ = ring.Open(t.Context(), ring.Config{Self: self, Peers: names(2), Transport: transport})
				})
			}
			opening.Wait()
			defer closeAll(t, net, rings)

			time.Sleep(stallAfter)
			net.Stall("p1")
			defer net.Resume("p1")
			<-rings[0].Done()
			if took := time.Since(begun) - stallAfter; (took - tt.want).Abs() > time.Second/2 {
				t.Errorf("%s: the ring broke after %v, want %v: %v", name, took, tt.want, rings[0].Err())
			}
		})
	}
}

// Data from a peer excuses its missing heartbeats, but not for ever: their link may be cut.
func TestDataExcusesHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, other := openRaw(t, ringtest.Options{})
		defer r.Close()
		begun := time.Now()

		var running sync.WaitGroup
		defer running.Wait()
		running.Go(func() {
			for other.next.Send(ring.Header{Kind: ring.Data, Epoch: r.Epoch(), Length: 1}, []byte{1}) == nil {
				time.Sleep(100 * time.Millisecond)
			}
		})

		lane := r.Lanes()[0]
		for r.Err() == nil {
			lane.Next()
			io.Copy(io.Discard, lane)
		}
		took := time.Since(begun)
		if took < 10*time.Second || took > 11*time.Second || !strings.Contains(r.Err().Error(), "its data on another link") {
			t.Errorf("after %v: %v; want silence after 10s", took, r.Err())
		}
	})
}
