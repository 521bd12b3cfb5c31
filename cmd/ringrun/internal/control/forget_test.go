package control

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/membership"
)

// A guest that relays for the owner's peer could confirm its own removal, and stay.
//
// Promise: relays.
func TestOnlyTheOwnerConfirmsARemoval(t *testing.T) {
	cred := runs.Credential{Secret: []byte("the secret of this test")}
	start := func(secret []byte, join ...string) *membership.Node {
		agree := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
		n, err := membership.Start(t.Context(), membership.Config{Run: cred.Run(), Secret: secret, Found: join == nil, Join: join, Control: agree})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { n.Close() })
		return n
	}

	owner := start(cred.Secret)
	ticket, _ := membership.Invite(cred.Secret, cred.Run(), []string{owner.Addr()}, membership.Invitation{Expires: time.Now().Add(time.Hour)})
	secret, _, err := ticket.Redeem(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	guest := start(secret, owner.Addr())
	name := membership.GuestOf(guest.ID())

	client := runs.ClientOf(cred)
	defer client.HTTP.CloseIdleConnections()
	if err := forgetAt(t.Context(), client, owner.Addr(), name); err != nil {
		t.Errorf("at the owner's peer: %v", err)
	}
	if err := forgetAt(t.Context(), client, guest.Addr(), name); err == nil || !strings.Contains(err.Error(), "instead of the owner's peer") {
		t.Errorf("at the guest's peer: %v, want a refusal", err)
	}
}
