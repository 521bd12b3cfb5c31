package membership

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/trust"
)

// TestKnownKeysOfLinksAndGossip has answers that were computed with Python's hmac module.
func TestKnownKeysOfLinksAndGossip(t *testing.T) {
	inMemory(t, func(w *world) {
		own, shared := LinkKeys([]byte(testSecret), "run")
		list := w.talk("a").config(w.config(Config{}).withDefaults())

		for _, tt := range []struct {
			what string
			got  []byte
			want string
		}{
			{"the owner's links", own, "6712686cc954277e8c07ee1f4f1ba58965355920cac0bef0f3cbc7a42cc5658c"},
			{"links with guests", shared, "3e658cfb805995224c1eaa722adb69757399f94ec46e911f95277656b8dde606"},
			{"memberlist", list.SecretKey, "b0f26e100b725b69c72dfd733ea506ed0f742bf974a4b6ee87cdca4baacf76d7"},
		} {
			if got := hex.EncodeToString(tt.got); got != tt.want {
				w.Errorf("key of %s: %s, want %s", tt.what, got, tt.want)
			}
		}
	})
}

// Promise: guests.
func TestSignedBy(t *testing.T) {
	inMemory(t, func(w *world) {
		owner := w.start(Config{ID: "p0"})
		guest := w.guest(owner, "g")[0]
		visitor := hello.New("run", "control", w.credential(owner, true))
		foreign := hello.New("run", "p0", randomBytes(minSecret))
		data := []byte("key")

		if !owner.SignedBy(guest.ID(), data, guest.Sign(data)) {
			w.Error("a genuine signature is refused")
		}
		for what, passes := range map[string]bool{
			"of another peer": owner.SignedBy("p0", data, guest.Sign(data)),
			"of other data":   owner.SignedBy("p0", data, owner.Sign(nil)),
			"of another run":  owner.SignedBy("p0", data, foreign.Sign(signingPurpose, data)),
			"of nobody":       owner.SignedBy("", data, nil),
			"of a visitor":    owner.SignedBy(visitor.ID, data, visitor.Sign(signingPurpose, data)),
		} {
			if passes {
				w.Errorf("a signature %s passes", what)
			}
		}

		for _, purpose := range []string{"packet", "dialer", "acceptor"} {
			if _, err := owner.gossip.port.self.Verify(purpose, data, guest.Sign(data)); err == nil {
				w.Errorf("a program's signature passes for the purpose %q", purpose)
			}
		}
	})
}

// Otherwise the owner's certificate would be read as one of a guest.
func TestOwnerHasNoIDOfAGuest(t *testing.T) {
	cfg := Config{ID: "p0@0123abcd", Secret: []byte(testSecret), Found: true}
	if err := cfg.withDefaults().validate(); err == nil || !strings.Contains(err.Error(), "reserved for guests") {
		t.Errorf("%v, want an ID that is reserved", err)
	}
}

// Gossip is not signed by the peer that it is about, so it can have a wrong address for an ID.
//
// Promise: guests.
func TestDialChecksWhoAnswers(t *testing.T) {
	inMemory(t, func(w *world) {
		owner := w.start(Config{ID: "p0"})
		guest := w.guest(owner, "g")[0]
		if _, err := guest.Listen("links"); err != nil {
			w.Fatal(err)
		}
		owner.gossip.mu.Lock()
		owner.gossip.known["p1"] = guest.Addr()
		owner.gossip.mu.Unlock()

		if _, _, err := owner.Dial(w.ctx, "p1", "links"); err == nil || !strings.Contains(err.Error(), "a different peer") {
			w.Errorf("a service: %v, want a different peer", err)
		}
		if _, err := owner.gossip.port.DialAddressTimeout(memberlist.Address{Name: "p1", Addr: guest.Addr()}, ample); err == nil {
			w.Error("memberlist takes the guest for p1")
		}

		// A listener of this name would get the connections of the control port.
		if _, err := owner.Listen(control); err == nil {
			w.Error("a program listens to the control service")
		}
	})
}

// TestMessagesNeedTheirSeal delivers messages both as packets and as memberlist does after a stream.
//
// Promise: authentication.
func TestMessagesNeedTheirSeal(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.talk("a")
		member := hello.New("run", "b", []byte(testSecret))
		foreign := hello.New("run", "b", randomBytes(minSecret))
		text := []byte("wrong")

		asPacket := func(b []byte) { a.port.Deliver(b, a.port.relay.Addr()) }
		for _, deliver := range []func([]byte){asPacket, delegate{a.gossip}.NotifyMsg} {
			for _, b := range [][]byte{text, append([]byte{forNode}, text...), foreign.Seal(forNode, text), member.Seal(forLedger, text), member.Seal(forList, text)} {
				deliver(b)
			}
			deliver(member.Seal(forNode, []byte("right")))
			a.hears(w, "right")
		}
	})
}

// TestNewcomerMustAnswer sends a join request whose sender does not listen at its address, as in a replay.
//
// Promise: authentication.
func TestNewcomerMustAnswer(t *testing.T) {
	inMemory(t, func(w *world) {
		nodes := w.group("a", "b")
		a := nodes[0]
		view := w.see(2, a)
		sender := w.talk("c")

		join := func(addr string) {
			m := consensus.Message{Kind: consensus.KindJoin, From: "c", Addr: addr, Newcomers: []consensus.Peer{{ID: "c", Addr: addr}}}
			sender.send(a.Addr(), m.Encode())
		}
		for _, addr := range []string{w.gone(), w.talk("other").addr()} {
			join(addr)
			w.stays(a, view, 5*time.Second)
		}

		// An old answer does not count.
		a.call(func(l *loop) { l.joinCheck.passed["c"] = time.Now().Add(-checkTime) })
		join(w.gone())
		w.stays(a, view, 5*time.Second)

		join(sender.addr())
		if next, err := a.Next(w.ctx, view.Epoch); err != nil || next.Rank("c") < 0 {
			w.Fatalf("view %v, %v; want c, which answers", next, err)
		}

		// Nor does an answer from before the view, which the newcomer may not have outlived.
		a.call(func(l *loop) {
			if len(l.joinCheck.passed) > 0 {
				w.Errorf("answers %v count in a new view", l.joinCheck.passed)
			}
		})
	})
}

func TestChecksOfNewcomersAreBounded(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.start(Config{ID: "a"})
		w.see(1, a)
		addr := w.gone()

		a.call(func(l *loop) {
			for i := range 2 * maxChecks {
				id := fmt.Sprint("p", i)
				l.admit(consensus.Message{Kind: consensus.KindJoin, From: id, Addr: addr, Newcomers: []consensus.Peer{{ID: id, Addr: addr}}})
			}
			if l.joinCheck.asked != maxChecks {
				w.Errorf("%d newcomers are dialed at once, want %d", l.joinCheck.asked, maxChecks)
			}
		})
	})
}

// Promise: guests.
func TestInvitationBecomesTheTerms(t *testing.T) {
	secret := []byte(testSecret)
	expires := time.Unix(1893456000, 0)

	for _, tt := range []struct {
		Invitation
		role byte // 0: no ticket is issued
	}{
		{Invitation{Expires: expires}, trust.Guest},
		{Invitation{Expires: expires, Uses: 3}, trust.Guest},
		{Invitation{Expires: expires, Uses: MaxUses, Owner: true}, trust.Owner},
		{Invitation{Uses: MaxUses + 1}, 0},
		{Invitation{Uses: -1}, 0},
	} {
		ticket, err := Invite(secret, "run", nil, tt.Invitation)
		if tt.role == 0 {
			if err == nil {
				t.Errorf("%+v gives a ticket", tt.Invitation)
			}
			continue
		}

		terms, _ := trust.ParseTerms(ticket.Until, ticket.Terms)
		if err != nil || terms.Role != tt.role || terms.Uses != tt.Uses || terms.Until != expires.Unix() {
			t.Errorf("%+v gives the terms %+v, %v", tt.Invitation, terms, err)
		}
	}
}

// Only the sender of a message is proven, so a guest must not bring in a peer with another ID.
func TestJoinRequestNamesOnlyItsSender(t *testing.T) {
	guest := consensus.Peer{ID: "g@0123abcd", Addr: "127.0.0.1:1"}
	other := consensus.Peer{ID: "p1", Addr: "127.0.0.1:2"}

	for _, newcomers := range [][]consensus.Peer{nil, {other}, {guest, other}} {
		m := consensus.Message{Kind: consensus.KindJoin, From: guest.ID, Addr: guest.Addr, Newcomers: newcomers}
		if _, err := consensus.Decode(m.Encode()); err == nil {
			t.Errorf("the guest's request for %v is valid", newcomers)
		}
	}
}
