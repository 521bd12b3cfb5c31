package membership

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"time"

	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/relay"
	"go.uber.org/zap"
)

// The control endpoint, through which launchers and tools talk to a running peer: HTTP over TLS on
// the peer's gossip port. The TLS configuration is derived from the secret of the run.

// ControlClient returns an HTTP client for the Config.Control handlers of a run's peers. URLs have
// the form http://HOST:PORT/…, with a peer's address; the connection uses TLS all the same.
// Errors explain why the process at that address is not a peer of the run.
func ControlClient(secret []byte, run string) (*http.Client, error) {
	const id = "control"
	t, err := TLS(secret, run, id)
	if err != nil {
		return nil, err
	}
	return controlClient(t, relay.NewClient(hello.New(run, id, secret)).Dial), nil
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
	return controlClient(t, func(ctx context.Context, addr string, kind byte) (net.Conn, error) {
		s, _, err := network.Dial(ctx, addr, kind)
		return s, err
	}), nil
}

func controlClient(t *tls.Config, open func(ctx context.Context, addr string, kind byte) (net.Conn, error)) *http.Client {
	dial := func(ctx context.Context, _, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, helloTimeout) // net/http keeps dialing after a request is cancelled
		defer cancel()
		conn, err := open(ctx, addr, hello.Control)
		if err != nil {
			return nil, err
		}
		return tls.Client(conn, t), nil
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
	t, err := TLS(cfg.Secret, cfg.Run, cfg.ID)
	if err != nil {
		return err
	}
	server := &http.Server{
		Handler: cfg.Control, ReadHeaderTimeout: controlTimeout, IdleTimeout: controlTimeout,
		ErrorLog: zap.NewStdLog(cfg.Logger.Named("control")),
	}
	l := p.listenTo(control)
	p.wg.Go(func() {
		server.Serve(tls.NewListener(l, t)) // returns when the port shuts down
		server.Close()
	})
	return nil
}

// certName is the name in every certificate of a run: addresses prove nothing.
const certName = "ringrun"

// certTime is the fixed time at which certificates start, expire and are verified.
var certTime = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// TLS returns the configuration for either end of a mutual TLS connection within a run. The key of
// a certificate authority is derived from the secret and signs a fresh certificate, so exactly those
// who know the secret are accepted. Verification uses a fixed time instead of the clock, which may
// be wrong; expiry is not needed, since the secret ends with the run.
func TLS(secret []byte, run, id string) (*tls.Config, error) {
	if len(secret) < minSecret {
		return nil, fmt.Errorf("membership: secret of %d bytes, at least %d are needed", len(secret), minSecret)
	}
	authority := ed25519.NewKeyFromSeed(hello.DeriveKey(secret, "authority", run))
	root, err := certificate(certName+" "+run, nil, authority.Public(), authority)
	if err != nil {
		return nil, err
	}
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("membership: key: %w", err)
	}
	leaf, err := certificate(id, root, public, authority)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	pool.AddCert(root)
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{{Certificate: [][]byte{leaf.Raw}, PrivateKey: private, Leaf: leaf}},
		ServerName:   certName,
		RootCAs:      pool,
		ClientCAs:    pool,
		ClientAuth:   tls.RequireAndVerifyClientCert,
		Time:         func() time.Time { return certTime },
	}, nil
}

// certificate signs a public key. With a nil parent it returns the authority's own certificate.
func certificate(name string, parent *x509.Certificate, public any, authority ed25519.PrivateKey) (*x509.Certificate, error) {
	c := &x509.Certificate{
		SerialNumber:          new(big.Int).SetBytes(randomBytes(16)),
		Subject:               pkix.Name{CommonName: name},
		DNSNames:              []string{certName},
		NotBefore:             certTime,
		NotAfter:              certTime,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
	}
	if parent == nil {
		c.IsCA, c.KeyUsage, c.ExtKeyUsage, c.DNSNames = true, x509.KeyUsageCertSign, nil, nil
		parent = c
	}
	der, err := x509.CreateCertificate(rand.Reader, c, parent, public, authority)
	if err != nil {
		return nil, fmt.Errorf("membership: certificate: %w", err)
	}
	return x509.ParseCertificate(der)
}
