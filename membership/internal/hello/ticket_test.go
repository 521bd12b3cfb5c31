package hello

import (
	"bytes"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/membership/internal/trust"
)

// redeem shows a ticket to a peer, and returns the credential and what each end has said.
func redeem(at *Identity, key []byte, terms trust.Terms, visit bool) (secret, holder, peer []byte, err error) {
	var said [2]bytes.Buffer
	x, y := net.Pipe()
	var accepted sync.WaitGroup
	accepted.Go(func() {
		defer y.Close()
		at.Accept(tee{y, &said[1]}, true)
	})
	secret, err = Redeem(tee{x, &said[0]}, "run", key, terms.Until, trust.NewHolder(terms, visit))
	x.Close()
	accepted.Wait()
	return secret, said[0].Bytes(), said[1].Bytes(), err
}

func inAnHour() int64 { return time.Now().Add(time.Hour).Unix() }

// invited returns the identity of a guest's peer, or of a visitor's tool.
func invited(t *testing.T, by *Identity, id string, visit bool) *Identity {
	t.Helper()
	terms := by.Invite(inAnHour(), trust.Guest, 0)
	secret, _, _, err := redeem(by, by.TicketKey(terms), terms, visit)
	if err != nil {
		t.Fatal(err)
	}
	return New("run", id, secret)
}

// The holder of a ticket can change none of its terms.
//
// Promise: guests.
func TestTermsAreFixed(t *testing.T) {
	owner := identity("p0", "run", testSecret)
	terms := owner.Invite(inAnHour(), trust.Guest, 1)
	for name, change := range map[string]func(*trust.Terms){
		"time":       func(t *trust.Terms) { t.Until++ },
		"role":       func(t *trust.Terms) { t.Role = trust.Owner },
		"uses":       func(t *trust.Terms) { t.Uses = 0 },
		"its number": func(t *trust.Terms) { *t = owner.Invite(t.Until, t.Role, t.Uses) },
	} {
		changed := terms
		change(&changed)
		if _, _, _, err := redeem(owner, owner.TicketKey(terms), changed, false); err == nil || !strings.Contains(err.Error(), "another secret") {
			t.Errorf("%s: %v", name, err)
		}
	}
	guest := invited(t, owner, "g", false)
	if _, _, _, err := redeem(owner, guest.TicketKey(terms), terms, false); err == nil {
		t.Error("a guest has made a ticket")
	}
	if _, _, _, err := redeem(guest, owner.TicketKey(terms), terms, false); err == nil || !strings.Contains(err.Error(), "only the peers of the run's owner accept tickets") {
		t.Errorf("at a guest's peer: %v", err)
	}
	if _, _, _, err := redeem(owner, owner.TicketKey(terms), terms, false); err != nil {
		t.Errorf("all that has used the ticket up: %v", err)
	}
}

// Whoever has recorded a redemption and gets the ticket later can play either end to the other, and gains nothing.
//
// Promise: encryption.
func TestRecordedRedemption(t *testing.T) {
	owner := identity("p0", "run", testSecret)
	for _, role := range []byte{trust.Guest, trust.Owner} {
		terms := owner.Invite(inAnHour(), role, 1)
		key := owner.TicketKey(terms)
		secret, holder, peer, err := redeem(owner, key, terms, false)
		if err != nil {
			t.Fatal(err)
		}
		for _, private := range [][]byte{[]byte(testSecret), owner.Hello, secret[len(secret)-16:]} {
			if bytes.Contains(holder, private) || bytes.Contains(peer, private) {
				t.Errorf("role %c: %x is on the wire", role, private)
			}
		}
		if _, _, err := owner.Accept(pair{bytes.NewReader(holder), io.Discard}, true); err == nil {
			t.Errorf("role %c: the holder's part was replayed", role)
		}
		if _, err := Redeem(pair{bytes.NewReader(peer), io.Discard}, "run", key, terms.Until, trust.NewHolder(terms, false)); err == nil {
			t.Errorf("role %c: the peer's part was replayed", role)
		}
		if _, _, _, err := redeem(owner, key, terms, false); !errors.Is(err, trust.ErrUsed) {
			t.Errorf("role %c: the ticket again: %v", role, err)
		}
	}
}

// A guest knows the key of the handshake, and still passes for no other peer, at either end.
//
// Promise: guests.
func TestGuestPosesAsAnother(t *testing.T) {
	owner := identity("p0", "run", testSecret)
	guest, other := invited(t, owner, "g", false), invited(t, owner, "h", false)
	for _, pair := range [][2]*Identity{{guest, owner}, {owner, guest}, {guest, other}} {
		if w, dialErr, _, acceptErr := shake(t, pair[0], pair[1], Stream); dialErr != nil || acceptErr != nil || w.ID != pair[1].ID {
			t.Fatalf("%s to %s: %+v, %v, %v", pair[0].ID, pair[1].ID, w, dialErr, acceptErr)
		}
	}
	for _, id := range []string{"p1", other.ID} {
		guest.ID, guest.party.ID = id, id
		if _, _, _, err := shake(t, guest, owner, Stream); !errors.As(err, new(*handshake.Rejection)) {
			t.Errorf("dials as %s: %v", id, err)
		}
		if _, err, _, _ := shake(t, owner, guest, Probe); err == nil || !strings.Contains(err.Error(), "not certified") {
			t.Errorf("answers as %s: %v", id, err)
		}
	}
}

// A visitor gets what a tool needs, and no stream of a member.
func TestVisitor(t *testing.T) {
	owner := identity("p0", "run", testSecret)
	visitor := invited(t, owner, "control", true)
	for kind, want := range map[byte]bool{Relay: true, Control: true, Stream: false, Hold: false, Service: false, Keep: false, Answer: false} {
		if _, _, _, err := shake(t, visitor, owner, kind); (err == nil) != want {
			t.Errorf("kind %d: %v", kind, err)
		}
	}
	if _, err, _, _ := shake(t, owner, visitor, Probe); err == nil {
		t.Error("a visitor passes for a peer")
	}
}

// A forgotten guest is refused at either end, and is shown the proof.
//
// Promise: guests.
func TestForgottenAtTheHandshake(t *testing.T) {
	owner := identity("p0", "run", testSecret)
	guest := invited(t, owner, "g", false)
	if err := owner.Ledger.Forget(guest.Guest, nil); err != nil {
		t.Fatal(err)
	}
	if _, err, _, _ := shake(t, owner, guest, Stream); err == nil {
		t.Error("the owner dials it")
	}
	if _, dialErr, _, acceptErr := shake(t, guest, owner, Stream); !errors.Is(dialErr, trust.ErrForgotten) || acceptErr == nil || !guest.Ledger.Forgotten(guest.ID) {
		t.Errorf("it dials: %v, and the owner says %v", dialErr, acceptErr)
	}

	x, y := net.Pipe() // a guest that goes on although it is refused
	defer x.Close()
	go func() {
		if s, err := guest.party.Dial(x, handshake.Hello{Kind: Stream, Extra: guest.start[:]}); err == nil {
			guest.party.Write(x, signature, guest.Sign("dialer", s.Sum("signature")))
		}
	}()
	if _, _, err := owner.Accept(y, true); err == nil || !strings.Contains(err.Error(), "shut this guest out") {
		t.Errorf("it insists: %v", err)
	}
}
