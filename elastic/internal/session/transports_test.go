package session

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/membership"
)

func TestAddresses(t *testing.T) {
	if got := addresses(membership.Config{}, "10.0.0.1:7"); !slices.Equal(got, []string{"10.0.0.1:7"}) {
		t.Errorf("bound to one address, it is reached at %q", got)
	}
	if got := addresses(membership.Config{Advertise: "198.51.100.1:9"}, "[::]:7"); !slices.Equal(got, []string{"198.51.100.1:7"}) {
		t.Errorf("with an address to advertise, it is reached at %q", got)
	}
	got := addresses(membership.Config{}, "[::]:7")
	for _, s := range got {
		if a, err := netip.ParseAddrPort(s); err != nil || a.Addr().IsUnspecified() || a.Port() != 7 {
			t.Errorf("bound to all addresses, it is reached at %q", s)
		}
	}
	if len(got) == 0 || len(got) > maxAddresses {
		t.Errorf("bound to all addresses, it is reached at %q", got)
	}
}
