package rtc

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"
)

// TestSenderMustBeItsEnd tries each kind of signal for the edge from a to b, between all pairs of three peers.
//
// Promise: authentication.
func TestSenderMustBeItsEnd(t *testing.T) {
	peers := []string{"a", "b", "c"}
	for kind, allowed := range map[string][]string{kindOffer: {"a to b"}, kindAnswer: {"b to a"}, kindEnd: {"a to b", "b to a"}} {
		for _, sender := range peers {
			for _, receiver := range peers {
				tr := &Transport{cfg: Config{ID: receiver}}
				err := tr.checkSender(sender, message{Kind: kind, edge: edge{From: "a", To: "b"}})
				if way := sender + " to " + receiver; (err == nil) != slices.Contains(allowed, way) {
					t.Errorf("%s from %s: error %v", kind, way, err)
				}
			}
		}
	}
}

// A member cannot offer a link in the name of another.
//
// Promise: authentication.
func TestForgedOfferIsIgnored(t *testing.T) {
	w := newWire()
	b := w.peer(t, "b")
	offer := message{Kind: kindOffer, Session: newSession(), edge: edge{"a", "b", 1, 0}, SDP: "v=0"}

	for _, sender := range []string{"c", "a"} {
		w.box("b") <- signal{sender, offer.encode()}
		w.box("b") <- signal{} // b takes this when it has handled the offer

		b.inbox.mu.Lock()
		_, isKept := b.inbox.early[offer.edge]
		b.inbox.mu.Unlock()
		if isKept != (sender == "a") {
			t.Errorf("the offer of a is sent by %s, and kept: %v", sender, isKept)
		}
	}
}

func TestOldOfferIsRefused(t *testing.T) {
	b := newSignalInbox()
	b.enterView(5)
	for epoch, want := range map[uint64]string{4: "epoch is over here", 5: ""} {
		if got := b.put(message{Kind: kindOffer, edge: edge{"a", "b", epoch, 0}}); got != want {
			t.Errorf("epoch %d: refusal %q, want %q", epoch, got, want)
		}
	}
}

// TestSignalSize pads a valid signal to the limit, and beyond it.
//
// Promise: hostile traffic.
func TestSignalSize(t *testing.T) {
	valid := message{Kind: kindEnd, Session: newSession(), edge: edge{From: "a", To: "b"}}.encode()
	for size, want := range map[int]error{maxSignal: nil, maxSignal + 1: errMessage} {
		padded := append(bytes.Repeat([]byte(" "), size-len(valid)), valid...)
		if _, err := parseMessage(padded); !errors.Is(err, want) {
			t.Errorf("%d bytes: error %v, want %v", size, err, want)
		}
	}
}

// pion compares the fingerprints first, which hides the transport's own comparison from TestWrongFingerprint. So this test
// repeats the last step of opening on a connection that pion has accepted, with another announcement.
//
// Promise: encryption.
func TestAwaitChecksTheCertificate(t *testing.T) {
	leakCheck(t)
	w := newWire()
	a := w.peer(t, "a")
	opened, _ := pair(t, a, w.peer(t, "b"), 1, 0)
	c := opened.(*link).conn

	announced, _ := c.certificate()
	announced[len(announced)-1] ^= 1
	ctx, cancel := context.WithTimeout(t.Context(), soon)
	defer cancel()
	if err := a.await(ctx, &link{conn: c}, description{fingerprint: announced}, nil, nil); !errors.Is(err, errCertificate) {
		t.Errorf("error %v, want errCertificate", err)
	}
}
