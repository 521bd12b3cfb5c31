package relay

import (
	"context"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/membership/internal/hello"
)

// explainStall calls beginTLS, and tests the routes while that is overdue. If it then fails, the error names the cause.
func (n *Network) explainStall(ctx context.Context, routes []route, beginTLS func() error) error {
	stopTest := handshake.WatchStall(ctx, func(ctx context.Context) (net.Conn, error) {
		echo, _, err := n.dialFirst(ctx, routes, hello.Echo)
		return echo, err
	})

	began := time.Now()
	err := beginTLS()
	waited := time.Since(began)
	isMTU := stopTest()

	switch {
	case err == nil:
		return nil
	case isMTU:
		return stallError("it answers, but large packets are lost on the way: give the hosts an MTU that their switches and tunnels carry")
	case waited > helloTimeout/2: // the other end may have given up first
		return stallError(fmt.Sprintf("it answers, but TLS does not begin within %v (%v): "+
			"look for a stopped or overloaded peer, a congested line, or a firewall that drops open connections", waited.Round(time.Second), err))
	}
	return err
}

// serveEcho is the other end of that test. The deadline of the hello still holds.
func serveEcho(s *Stream) {
	_, _ = io.Copy(s, s) // it ends when the dialer closes
}

// A stallError explains why a peer has answered, but no kept connection has opened.
type stallError string

func (e stallError) Error() string { return string(e) }

// Stalls marks the error for the layers above.
func (stallError) Stalls() {}
