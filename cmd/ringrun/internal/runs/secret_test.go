package runs

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/membership"
)

func TestTicketNamesManyHosts(t *testing.T) {
	got := byHost([]string{"a:1", "a:2", "a:3", "b:1", "[fe80::1]:1", "b:2"})
	if want := []string{"a:1", "b:1", "[fe80::1]:1", "a:2", "a:3", "b:2"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestReadPastedTicket(t *testing.T) {
	s := membership.Ticket{Run: "run", Addrs: []string{"192.0.2.1:7000"}, Key: make([]byte, 32)}.String()
	pasted := "Hi, try: " + strings.ReplaceAll(s, "-", "\u2011\n") + " ./prog"
	if got, err := ReadTicket(pasted); err != nil || got == nil || got.String() != s {
		t.Errorf("%v, %v", got, err)
	}
	altered := strings.Replace(pasted, "QUFB", "QUFC", 1)
	if _, err := ReadTicket(altered); !errors.Is(err, membership.ErrTicket) {
		t.Errorf("altered: %v", err)
	}
	if _, err := scanTicket(strings.NewReader(altered)); err == nil || !strings.Contains(err.Error(), "changed") {
		t.Errorf("altered, on standard input: %v", err)
	}
}
