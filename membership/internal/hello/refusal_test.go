package hello

import (
	"bytes"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/membership/internal/trust"
)

// signedKinds are the kinds of streams on which the dialer proves its ID by a signature.
var signedKinds = []byte{Stream, Hold, Service, Keep, Relay, Answer, Ledger, Echo}

// converse runs the two ends of a connection until both have returned.
func converse(dialer, acceptor func(io.ReadWriter)) {
	x, y := net.Pipe()
	var accepted sync.WaitGroup
	accepted.Go(func() {
		defer y.Close()
		acceptor(y)
	})

	dialer(x)
	x.Close()
	accepted.Wait()
}

// dialSigning is Dial for a dialer that ignores the welcome and chooses its signature. It returns the acceptor's error.
func dialSigning(dialer, acceptor *Identity, kind byte, sign func(*handshake.Session) []byte) (err error) {
	converse(func(rw io.ReadWriter) {
		if s, err := dialer.party.Dial(rw, handshake.Hello{Kind: kind, Extra: dialer.start[:]}); err == nil {
			dialer.party.Write(rw, signature, sign(s))
		}
	}, func(rw io.ReadWriter) {
		_, _, err = acceptor.Accept(rw, true)
	})
	return err
}

// dialAnswered returns the error of a dialer that gets a chosen answer, with a valid proof of the handshake's key.
func dialAnswered(dialer *Identity, kind byte, answer func(*handshake.Session) ([]byte, error)) (err error) {
	converse(func(rw io.ReadWriter) {
		_, err = dialer.Dial(rw, kind)
	}, func(rw io.ReadWriter) {
		dialer.party.Accept(rw, answer)
		io.Copy(io.Discard, rw)
	})
	return err
}

// TestDialerProvesItsID tries what a guest can do with the key of the handshake and a recorded signature.
//
// Promise: guests.
func TestDialerProvesItsID(t *testing.T) {
	owner := identity("p0", "run", testSecret)
	dialer := identity("p1", "run", testSecret)
	guest := invited(t, owner, "g", false)

	for _, kind := range signedKinds {
		var recorded []byte
		genuine := func(s *handshake.Session) []byte {
			recorded = dialer.Sign("dialer", s.Sum("signature"))
			return recorded
		}
		if err := dialSigning(dialer, owner, kind, genuine); err != nil {
			t.Fatalf("kind %d: %v", kind, err)
		}

		for what, sign := range map[string]func(*handshake.Session) []byte{
			"no signature":                  func(*handshake.Session) []byte { return nil },
			"a recorded signature":          func(*handshake.Session) []byte { return recorded },
			"the signature of another peer": func(s *handshake.Session) []byte { return guest.Sign("dialer", s.Sum("signature")) },
			"an acceptor's signature":       func(s *handshake.Session) []byte { return dialer.Sign("acceptor", s.Sum("signature")) },
		} {
			if err := dialSigning(dialer, owner, kind, sign); !errors.As(err, new(*handshake.Rejection)) {
				t.Errorf("kind %d with %s: %v, want a rejection", kind, what, err)
			}
		}
	}
}

// TestAcceptorProvesItsID tries what a guest that relays can do with the welcome of another peer.
//
// Promise: relays.
func TestAcceptorProvesItsID(t *testing.T) {
	owner := identity("p0", "run", testSecret)
	dialer := identity("p1", "run", testSecret)
	guest := invited(t, owner, "g", false)
	const startAt = 1 + 1 + len("p0")

	for _, kind := range append(signedKinds, Probe) {
		var recorded []byte
		genuine := func(s *handshake.Session) (_ []byte, err error) {
			recorded, err = owner.welcome(s, true)
			return recorded, err
		}
		if err := dialAnswered(dialer, kind, genuine); err != nil {
			t.Fatalf("kind %d: %v", kind, err)
		}

		// Each change gets a genuine welcome, as its signed part and the signature.
		for what, change := range map[string]func(s *handshake.Session, head, signed []byte) []byte{
			"no signature":        func(_ *handshake.Session, head, _ []byte) []byte { return head },
			"half of its content": func(_ *handshake.Session, head, _ []byte) []byte { return head[:startAt] },
			"recorded content":    func(*handshake.Session, []byte, []byte) []byte { return recorded },
			"a changed flag": func(_ *handshake.Session, head, signed []byte) []byte {
				return slices.Concat([]byte{0}, head[1:], signed)
			},
			"another start": func(_ *handshake.Session, head, signed []byte) []byte {
				return slices.Concat(head[:startAt], dialer.start[:], signed)
			},
			"another training": func(_ *handshake.Session, head, signed []byte) []byte {
				return slices.Concat([]byte{later, 0, 0, 0, 1}, head, signed)
			},
			"the signature of another peer": func(s *handshake.Session, head, _ []byte) []byte {
				return slices.Concat(head, guest.Sign("acceptor", slices.Concat(s.Said, head)))
			},
			"a dialer's signature": func(s *handshake.Session, head, _ []byte) []byte {
				return slices.Concat(head, owner.Sign("dialer", slices.Concat(s.Said, head)))
			},
		} {
			err := dialAnswered(dialer, kind, func(s *handshake.Session) ([]byte, error) {
				welcome, err := owner.welcome(s, true)
				return change(s, welcome[:startAt+startBytes], welcome[startAt+startBytes:]), err
			})
			if !errors.As(err, new(*MismatchError)) {
				t.Errorf("kind %d, a welcome with %s: %v, want a mismatch", kind, what, err)
			}
		}
	}
}

// A guest ends when it learns that it is forgotten, so it must believe only the owner's entry about itself.
func TestShuttingOutNeedsProof(t *testing.T) {
	owner := identity("p0", "run", testSecret)
	guest := invited(t, owner, "g", false)
	other := invited(t, owner, "h", false)
	if err := owner.Ledger.Forget(other.Guest, nil); err != nil {
		t.Fatal(err)
	}

	for _, entry := range [][]byte{nil, make([]byte, trust.EntryBytes), owner.Ledger.Proof(other.ID)} {
		err := dialAnswered(guest, Stream, func(*handshake.Session) ([]byte, error) { return append([]byte{shutOut}, entry...), nil })
		if err == nil || errors.Is(err, trust.ErrForgotten) {
			t.Errorf("with the entry %x: %v, want another error", entry, err)
		}
	}
}

// TestWhoOpensWhichStream has dialers that go on whatever the welcome says. An hour later the ticket has expired.
//
// Promise: guests.
func TestWhoOpensWhichStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		owner := identity("p0", "run", testSecret)
		guest := invited(t, owner, "g", false)
		visitor := invited(t, owner, "control", true)
		opens := func(who string, dialer *Identity, want []byte) {
			var got []byte
			sign := func(s *handshake.Session) []byte { return dialer.Sign("dialer", s.Sum("signature")) }
			for _, kind := range append(signedKinds, credential, signature, 99) {
				if dialSigning(dialer, owner, kind, sign) == nil {
					got = append(got, kind)
				}
			}
			if !bytes.Equal(got, want) {
				t.Errorf("%s opens the kinds %v, want %v", who, got, want)
			}
		}

		time.Sleep(time.Hour - time.Second)
		opens("a visitor", visitor, []byte{Relay})

		time.Sleep(time.Second)
		opens("a visitor whose ticket has expired", visitor, nil)
		opens("a guest whose ticket has expired", guest, signedKinds)

		if err := owner.Ledger.Forget(guest.Guest, nil); err != nil {
			t.Fatal(err)
		}
		opens("a forgotten guest", guest, nil)
	})
}

// The ID in the hello of these kinds is only a claim.
func TestUnprovenIDIsNotReturned(t *testing.T) {
	for _, kind := range []byte{Probe, Control} {
		converse(func(rw io.ReadWriter) {
			identity("p1", "run", testSecret).Dial(rw, kind)
		}, func(rw io.ReadWriter) {
			if _, id, err := identity("p0", "run", testSecret).Accept(rw, true); err != nil || id != "" {
				t.Errorf("kind %d: ID %q, %v; want none", kind, id, err)
			}
		})
	}
}

// Promise: guests.
func TestTicketExpiresByTheAcceptorsClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		owner := identity("p0", "run", testSecret)
		until := inAnHour()
		tickets := []trust.Terms{owner.Invite(until, trust.Guest, 0), owner.Invite(until, trust.Owner, 0)}
		time.Sleep(time.Hour - time.Second)

		for _, want := range []error{nil, ErrExpired} {
			for _, terms := range tickets {
				for _, visit := range []bool{false, true} {
					if _, _, _, err := redeem(owner, owner.TicketKey(terms), terms, visit); !errors.Is(err, want) {
						t.Errorf("role %q, visit %v: %v, want %v", terms.Role, visit, err, want)
					}
				}
			}
			time.Sleep(time.Second)
		}
	})
}

// A peer outside a group does not know which tickets are used or void.
func TestNoTicketOutsideAGroup(t *testing.T) {
	owner := identity("p0", "run", testSecret)
	terms := owner.Invite(inAnHour(), trust.Guest, 1)

	converse(func(rw io.ReadWriter) {
		if _, err := Redeem(rw, "run", owner.TicketKey(terms), terms.Until, trust.NewHolder(terms, false)); err == nil {
			t.Error("the ticket is accepted")
		}
	}, func(rw io.ReadWriter) {
		owner.Accept(rw, false)
	})
}

// TestTicketKeyServesOnlyToRedeem also checks the converse, since every guest has the key of the handshake.
func TestTicketKeyServesOnlyToRedeem(t *testing.T) {
	owner := identity("p0", "run", testSecret)
	terms := owner.Invite(inAnHour(), trust.Owner, 1)
	if _, _, _, err := redeem(owner, owner.Hello, terms, false); err == nil || len(owner.Ledger.Encode()) > 0 {
		t.Errorf("the key of the handshake uses a ticket; error %v", err)
	}

	request := trust.NewHolder(terms, false).Request()
	for what, h := range map[string]struct {
		handshake.Hello
		key []byte
	}{
		"a control stream":    {handshake.Hello{Kind: Control, Extra: owner.start[:]}, owner.TicketKey(trust.Terms{})},
		"a malformed request": {handshake.Hello{Kind: ticket, Until: terms.Until, Extra: append(request, 0)}, owner.TicketKey(trust.Terms{Until: terms.Until})},
	} {
		converse(func(rw io.ReadWriter) {
			holder := handshake.Party{Format: handshake.Gossip, Run: "run", ID: "ticket", Key: h.key}
			if _, err := holder.Dial(rw, h.Hello); err == nil {
				t.Errorf("%s is accepted with the key of a ticket", what)
			}
		}, func(rw io.ReadWriter) {
			owner.Accept(rw, true)
		})
	}
}

// TestLedgersAreComparedBeforeTheAnswer has another peer give out the ticket, and then void it.
func TestLedgersAreComparedBeforeTheAnswer(t *testing.T) {
	owner := identity("p0", "run", testSecret)
	other := identity("p1", "run", testSecret)
	terms := owner.Invite(inAnHour(), trust.Guest, 0)
	key := owner.TicketKey(terms)

	secret, _, _, err := redeem(other, key, terms, false)
	if err == nil {
		err = other.Ledger.Forget(trust.Parse(secret, "").Guest, nil)
	}
	if err != nil {
		t.Fatal(err)
	}

	owner.Compare.Store(new(func() { owner.Ledger.Merge(other.Ledger.Encode()) }))
	if _, _, _, err := redeem(owner, key, terms, false); !errors.Is(err, trust.ErrVoid) {
		t.Errorf("%v, want %v", err, trust.ErrVoid)
	}
}

// TestAnswerIsBoundToItsHandshake opens an answer by hand, since both ends could omit the binding unnoticed.
func TestAnswerIsBoundToItsHandshake(t *testing.T) {
	owner := identity("p0", "run", testSecret)
	terms := owner.Invite(inAnHour(), trust.Guest, 1)
	holder := trust.NewHolder(terms, false)

	converse(func(rw io.ReadWriter) {
		party := handshake.Party{Format: handshake.Gossip.For(ticket), Run: "run", ID: "ticket", Key: owner.TicketKey(terms)}
		s, err := party.Dial(rw, handshake.Hello{Kind: ticket, Until: terms.Until, Extra: holder.Request()})
		if err != nil {
			t.Fatal(err)
		}

		answer, err := party.Read(rw, credential)
		if err == nil {
			_, err = holder.Finish(answer, s.Sum("credential"))
		}
		if err != nil {
			t.Error(err)
		}
	}, func(rw io.ReadWriter) {
		owner.Accept(rw, true)
	})
}
