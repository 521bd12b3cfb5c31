package membership

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/relay"
	"github.com/ringrun/ringrun/membership/internal/trust"
)

// The control endpoint, through which launchers and tools talk to a running peer: HTTP over TLS on
// the peer's gossip port. The client's certificate says whether it is the owner or a guest.

// ControlClient returns an HTTP client for the Config.Control handlers of a run's peers. URLs have
// the form http://HOST:PORT/…, with a peer's address; the connection uses TLS all the same.
// Errors explain why the process at that address is not a peer of the run. A request that a guest
// may not make has the status 403.
func ControlClient(secret []byte, run string) (*http.Client, error) {
	if err := checkSecret(secret); err != nil {
		return nil, err
	}
	self := hello.New(run, "control", secret)
	t, err := self.TLS()
	if err != nil {
		return nil, err
	}
	return controlClient(t, relay.NewClient(self).Dial), nil
}

// ControlClient is the function of that name for a peer of the run: its requests take the node's own routes,
// tunnels and relays among them. All calls return the same client, whose connections end with the node.
func (n *Node) ControlClient() (*http.Client, error) { return n.control() }

func (n *Node) newControlClient() (*http.Client, error) {
	network := n.gossip.port.relay
	t, err := network.TLS()
	if err != nil {
		return nil, err
	}
	return controlClient(t, func(ctx context.Context, addr string, kind byte) (net.Conn, hello.Welcome, error) {
		s, w, err := network.Dial(ctx, addr, kind)
		if err != nil {
			return nil, w, err
		}
		if !n.mayAnswer(w.ID, addr) {
			s.Close()
			return nil, w, fmt.Errorf("a different peer, %q, answers at %s", w.ID, addr)
		}
		return s, w, nil
	}), nil
}

// mayAnswer reports whether a peer may get a request that is sent to an address. A guest that relays could answer in
// the place of another, so it must be the member there, once this peer has a view.
func (n *Node) mayAnswer(id, addr string) bool {
	guest, all := GuestOf(id), n.members()
	there := slices.ContainsFunc(all, func(p Peer) bool { return p.Addr == addr && GuestOf(p.ID) == guest })
	return !n.Forgotten(id) && (guest == "" || there || len(all) == 0)
}

func controlClient(t *tls.Config, open func(ctx context.Context, addr string, kind byte) (net.Conn, hello.Welcome, error)) *http.Client {
	dial := func(ctx context.Context, _, addr string) (net.Conn, error) {
		opening, cancel := context.WithTimeout(ctx, helloTimeout) // net/http keeps dialing after a request is cancelled
		defer cancel()
		conn, w, err := open(opening, addr, hello.Control)
		if err != nil {
			return nil, err
		}

		// Otherwise net/http's reader would shake hands without a limit, and its writer wait for that on a mutex.
		securing, cancel := context.WithTimeout(ctx, controlTimeout)
		defer cancel()
		secured := tls.Client(conn, trust.Expect(t, w.ID))
		if err := secured.HandshakeContext(securing); err != nil {
			conn.Close()
			return nil, err
		}
		return secured, nil
	}
	return &http.Client{Transport: &http.Transport{DialContext: dial, IdleConnTimeout: controlTimeout / 2, DisableCompression: true}}
}

const (
	// control is the name of the service behind Config.Control. Node.Listen refuses it.
	control = ""

	controlTimeout = 10 * time.Second // for reading a request's header, and for idle connections
)

// serveControl serves Config.Control until the port is shut down.
func (p *port) serveControl(cfg Config) error {
	t, err := p.relay.TLS()
	if err != nil {
		return err
	}
	server := &http.Server{
		Handler: p.guard(cfg.Control, cfg.Guests.Requests), ReadHeaderTimeout: controlTimeout, IdleTimeout: controlTimeout,
		ErrorLog: zap.NewStdLog(cfg.Logger.Named("control")),
	}
	l := p.listenTo(control)
	p.wg.Go(func() {
		server.Serve(tls.NewListener(l, t)) // returns when the port shuts down
		server.Close()
	})
	return nil
}

// guard passes on the requests of the owner and of this peer's own guest, and those of other guests that are listed.
func (p *port) guard(h http.Handler, listed []string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		by, err := p.self.OtherEnd(*r.TLS)
		if err == nil {
			err = p.self.Admits(by)
		}
		request := r.Method + " " + r.URL.Path
		switch guest := GuestOf(by.ID); {
		case err != nil, guest == "", guest == p.self.Guest && by.Until == 0:
		case !slices.Contains(listed, request), by.Until != 0 && r.Method != http.MethodGet:
			err = fmt.Errorf("only the owner of the run may do that, not a guest (%s)", request)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer p.self.Ledger.AfterForget(by.ID, cancel)()
		h.ServeHTTP(w, r.WithContext(ctx))
	})
}

// TLS returns the configuration for either end of a mutual TLS connection within a run. It has a new key, which the
// run certifies for the ID, and accepts exactly such keys, those of guests included. The other end's ID is the common
// name in its certificate. No clock is consulted, since it may be wrong.
func TLS(secret []byte, run, id string) (*tls.Config, error) {
	if err := checkSecret(secret); err != nil {
		return nil, err
	}
	return trust.NewKeys(trust.Parse(secret, run), id).TLS()
}

func checkSecret(secret []byte) error {
	if len(secret) < minSecret {
		return fmt.Errorf("membership: secret of %d bytes, at least %d are needed", len(secret), minSecret)
	}
	return nil
}
