package slow_test

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/slow"
)

// A frame of longFrame bytes takes 4 s on the line megabit.
const longFrame = 500_000

var megabit = slow.Line{Rate: 1e6 / 8, RTT: 40 * time.Millisecond}

// openRings opens a ring with the default Silence, in which each peer has the given line, or none if that is zero.
func openRings(t *testing.T, lines ...slow.Line) (*ringtest.Net, []*ring.Ring) {
	t.Helper()
	net := ringtest.NewNet(ringtest.Options{FrameBytes: longFrame, Lanes: 2})
	var peers []string
	for i := range lines {
		peers = append(peers, fmt.Sprint("p", i))
	}

	rings := make([]*ring.Ring, len(lines))
	errs := make([]error, len(lines))
	var opening sync.WaitGroup
	for i, line := range lines {
		transport := net.Transport(peers[i])
		if line != (slow.Line{}) {
			transport = slow.Over(transport, line)
		}
		t.Cleanup(func() { transport.Close() })
		opening.Go(func() {
			rings[i], errs[i] = ring.Open(t.Context(), ring.Config{Self: peers[i], Peers: peers, Epoch: 1, Transport: transport})
		})
	}
	opening.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}

	for _, r := range rings {
		t.Cleanup(func() { r.Close() })
	}
	return net, rings
}

// exchange sends long frames on all lanes and receives them, until all have arrived or the rings have broken.
func exchange(rings []*ring.Ring, frames int) {
	var moving sync.WaitGroup
	for _, r := range rings {
		for _, lane := range r.Lanes() {
			moving.Go(func() {
				for i := 0; i < frames && r.Err() == nil; i++ {
					lane.Send(ring.Header{}, make([]byte, longFrame))
				}
			})
			moving.Go(func() {
				for i := 0; i < frames && r.Err() == nil; i++ {
					lane.Next()
					io.Copy(io.Discard, lane)
				}
			})
		}
	}
	moving.Wait()
}

// A ring survives frames that take many times its Silence.
func TestLongFramesAreNotSilence(t *testing.T) {
	for name, lines := range map[string][]slow.Line{
		"two peers":     {megabit, megabit},
		"three peers":   {megabit, megabit, megabit},
		"one slow peer": {{}, megabit, {}},
		"unlike lines":  {{Rate: 1e7}, megabit, {Rate: megabit.Rate / 4}},
	} {
		synctest.Test(t, func(t *testing.T) {
			_, rings := openRings(t, lines...)
			exchange(rings, 3)
			if err := rings[0].Err(); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
}

// A peer that stops in the middle of a long frame is noticed about as soon as on a fast line.
func TestSilenceInALongFrame(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net, rings := openRings(t, megabit, megabit, megabit)
		var running sync.WaitGroup
		defer running.Wait()
		running.Go(func() { exchange(rings, 10) })

		time.Sleep(10 * time.Second)
		net.Stall("p1")
		defer net.Resume("p1")
		stalled := time.Now()
		<-rings[0].Done()

		var abort *ring.AbortError
		if err := rings[0].Err(); !errors.As(err, &abort) {
			t.Errorf("the ring broke with %v, want a silent peer", err)
		}
		if took := time.Since(stalled); took < time.Second/2 || took > 3*time.Second/2 {
			t.Errorf("the ring broke %v after the peer had stopped, want about 1s", took)
		}
	})
}
