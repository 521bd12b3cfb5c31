package runs

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership"
)

// printedTicket runs "ringrun ticket", and returns what that has printed.
func printedTicket(t *testing.T, args ...string) membership.Ticket {
	t.Helper()
	out, err := os.Create(filepath.Join(t.TempDir(), "stdout"))
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	defer func(stdout *os.File) { os.Stdout = stdout }(os.Stdout)
	os.Stdout = out

	if err := TicketCommand().Run(t.Context(), append([]string{"ticket"}, args...)); err != nil {
		t.Fatal(err)
	}
	text, _ := os.ReadFile(out.Name())
	ticket, err := membership.ParseTicket(string(text))
	if err != nil {
		t.Fatal(err)
	}
	return ticket
}

// Promise: guests.
func TestOptionsBecomeTheTermsOfATicket(t *testing.T) {
	cred := Credential{Secret: []byte("the secret of this test")}
	t.Setenv("RINGRUN_SECRET", hex.EncodeToString(cred.Secret))
	t.Setenv("XDG_STATE_HOME", t.TempDir())

	status := elastic.Status{ID: "p0", Peers: []elastic.StatusPeer{{ID: "g@0123abcd", Addr: "127.0.0.2:1"}}}
	serve := func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(status) }
	node, err := membership.Start(t.Context(), membership.Config{ID: "p0", Run: cred.Run(), Secret: cred.Secret, Found: true, Control: http.HandlerFunc(serve)})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()

	for _, tt := range []struct {
		options string
		lasts   time.Duration
		terms   []byte // the role, and the uses in two bytes
	}{
		{"", 24 * time.Hour, []byte{'g', 0, 0}},
		{"-for 2h -uses 3", 2 * time.Hour, []byte{'g', 0, 3}},
		{"-owner", 24 * time.Hour, []byte{'o', 0, 0}},
	} {
		earliest := time.Now().Add(tt.lasts).Unix()
		ticket := printedTicket(t, append(strings.Fields(tt.options), node.Addr())...)
		latest := time.Now().Add(tt.lasts).Unix()

		if ticket.Until < earliest || ticket.Until > latest || !bytes.HasPrefix(ticket.Terms, tt.terms) {
			t.Errorf("%q: terms %x until %v, want %x for %v", tt.options, ticket.Terms, ticket.Expires, tt.terms, tt.lasts)
		}
		if !slices.Equal(ticket.Addrs, []string{node.Addr()}) {
			t.Errorf("%q: addresses %v, want only that of the owner's peer", tt.options, ticket.Addrs)
		}
	}
}
