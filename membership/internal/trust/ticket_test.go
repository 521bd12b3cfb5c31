package trust

import (
	"bytes"
	"crypto/hpke"
	"errors"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/membership/handshake"
)

func TestTicketHasItsUses(t *testing.T) {
	for _, role := range []byte{Guest, Owner} {
		owner := ownerKeys("p0")
		terms := owner.Invite(1, role, 2)
		first := NewHolder(terms, false)

		for _, step := range []struct {
			what   string
			holder *Holder
			want   error
		}{
			{"a visit", NewHolder(terms, true), nil},
			{"the first holder", first, nil},
			{"the first holder again", first, nil},
			{"another ticket", NewHolder(owner.Invite(1, role, 1), false), nil},
			{"the second holder", NewHolder(terms, false), nil},
			{"the third holder", NewHolder(terms, false), ErrUsed},
			{"a visit with the used ticket", NewHolder(terms, true), ErrUsed},
		} {
			if _, err := ask(owner, step.holder)(); !errors.Is(err, step.want) {
				t.Errorf("role %c, %s: %v, want %v", role, step.what, err, step.want)
			}
		}
	}
}

// Each use is an entry in every ledger, so a ticket without a limit has one too.
func TestTicketWithoutALimitHasMaxUses(t *testing.T) {
	owner := ownerKeys("p0")
	terms := owner.Invite(1, Guest, 0)
	for i := range MaxUses - 1 {
		guest := name{2: byte(i >> 8), 3: byte(i)}
		owner.Ledger.uses[terms.name] = append(owner.Ledger.uses[terms.name], entry{guest, terms.name, uint16(i + 1)})
	}

	for _, want := range []error{nil, ErrUsed} {
		if _, err := ask(owner, NewHolder(terms, false))(); !errors.Is(err, want) {
			t.Errorf("%v, want %v", err, want)
		}
	}
}

// Two peers each take the only use of a ticket, and compare their ledgers before they answer.
func TestLastUseAtTwoPeers(t *testing.T) {
	a, b := ownerKeys("p0"), ownerKeys("p1")
	terms := a.Invite(1, Guest, 1)
	answerOfA := ask(a, NewHolder(terms, false))
	answerOfB := ask(b, NewHolder(terms, false))
	if err := errors.Join(a.Ledger.Merge(b.Ledger.Encode()), b.Ledger.Merge(a.Ledger.Encode())); err != nil {
		t.Fatal(err)
	}

	_, errOfA := answerOfA()
	_, errOfB := answerOfB()
	if (errOfA == nil) == (errOfB == nil) {
		t.Errorf("%v and %v, want one holder to get in", errOfA, errOfB)
	}
}

// TestCredentialsHoldNoKeyOfTheOwner also checks that a guest's private key stays out of its request.
//
// Promise: guests.
func TestCredentialsHoldNoKeyOfTheOwner(t *testing.T) {
	owner := ownerKeys("p0")
	terms := owner.Invite(1, Guest, 0)

	for _, visit := range []bool{false, true} {
		holder := NewHolder(terms, visit)
		credential, err := ask(owner, holder)()
		if err != nil {
			t.Fatal(err)
		}

		for _, key := range [][]byte{secret, owner.signer.Seed(), DeriveKey(secret, "ticket", "run"), owner.Private("links")} {
			if bytes.Contains(credential, key) {
				t.Errorf("visit %v: the credential has the owner's key %x", visit, key)
			}
		}
		if bytes.Contains(holder.Request(), holder.guest.Seed()) {
			t.Errorf("visit %v: the request has the guest's private key", visit)
		}
		if key := Parse(credential, "").TicketKey(terms); bytes.Equal(key, Credential{Run: "run"}.TicketKey(terms)) {
			t.Errorf("visit %v: the guest's key for a ticket needs no secret", visit)
		}
	}
}

// Another holder of the ticket can answer in the place of the run, and encrypt anything for this holder.
func TestHolderRefusesWrongCredentials(t *testing.T) {
	owner := ownerKeys("p0")
	impostor := NewKeys(Parse([]byte("another holder of the ticket"), "run"), "p0")
	holder := NewHolder(owner.Invite(1, Guest, 0), false)
	head := handshake.AppendName([]byte(magic), "run")
	unnamed := Parse(secret, "") // the bare secret has this authority, so only its form can be refused

	asGuest := func(run, signer *Keys, key []byte) []byte {
		return slices.Concat(head, []byte{Guest}, run.authority, run.Hello, run.gossip, grant{name{1}, 0, key}.signedBy(signer.signer))
	}
	finish := func(h *Holder, text []byte) error {
		answer, err := hpke.Seal(h.request.recipient, hpke.HKDFSHA256(), hpke.AES256GCM(), []byte("session"), text)
		if err != nil {
			t.Fatal(err)
		}
		_, err = h.Finish(answer, []byte("session"))
		return err
	}

	key := holder.request.guest
	if err := finish(holder, asGuest(owner, owner, key)); err != nil {
		t.Fatal(err)
	}
	for what, err := range map[string]error{
		"another authority":                finish(holder, asGuest(impostor, impostor, key)),
		"a grant by another authority":     finish(holder, asGuest(owner, impostor, key)),
		"a grant for another key":          finish(holder, asGuest(owner, owner, make([]byte, keyBytes))),
		"bytes that are no credential":     finish(NewHolder(unnamed.Invite(1, Owner, 0), false), secret),
		"a guest's, for an owner's ticket": finish(NewHolder(owner.Invite(1, Owner, 0), false), append(asGuest(owner, owner, key), make([]byte, keyBytes)...)),
	} {
		if !errors.Is(err, errAnswer) {
			t.Errorf("%s: %v, want %v", what, err, errAnswer)
		}
	}
}

// A request is parsed before its sender has proved anything.
func TestMalformedRequests(t *testing.T) {
	const termsAt = 1 + 2*keyBytes
	request := NewHolder(ownerKeys("p0").Invite(1, Guest, 1), false).Request()
	with := func(i int, b byte) []byte { return slices.Concat(request[:i], []byte{b}, request[i+1:]) }

	malformed := [][]byte{with(0, 2), with(termsAt, 'x'), with(termsAt, 0), append(bytes.Clone(request), 0)}
	for size := range len(request) {
		malformed = append(malformed, slices.Clip(request[:size]))
	}
	for _, b := range malformed {
		if _, ok := ParseRequest(1, b); ok {
			t.Errorf("%x is taken for a request", b)
		}
	}
}
