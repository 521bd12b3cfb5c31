package membership

import (
	"bytes"
	"encoding/base64"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/trust"
)

// TestForgetClosesStreams has a guest that does not know that it is forgotten, and so closes nothing itself.
//
// Promise: guests.
func TestForgetClosesStreams(t *testing.T) {
	inMemory(t, func(w *world) {
		owner := w.start(Config{ID: "p0"})
		secret := w.credential(owner, false)
		guest := w.port(Config{ID: "g", Secret: secret})

		toOwner, _, err := guest.relay.Dial(w.ctx, owner.Addr(), hello.Hold)
		if err != nil {
			w.Fatal(err)
		}
		toGuest, _, err := owner.gossip.port.relay.Dial(w.ctx, guest.relay.Addr().String(), hello.Hold)
		if err != nil {
			w.Fatal(err)
		}
		if !staysOpen(toOwner) || !staysOpen(toGuest) {
			w.Fatal("a stream ends too early")
		}

		w.forget(owner, secret)
		if staysOpen(toOwner) {
			w.Error("the stream that the guest has opened stays open")
		}
		if staysOpen(toGuest) {
			w.Error("the stream that the owner has opened stays open")
		}
	})
}

// TestLedgerSpreadsByGossip enters a revocation at one peer, as if the others had not answered Forget.
//
// Promise: guests.
func TestLedgerSpreadsByGossip(t *testing.T) {
	inMemory(t, func(w *world) {
		owners := w.group("p0", "p1")
		guest := CredentialOf(w.credential(owners[0], false))
		if err := owners[0].ledger().Forget(guest.Guest, nil); err != nil {
			w.Fatal(err)
		}

		time.Sleep(20 * time.Second) // of virtual time, for several exchanges of state
		if !owners[1].Forgotten(guest.ID("g")) {
			w.Error("p1 has not learned that the guest is forgotten")
		}
	})
}

// TestForgetExchangesLedgers has a second credential from the ticket, of which only another peer knows.
//
// Promise: guests.
func TestForgetExchangesLedgers(t *testing.T) {
	inMemory(t, func(w *world) {
		owners := w.group("p0", "p1")
		ticket := w.invite(0, owners...)
		secret, err := w.redeem(ticket, owners[0])
		if err != nil {
			w.Fatal(err)
		}

		owners[1].gossip.port.self.Compare.Store(nil)
		spare, err := w.redeem(ticket, owners[1])
		if err != nil {
			w.Fatal(err)
		}

		w.forget(owners[0], secret)
		if !owners[0].Forgotten(CredentialOf(spare).ID("g")) {
			w.Error("the guest can come back with its second credential")
		}
		if !owners[1].Forgotten(CredentialOf(secret).ID("g")) {
			w.Error("Forget returns before p1 knows")
		}
	})
}

func TestLedgerOnAStreamIsBounded(t *testing.T) {
	inMemory(t, func(w *world) {
		stream := bytes.NewReader(make([]byte, maxLedger+1))
		err := w.port(Config{ID: "p0"}).readLedger(io.MultiReader(bytes.NewReader([]byte{255, 255, 255, 255}), stream))
		if err == nil || stream.Len() == 0 {
			w.Errorf("error %v, with %d bytes unread; want an error before the end", err, stream.Len())
		}
	})
}

// Several runs may share the file.
func TestLedgerFileIsPrivateAndSurvivesOtherLines(t *testing.T) {
	file := filepath.Join(t.TempDir(), "ledger")
	inMemory(t, func(w *world) {
		owner := w.start(Config{ID: "p0", Guests: Guests{Ledger: file}})
		secret := w.credential(owner, false)
		w.forget(owner, secret)
		owner.Close()

		info, err := os.Stat(file)
		if err != nil {
			w.Fatal(err)
		}
		if info.Mode().Perm() != 0o600 && runtime.GOOS != "windows" {
			w.Errorf("mode %v, want 0600", info.Mode())
		}

		text, _ := os.ReadFile(file)
		foreign := base64.StdEncoding.AppendEncode([]byte("?\n"), make([]byte, trust.EntryBytes))
		if err := os.WriteFile(file, append(foreign, text...), 0o600); err != nil {
			w.Fatal(err)
		}
		next := w.port(Config{ID: "p1", Guests: Guests{Ledger: file}})
		if !next.self.Ledger.Forgotten(CredentialOf(secret).ID("g")) {
			w.Error("lines of another run hide a revocation")
		}
	})
}
