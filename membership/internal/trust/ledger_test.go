package trust

import (
	"slices"
	"testing"
)

func TestChangedEntryIsRefused(t *testing.T) {
	owner := ownerKeys("p0")
	guestOf(t, owner, owner.Invite(1, Guest, 0))
	text := owner.Ledger.Encode()

	// The owner has the genuine entry, which a changed signature must not replace.
	for _, at := range []*Keys{owner, ownerKeys("p1")} {
		before := at.Ledger.Encode()
		for i := range text {
			if at.Ledger.Merge(flipped(text, i)) == nil {
				t.Errorf("%s takes an entry whose byte %d is changed", at.ID, i)
			}
		}
		if at.Ledger.Merge(sign(owner.signer, "ledger", nil)) == nil {
			t.Errorf("%s takes a signature without an entry", at.ID)
		}
		if !slices.Equal(at.Ledger.Encode(), before) {
			t.Errorf("the ledger of %s has changed", at.ID)
		}
	}
}

func TestGuestCannotForget(t *testing.T) {
	owner := ownerKeys("p0")
	guest := guestOf(t, owner, owner.Invite(1, Guest, 0))
	other := guestOf(t, owner, owner.Invite(1, Guest, 0))

	if err := guest.Ledger.Forget(other.Guest, []string{other.Guest}); err == nil || guest.Ledger.Forgotten(other.ID) {
		t.Errorf("a guest has forgotten another; error %v", err)
	}
}

// TestForgetReachesEveryID checks that a guest does not come back with another ID, nor as a visitor from before.
//
// Promise: guests.
func TestForgetReachesEveryID(t *testing.T) {
	owner := ownerKeys("p0")
	terms := owner.Invite(1, Guest, 0)
	visitor := visitorOf(t, owner, terms)
	guest := guestOf(t, owner, terms)
	stop := owner.Ledger.AfterForget(guest.ID, func() {})

	if err := owner.Ledger.Forget(guest.Guest, []string{guest.Guest}); err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{guest.ID, visitor.ID, ID("other", guest.Guest), ID("other@00000000", guest.Guest)} {
		if !owner.Ledger.Forgotten(id) {
			t.Errorf("%s is not forgotten", id)
		}
	}
	if stop() {
		t.Error("the function of AfterForget was not started")
	}
	if len(owner.Ledger.Changed()) == 0 {
		t.Error("the change is not reported")
	}
}
