package session

import (
	"context"
	"strings"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"go.uber.org/zap"
)

// TestLinksVerifyTheKeyOfTheView checks that the transport of a session refuses a certificate of the run if the view has
// another key for its peer.
//
// Promise: relays.
func TestLinksVerifyTheKeyOfTheView(t *testing.T) {
	peers := map[string]meta{}
	book := &addressBook{}
	var ends []ring.Transport
	for _, id := range []string{"p0", "p1"} {
		cfg := Config{TLS: "always", Logger: zap.NewNop()}
		cfg.Membership = membership.Config{ID: id, Run: "test", Secret: []byte("sixteen bytes or more")}
		var m meta
		tr, err := listenTCP(cfg, book, &m, nil)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { tr.Close() })
		ends = append(ends, tr)
		peers[id] = m
	}
	peers["p0"] = meta{Key: "another key"}
	book.replace(peers)

	// The dialer's handshake ends first. Its link closes when the acceptor has decided.
	ctx, cancel := context.WithCancel(t.Context())
	var dialing sync.WaitGroup
	dialing.Go(func() {
		defer cancel()
		if l, err := ends[0].Dial(ctx, ring.Edge{Self: "p0", Peer: "p1", Epoch: 1}); err == nil {
			l.Next()
			l.Close()
		}
	})

	l, err := ends[1].Accept(ctx, ring.Edge{Self: "p1", Peer: "p0", Epoch: 1})
	if err == nil {
		l.Close()
	}
	dialing.Wait()
	if err == nil || !strings.Contains(err.Error(), "has the key of another peer") {
		t.Errorf("error %v, want a refusal of the key", err)
	}
}
