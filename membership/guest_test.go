package membership

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/trust"
)

// invite makes a ticket for an hour.
func (w *world) invite(uses int, at ...*Node) Ticket {
	w.Helper()
	var addrs []string
	for _, n := range at {
		addrs = append(addrs, n.Addr())
	}
	t, err := Invite([]byte(testSecret), "run", addrs, Invitation{Expires: time.Now().Add(time.Hour), Uses: uses})
	if err != nil {
		w.Fatal(err)
	}
	return t
}

// redeem is Ticket.Redeem at one peer, in either world.
func (w *world) redeem(t Ticket, at *Node) ([]byte, error) {
	c, err := at.gossip.port.Dial(w.ctx, at.Addr())
	if err != nil {
		return nil, err
	}
	defer c.Close()
	terms, _ := trust.ParseTerms(t.Until, t.Terms)
	return hello.Redeem(c, t.Run, t.Key, t.Until, trust.NewHolder(terms, false))
}

// guest starts the peers of a new guest.
func (w *world) guest(through *Node, ids ...string) (peers []*Node) {
	w.Helper()
	secret, err := w.redeem(w.invite(1, through), through)
	if err != nil {
		w.Fatal(err)
	}
	for _, id := range ids {
		peers = append(peers, w.start(Config{ID: id, Secret: secret}, through))
	}
	return peers
}

// A guest leaves the view even if it is the majority, hears why, and is let in by no member, old or new.
//
// Promise: guests.
func TestForgetGuest(t *testing.T) {
	for _, tt := range []struct{ owners, friends, peers int }{{1, 0, 1}, {1, 0, 3}, {2, 1, 1}, {1, 1, 4}, {6, 2, 3}} {
		inMemory(t, func(w *world) {
			names := func(prefix string, n int) (ids []string) {
				for i := range n {
					ids = append(ids, fmt.Sprint(prefix, i))
				}
				return ids
			}
			stay := w.group(names("p", tt.owners)...)
			owner := stay[0]
			stay = append(stay, w.guest(owner, names("friend", tt.friends)...)...)
			bad := w.guest(owner, names("bad", tt.peers)...)
			w.see(len(stay)+len(bad), slices.Concat(stay, bad)...)
			name := GuestOf(bad[0].ID())
			if err := bad[0].Forget(w.ctx, name); err == nil {
				w.Error("a guest may forget")
			}
			if err := owner.Forget(w.ctx, name); err != nil {
				w.Fatal(err)
			}
			w.see(len(stay), stay...)
			for _, n := range bad {
				var err error
				for v := (View{}); err == nil; {
					v, err = n.Next(w.ctx, v.Epoch)
				}
				if !errors.Is(err, ErrForgotten) && !errors.Is(err, ErrExcluded) { // then it hears why when it joins again
					w.Errorf("%+v: %s: %v", tt, n.ID(), err)
				}
			}
			late := w.start(Config{ID: "late"}, stay[len(stay)-1])
			v := w.see(len(stay)+1, late)
			for _, through := range append(stay, late) {
				if _, err := Start(w.ctx, w.config(Config{Secret: bad[0].cfg.Secret}, through)); !errors.Is(err, ErrForgotten) {
					w.Errorf("%+v: back through %s: %v", tt, through.ID(), err)
				}
			}
			w.stays(late, v, 10*time.Second)
		})
	}
}

// A guest that has vanished with the quorum makes the owner pause, until the owner forgets it.
func TestForgetEndsAPause(t *testing.T) {
	inMemory(t, func(w *world) {
		owner := w.start(Config{ID: "p0", Reach: w.reach})
		secret, err := w.redeem(w.invite(1, owner), owner)
		if err != nil {
			w.Fatal(err)
		}
		a := w.start(Config{ID: "a", Secret: secret, Reach: w.reach}, owner)
		w.start(Config{ID: "b", Secret: secret, Reach: w.reach}, owner)
		v := w.see(3, owner)
		w.apart.Store(true)
		owner.Renew(v.Epoch)
		w.stays(owner, v, time.Minute)
		if err := owner.Forget(w.ctx, GuestOf(a.ID())); err != nil {
			w.Fatal(err)
		}
		w.see(1, owner)
	})
}

// Neither by saying that the run has ended, nor by a leave in another's name, does a guest end anybody's part.
//
// Promise: guests.
func TestGuestEndsNothing(t *testing.T) {
	inMemory(t, func(w *world) {
		owners := w.group("p0", "p1")
		guest, other := w.guest(owners[0], "g")[0], w.guest(owners[0], "h")[0]
		v := w.see(4, owners[0], owners[1], guest, other)
		leave := consensus.Message{Kind: "leave", Group: v.Group, From: "p1", Addr: owners[1].Addr(), Epoch: v.Epoch + 1}
		guest.gossip.send(owners[0].Addr(), leave.Encode())
		w.stays(owners[0], v, 5*time.Second)

		guest.Finish(End{Group: v.Group, Epoch: v.Epoch + 7, Steps: 1})
		if v = w.see(3, owners[0], owners[1], other); v.Rank(guest.ID()) >= 0 {
			w.Errorf("view %v", v)
		}
		owners[0].Finish(End{Group: v.Group, Epoch: v.Epoch, Steps: 2})
		if _, err := other.Next(w.ctx, v.Epoch); !errors.As(err, new(*EndedError)) {
			w.Errorf("after the owner's end: %v", err)
		}
	})
}

// A ticket for one is shown to all peers at once.
func TestOneUse(t *testing.T) {
	inMemory(t, func(w *world) {
		owners := w.group("p0", "p1", "p2")
		for range 5 {
			ticket, errs := w.invite(1, owners...), make([]error, 2*len(owners))
			var asking sync.WaitGroup
			for i := range errs {
				asking.Go(func() { _, errs[i] = w.redeem(ticket, owners[i/2]) })
			}
			asking.Wait()
			if in := slices.DeleteFunc(errs, func(err error) bool { return errors.Is(err, trust.ErrUsed) }); len(in) != 1 || in[0] != nil {
				w.Fatalf("not refused as used: %v, want one that gets in", in)
			}
		}
	})
}

// A new run with the same secret knows what the last one did, also after a write that was cut short.
func TestLedgerFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "ledger")
	if err := os.WriteFile(file, []byte("AAAA"), 0o600); err != nil {
		t.Fatal(err)
	}
	inMemory(t, func(w *world) {
		first := w.start(Config{ID: "p0", Guests: Guests{Ledger: file}})
		used := w.invite(1, first)
		if _, err := w.redeem(used, first); err != nil {
			w.Fatal(err)
		}
		bad := w.guest(first, "bad")[0]
		if err := first.Forget(w.ctx, GuestOf(bad.ID())); err != nil {
			w.Fatal(err)
		}
		first.Close()
		bad.Close()

		next := w.start(Config{ID: "p1", Guests: Guests{Ledger: file}})
		if _, err := w.redeem(used, next); !errors.Is(err, trust.ErrUsed) {
			w.Errorf("the used ticket: %v", err)
		}
		if _, err := Start(w.ctx, w.config(Config{Secret: bad.cfg.Secret}, next)); !errors.Is(err, ErrForgotten) {
			w.Errorf("the guest: %v", err)
		}
		if _, err := Start(w.ctx, w.config(Config{Guests: Guests{Ledger: filepath.Dir(file)}})); err == nil || !strings.Contains(err.Error(), filepath.Dir(file)) {
			w.Errorf("with a ledger that cannot be read: %v", err)
		}
	})
}

// Promise: guests.
func TestWhoMayControl(t *testing.T) {
	w := onMachine(t)
	serving := func(cfg Config, through ...*Node) *Node {
		cfg.Control, cfg.Guests.Requests = http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), []string{"GET /open", "POST /open"}
		return w.start(cfg, through...)
	}
	owner := serving(Config{ID: "p0"})
	ticket := w.invite(2, owner)
	secrets := map[string][]byte{"owner": []byte(testSecret)}
	for _, who := range []string{"visitor", "guest", "other"} {
		redeem := ticket.Redeem
		if who == "visitor" {
			redeem = ticket.Visit
		}
		var err error
		if secrets[who], _, err = redeem(w.ctx); err != nil {
			t.Fatal(err)
		}
	}
	guest := serving(Config{ID: "g", Secret: secrets["guest"]}, owner)
	w.see(2, owner)
	may := func(who string) (all string) {
		client, err := ControlClient(secrets[who], "run")
		if err != nil {
			t.Fatal(err)
		}
		defer client.CloseIdleConnections()
		for _, at := range []*Node{owner, guest} {
			for _, request := range [][2]string{{"GET", "/open"}, {"POST", "/open"}, {"GET", "/logs"}, {"GET", "/open/../logs"}} {
				r, _ := http.NewRequestWithContext(w.ctx, request[0], "http://"+at.Addr()+request[1], nil)
				resp, err := client.Do(r)
				if err != nil {
					all += "!"
					continue
				}
				io.Copy(io.Discard, resp.Body)
				resp.Body.Close()
				all += map[int]string{http.StatusOK: "y", http.StatusForbidden: "n"}[resp.StatusCode]
			}
		}
		return all
	}
	for who, want := range map[string]string{"owner": "yyyyyyyy", "guest": "yynnyyyy", "other": "yynnyynn", "visitor": "ynnnynnn"} {
		if got := may(who); got != want {
			t.Errorf("%s: %s, want %s", who, got, want)
		}
	}
	if _, err := Invite(secrets["guest"], "run", ticket.Addrs, Invitation{}); err == nil {
		t.Error("a guest invites")
	}
	if err := owner.Forget(w.ctx, CredentialOf(secrets["other"]).Guest); err != nil {
		t.Fatal(err)
	}
	for who, want := range map[string]string{"guest": "yynnyyyy", "other": "!!!!!!!!", "visitor": "!!!!!!!!"} {
		if got := may(who); got != want {
			t.Errorf("%s, after the other is forgotten: %s, want %s", who, got, want)
		}
	}
}

// The peer that forgets a guest need not be the one that has taken its ticket, however soon it is asked.
//
// Promise: guests.
func TestForgetAtAnotherPeer(t *testing.T) {
	inMemory(t, func(w *world) {
		owners := w.group("p0", "p1", "p2")
		ticket := w.invite(0, owners...)
		secret, err := w.redeem(ticket, owners[0])
		spare, err2 := w.redeem(ticket, owners[2])
		if err := errors.Join(err, err2, owners[1].Forget(w.ctx, CredentialOf(secret).Guest)); err != nil {
			w.Fatal(err)
		}
		for _, at := range owners {
			if _, err := w.redeem(ticket, at); !errors.Is(err, trust.ErrVoid) {
				w.Errorf("the ticket at %s: %v", at.ID(), err)
			}
			if _, err := Start(w.ctx, w.config(Config{Secret: spare}, at)); !errors.Is(err, ErrForgotten) {
				w.Errorf("a spare credential at %s: %v", at.ID(), err)
			}
		}
	})
}

// What a peer sends to the owner does not go to a guest that answers at that address, as a relay could.
//
// Promise: relays.
func TestControlAnsweredByAnother(t *testing.T) {
	inMemory(t, func(w *world) {
		owners := w.group("p0", "p1")
		secret, err := w.redeem(w.invite(1, owners[0]), owners[0])
		if err != nil {
			w.Fatal(err)
		}
		owners[1].Close()
		serve := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { w.Error("the guest has got the request") })
		p, err := listen(w.config(Config{ID: "g", Secret: secret, Bind: owners[1].Addr(), Control: serve}).withDefaults())
		if err != nil {
			w.Fatal(err)
		}
		defer p.Shutdown()
		client, _ := owners[0].ControlClient()
		if _, err := client.Get("http://" + owners[1].Addr() + "/box"); err == nil || !strings.Contains(err.Error(), ", answers at") {
			w.Error(err)
		}
	})
}
