package ringtest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// The cases of the transport suite (suite.go) that open whole rings, and those for ring.Pollable links.

// testRing checks that frames reach the next peer, that a failure reaches all peers, and that the
// ring of the next view works again.
func testRing(t *testing.T, open opener) {
	ts := open(t, 3)
	for epoch := uint64(1); epoch <= 2; epoch++ {
		rings := openRings(t, ts, epoch)
		for i, r := range rings {
			for _, l := range r.Lanes() {
				if err := l.Send(ring.Header{Seq: uint32(i)}, pattern(i, 1000)); err != nil {
					t.Fatal(err)
				}
			}
		}
		for i, r := range rings {
			from := (i + 2) % 3
			for _, l := range r.Lanes() {
				h, err := l.Next()
				if err != nil {
					t.Fatal(err)
				}
				body := make([]byte, h.Length)
				if _, err := io.ReadFull(l, body); err != nil || int(h.Seq) != from || !bytes.Equal(body, pattern(from, 1000)) {
					t.Errorf("p%d: got %+v, %v, or a body that p%d did not send", i, h, err, from)
				}
			}
		}
		if epoch == 1 {
			failRings(t, rings)
		}
		for _, r := range rings {
			r.Close()
		}
	}
}

func failRings(t *testing.T, rings []*ring.Ring) {
	t.Helper()
	rings[1].Fail(7, "as agreed")
	for i, r := range rings {
		select {
		case <-r.Done():
		case <-time.After(patience):
			t.Fatalf("p%d does not know that p1 broke the ring", i)
		}
		why, ok := errors.AsType[*ring.AbortError](r.Err())
		if want := (ring.AbortError{Peer: "p1", Code: 7, Text: "as agreed"}); !ok || *why != want {
			t.Errorf("p%d: %v, want %v", i, r.Err(), &want)
		}
	}
}

func openRings(t *testing.T, ts []ring.Transport, epoch uint64) []*ring.Ring {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	var peers []string
	for i := range ts {
		peers = append(peers, name(i))
	}
	rings, errs := make([]*ring.Ring, len(ts)), make([]error, len(ts))
	var all sync.WaitGroup
	for i := range ts {
		all.Go(func() {
			rings[i], errs[i] = ring.Open(ctx, ring.Config{Self: peers[i], Peers: peers, Epoch: epoch, Transport: ts[i], Silence: patience})
		})
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	return rings
}

// testPolling drives both directions of a link from one goroutine, which blocks only
// in Await, against a peer that uses Send, Next and Read.
func testPolling(t *testing.T, open opener) {
	ts := open(t, 2)
	dialed, b := connect(t, ts, 0, 1, 1, 0)
	a, ok := dialed.(ring.Pollable)
	if !ok {
		t.Skip("links of this transport cannot be polled")
	}
	if _, ok, err := a.Poll(); ok || err != nil {
		t.Fatalf("Poll before anything was sent: %v, %v", ok, err)
	}
	limit := ts[0].Limits().FrameBytes
	frames := 8<<20/limit + 10
	size := func(i int) int { return limit * (i % 4) / 3 }
	peer := repeat(frames, func(int) error { return echo(b) })
	finish(t, "polling", background(func() error { return pollEchoes(t, a, frames, size) }))
	finish(t, "echo", peer)
}

// echo reads the next frame and sends it back.
func echo(l ring.Link) error {
	h, err := l.Next()
	if err != nil {
		return err
	}
	body, err := io.ReadAll(l)
	if err != nil {
		return err
	}
	return l.Send(h, body)
}

// pollEchoes sends frames as the window allows, and checks what comes back.
func pollEchoes(t *testing.T, l ring.Pollable, frames int, size func(int) int) error {
	sent, begun := 0, false
	var body []byte
	for got := 0; got < frames; {
		if !begun && sent < frames {
			body = pattern(sent, size(sent))
			l.Begin(data(sent, body), body)
			begun = true
		}
		if begun {
			done, err := l.Push(false)
			if err != nil {
				return err
			}
			if done {
				clear(body) // the link no longer retains it
				sent, begun = sent+1, false
			}
		}
		h, ok, err := l.Poll()
		if err != nil {
			return err
		}
		if !ok && !begun {
			if err := l.Await(); err != nil {
				return err
			}
		}
		if !ok {
			continue
		}
		if err := pollBody(l, h, got, size(got)); err != nil {
			return err
		}
		got++
	}
	return nil
}

func pollBody(l ring.Pollable, h ring.Header, seq, size int) error {
	body := make([]byte, size)
	for at := 0; at < size; {
		n, err := l.TryRead(body[at:])
		if err != nil {
			return err
		}
		if at += n; n == 0 {
			if err := l.Await(); err != nil {
				return err
			}
		}
	}
	if n, err := l.TryRead(make([]byte, 1)); n != 0 || err != io.EOF {
		return errors.New("more than was sent")
	}
	if int(h.Seq) != seq || int(h.Length) != size || !bytes.Equal(body, pattern(seq, size)) {
		return errors.New("not what was sent")
	}
	return nil
}

// testPollingEnds closes a link while one goroutine waits in Await and a frame
// has been begun that does not fit the window.
func testPollingEnds(t *testing.T, open opener) {
	ts := open(t, 2)
	dialed, accepted := connect(t, ts, 0, 1, 1, 0)
	a, ok := dialed.(ring.Pollable)
	if !ok {
		t.Skip("links of this transport cannot be polled")
	}
	if _, ok, err := a.Poll(); ok || err != nil { // until then Await may return too early
		t.Fatalf("Poll before anything was sent: %v, %v", ok, err)
	}
	awaits := background(a.Await)
	body := make([]byte, ts[0].Limits().FrameBytes)
	stuck := false
	for sent := 0; !stuck; sent += len(body) {
		if sent > 256<<20 {
			t.Fatal("256 MiB sent to a peer that reads nothing: there is no window")
		}
		a.Begin(data(0, body), body)
		for tries, done := 0, false; !done && !stuck; tries++ {
			var err error
			if done, err = a.Push(false); err != nil {
				t.Fatal(err)
			}
			if stuck = tries == 20; !done {
				<-time.After(time.Millisecond)
			}
		}
	}
	pushes := background(func() error {
		for {
			if _, err := a.Push(true); err != nil {
				return err
			}
			a.Begin(data(0, body), body) // the window had room after all
		}
	})
	a.Close()
	for _, c := range []<-chan error{awaits, pushes} {
		if err := wait(t, "call on a closed link", c); !errors.Is(err, net.ErrClosed) {
			t.Errorf("got %v, want net.ErrClosed", err)
		}
	}
	if _, _, err := a.Poll(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Poll on a closed link: %v, want net.ErrClosed", err)
	}
	b := accepted.(ring.Pollable)
	b.Close()
	if _, err := b.TryRead(body); !errors.Is(err, net.ErrClosed) {
		t.Errorf("TryRead on a closed link: %v, want net.ErrClosed", err)
	}
}
