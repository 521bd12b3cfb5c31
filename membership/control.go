package membership

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"time"

	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/relay"
	"go.uber.org/zap"
)

const (
	// control is the service, with a name that no other has, of who asks how the run goes.
	control = ""

	controlTimeout = 10 * time.Second // for the head of a request, and between two
)

// serveControl answers those who know the secret but are no peers: a launcher, say. They reach
// this peer at its one port, say hello, and talk HTTP over TLS.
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
		server.Serve(tls.NewListener(l, t)) // until this peer ends
		server.Close()
	})
	return nil
}

// ControlClient returns a client for the Config.Control of the peers of a run.
// URLs have the form http://HOST:PORT/…, with the address of a peer. Errors name
// what is wrong with who answers there.
func ControlClient(secret []byte, run string) (*http.Client, error) {
	const id = "control"
	t, err := TLS(secret, run, id)
	if err != nil {
		return nil, err
	}
	c := relay.NewClient(hello.New(run, id, secret))
	dial := func(ctx context.Context, _, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, helloTimeout) // http dials on when the request has been given up
		defer cancel()
		conn, err := c.Dial(ctx, addr, hello.Control)
		if err != nil {
			return nil, err
		}
		return tls.Client(conn, t), nil
	}
	return &http.Client{Transport: &http.Transport{DialContext: dial, IdleConnTimeout: controlTimeout / 2, DisableCompression: true}}, nil
}
