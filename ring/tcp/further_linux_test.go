//go:build !386

package tcp

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A gossipStream is like a stream that the membership node has opened straight to a peer.
type gossipStream struct{ net.Conn }

func (s gossipStream) Way() (via string, back bool) { return "", false }
func (s gossipStream) NetConn() net.Conn            { return s.Conn }

type gossipPort struct{ net.Listener }

func (p gossipPort) Accept() (net.Conn, error) {
	c, err := p.Listener.Accept()
	return gossipStream{c}, err
}

// firewalled opens transports that reach each other only at the port of gossip.
func firewalled(t testing.TB, n int, change func(i int, cfg *Config)) []*Transport {
	ports := map[string]string{}
	ts := group(t, n, func(i int, cfg *Config) {
		cfg.Resolve = func(string) ([]string, error) { return nil, nil }
		cfg.Detour = func(ctx context.Context, peer string) (net.Conn, string, error) {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", ports[peer])
			return gossipStream{conn}, "", err
		}
		change(i, cfg)
	})
	for _, tr := range ts {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		ports[tr.cfg.ID] = ln.Addr().String()
		tr.Serve(gossipPort{ln})
	}
	return ts
}

// deliver sends a large frame over a link, and checks that it arrives.
func deliver(t *testing.T, from, to ring.Link, body []byte) {
	t.Helper()
	sent := make(chan error, 1)
	go func() { sent <- from.Send(ring.Header{Kind: ring.Data, Length: uint32(len(body))}, body) }()

	if _, err := to.Next(); err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(to); err != nil || !bytes.Equal(got, body) {
		t.Fatalf("%d bytes arrive, perhaps wrong ones, and then: %v", len(got), err)
	}
	if err := <-sent; err != nil {
		t.Fatal(err)
	}
}

// Further connections take the route of the first, and so need no other port.
func TestFurtherConnections(t *testing.T) {
	ringtest.CheckLeaks(t)
	body := randomBody(rand.New(rand.NewPCG(1, 2)), 2<<20)
	for name, open := range map[string]func(testing.TB, int, func(int, *Config)) []*Transport{
		"dialed": group, "called back": hidden, "at the port of gossip": firewalled,
	} {
		t.Run(name, func(t *testing.T) {
			ts := open(t, 2, several)
			from, to := join(t, ts[0], ts[1])
			first, _ := firstOfLink(to)
			var records uint64
			for ts[0].Connections()["p1"] < severalConnections {
				before := first.in.keys.Count()
				deliver(t, from, to, body)
				records = first.in.keys.Count() - before
			}

			// Alone, the first connection would carry a record for the header and eight for the body. Only the frame that
			// first uses a new connection is certain to be divided; later shares follow the measured speeds.
			if records >= 9 {
				t.Errorf("the first connection has carried %d records of a frame", records)
			}

			from.Close()
			if got := ts[0].Connections(); len(got) > 0 {
				t.Errorf("a closed link counts: %v", got)
			}
		})
	}
}

// A ring with a peer on another system than Linux works, with one connection for each link.
func TestOneEndHasNoFurtherConnections(t *testing.T) {
	ringtest.CheckLeaks(t)
	ts := group(t, 2, several)
	ts[1].plain = true
	rings := openRings(t, ts, time.Minute)

	body := make([]byte, 100<<10)
	for range 5 {
		sent := make(chan error, 1)
		go func() { sent <- rings[0].Lanes()[0].Send(ring.Header{}, body) }()
		lane := rings[1].Lanes()[0]
		_, err := lane.Next()
		if err == nil {
			_, err = io.ReadFull(lane, body)
		}
		if err := errors.Join(err, <-sent); err != nil {
			t.Fatal(err)
		}
	}
	if got := ts[0].Connections(); len(got) > 0 {
		t.Errorf("connections %v, want one", got)
	}
	if heard := rings[1].Heard(); len(heard) > 0 {
		t.Errorf("the request for connections was taken for the status %v", heard)
	}
}
