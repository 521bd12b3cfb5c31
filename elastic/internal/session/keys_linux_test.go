package session

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/shm"
	"github.com/ringrun/ringrun/ring/tcp"
)

// A link between the owner's peers may lack TLS. Then only its key keeps a guest from posing as one of them.
//
// Promise: guests.
func TestOwnersLinksNeedTheOwnersKey(t *testing.T) {
	secret := []byte("sixteen bytes or more")
	own, shared := membership.LinkKeys(secret, "test")
	owner := open(t, 2)[0]
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	type way struct {
		acceptor ring.Transport
		listen   func(key []byte) (ring.Transport, error)
	}
	ways := map[string]way{"tcp": {owner.tcp, func(key []byte) (ring.Transport, error) {
		return tcp.Listen(tcp.Config{ID: "p1", Run: "test", Secret: key, Bind: "127.0.0.1:0", Resolve: owner.book.tcp})
	}}}
	if owner.shm != nil {
		ways["shm"] = way{owner.shm, func(key []byte) (ring.Transport, error) {
			return shm.Listen(shm.Config{ID: "p1", Run: "test", Secret: key, Resolve: owner.book.shm})
		}}
	}

	for name, by := range ways {
		for i, key := range [][]byte{own, shared} {
			dialer, err := by.listen(key)
			if err != nil {
				t.Fatal(err)
			}
			defer dialer.Close()

			if err := link(ctx, dialer, by.acceptor, uint64(i)); (err == nil) != (i == 0) || ctx.Err() != nil {
				t.Errorf("%s with the key of %s: %v", name, []string{"the owner", "all members"}[i], err)
			}
		}
	}
}

// link opens a link from p1 to p0 and closes it again. It returns the dialer's error.
func link(ctx context.Context, dialer, acceptor ring.Transport, epoch uint64) error {
	var accepting sync.WaitGroup
	defer accepting.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	accepting.Go(func() {
		if l, err := acceptor.Accept(ctx, ring.Edge{Self: "p0", Peer: "p1", Epoch: epoch}); err == nil {
			<-ctx.Done()
			l.Close()
		}
	})
	l, err := dialer.Dial(ctx, ring.Edge{Self: "p1", Peer: "p0", Epoch: epoch})
	if err == nil {
		l.Close()
	}
	return err
}

// Promise: encryption.
func TestTicketOverridesTLSNever(t *testing.T) {
	n := startNode(t)
	secret := []byte("sixteen bytes or more")
	redeem := func(isOwner bool) []byte {
		ticket, err := membership.Invite(secret, "test", []string{n.Addr()}, membership.Invitation{Expires: time.Now().Add(time.Hour), Owner: isOwner})
		if err != nil {
			t.Fatal(err)
		}
		credential, _, err := ticket.Redeem(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return credential
	}

	for _, tt := range []struct {
		who, option string
		secret      []byte
		want        tcp.Privacy
	}{
		{"the owner", "auto", secret, tcp.BetweenHosts},
		{"the owner", "always", secret, tcp.Always},
		{"the owner", "never", secret, tcp.OnRequest},
		{"a guest", "never", redeem(false), tcp.BetweenHosts},
		{"an owner by a ticket", "never", redeem(true), tcp.BetweenHosts},
	} {
		cfg := Config{TLS: tt.option, Membership: membership.Config{Secret: tt.secret}}
		if got := cfg.privacy(); got != tt.want {
			t.Errorf("%s with -tls %s: privacy %v, want %v", tt.who, tt.option, got, tt.want)
		}
	}
}
