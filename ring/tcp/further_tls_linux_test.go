//go:build !386

package tcp

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/accept"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// laneOpenings returns the openings of a further connection, for a link that is encrypted or not.
func laneOpenings(isLinkEncrypted bool) []opening {
	openings := []opening{
		{name: "dials", connects: true},
		{name: "accepts"},
		{name: "calls back", connects: true, isCallback: true},
		{name: "is called back", isCallback: true},
	}

	e := accept.Further(linkEdge, 1)
	for i, o := range openings {
		openings[i].edge = e
		openings[i].open = func(ctx context.Context, p0 *Transport, addr string) (ring.Link, error) {
			origin := peerConn{Conn: &accept.Conn{Encrypted: isLinkEncrypted}, dialed: o.connects, path: Path{Addr: addr}}
			isDialer := o.connects != o.isCallback
			return p0.connectFurther(ctx, origin, e, isDialer)
		}
	}
	return openings
}

// A lane takes its keys from a TLS session of its own, and renews them.
//
// Promise: encryption.
func TestReferencePeerOnLanes(t *testing.T) {
	ringtest.CheckLeaks(t)
	for _, o := range laneOpenings(true) {
		t.Run(o.name, func(t *testing.T) { checkAgainstReference(t, o, group(t, 1, always)[0]) })
	}
}

// A lane is refused for the same reasons as a first connection.
//
// Promise: encryption.
func TestTLSRefusalsOfLanes(t *testing.T) { checkTLSRefusals(t, laneOpenings(true)) }

// On its own host the transport leaves encryption to the other end. That end must make the same choice for a lane as for
// its link.
//
// Promise: encryption.
func TestLaneIsEncryptedAsItsLink(t *testing.T) {
	ringtest.CheckLeaks(t)
	for _, tt := range []struct {
		isLinkEncrypted bool
		lane            accept.Privacy
		want            error
	}{
		{true, accept.Always, nil},
		{true, accept.Either, errOtherEncryption},
		{true, accept.Never, errOtherEncryption},
		{false, accept.Always, errOtherEncryption},
		{false, accept.Either, nil},
	} {
		for _, o := range laneOpenings(tt.isLinkEncrypted) {
			t.Run(fmt.Sprintf("encrypted=%v/privacy=%d/%s", tt.isLinkEncrypted, tt.lane, o.name), func(t *testing.T) {
				p0 := group(t, 1, func(_ int, cfg *Config) { cfg.TLS = testTLS() })[0]
				m := meet(t, o, p0, tt.lane)
				if m.conn.Encrypted {
					// Only the verdict of the transport counts.
					_, _ = startReference(m.conn, referenceTLS(m.conn.Name, testTLS().Certificates), !o.connects)
				}

				if err := m.outcome(); !errors.Is(err, tt.want) {
					t.Errorf("error %v, want %v", err, tt.want)
				}
			})
		}
	}
}

// Between two transports, both ends verify the certificate of every connection, whatever its route.
//
// Promise: encryption.
func TestEveryLaneIsVerified(t *testing.T) {
	ringtest.CheckLeaks(t)
	body := make([]byte, 1<<20)
	for name, open := range map[string]func(testing.TB, int, func(int, *Config)) []*Transport{
		"dialed": group, "called back": hidden, "at the port of gossip": firewalled,
	} {
		t.Run(name, func(t *testing.T) {
			var verified [2]atomic.Int32
			ts := open(t, 2, func(i int, cfg *Config) {
				several(i, cfg)
				cfg.Verify = countCalls(&verified[i])
			})

			from, to := join(t, ts[0], ts[1])
			for ts[0].Connections()["p1"] < severalConnections {
				deliver(t, from, to, body)
			}
			for i := range verified {
				if got := verified[i].Load(); got != severalConnections {
					t.Errorf("p%d has verified %d certificates for %d connections", i, got, severalConnections)
				}
			}
		})
	}
}
