package accept

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"math"
	"net"
	"time"

	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/ring"
)

// The padding with which a link over a network opens, and the search for the cause if it does not arrive.

const (
	// paddingBytes fills a jumbo frame, and fits the first window of TCP.
	paddingBytes = 10 << 10
	// lateTime is the least wait for the padding that counts as a stall.
	lateTime = time.Second

	// echoLane is the lane number of the connection for handshake.WatchStall. No ring has it.
	echoLane = math.MaxUint16
)

// EchoEdge returns the edge under which to open a connection that the other end of e echoes.
func EchoEdge(e ring.Edge) ring.Edge {
	e.Lane = echoLane
	return e
}

// AgreeOverNetwork is Agree, but also sends padding in both directions, without a further round trip. So no link opens on
// a path that loses large packets. dialEcho opens a connection for EchoEdge, and is called only if the padding is overdue.
func AgreeOverNetwork(ctx context.Context, conn net.Conn, dialed bool, dialEcho func(context.Context) (net.Conn, error)) error {
	send := func() error {
		padding := make([]byte, paddingBytes)
		rand.Read(padding) // which never fails; a tunnel could compress zeros into a small packet
		_, err := conn.Write(padding)
		return err
	}
	receive := func() error { return receivePadding(ctx, conn, dialEcho) }

	// Going comes before the dialer waits for padding. Both ends know then that small packets arrive.
	steps := []func() error{
		func() error { return messages.Write(conn, Welcome, nil) }, send,
		func() error { return Expect(conn, Going) }, receive,
	}
	if dialed {
		steps = []func() error{
			func() error { return Expect(conn, Welcome) },
			func() error { return messages.Write(conn, Going, nil) }, receive, send,
		}
	}

	return Within(ctx, conn, func() error {
		for _, step := range steps {
			if err := step(); err != nil {
				return err
			}
		}
		return nil
	})
}

// receivePadding reads the padding, and tests the path while that is overdue.
func receivePadding(ctx context.Context, conn net.Conn, dialEcho func(context.Context) (net.Conn, error)) error {
	stopTest := handshake.WatchStall(ctx, dialEcho)
	began := time.Now()
	n, err := io.ReadFull(conn, make([]byte, paddingBytes))
	waited := time.Since(began)
	isMTU := stopTest()

	switch {
	case err == nil:
		return nil
	case isMTU:
		return stallError("they connect, but large packets are lost on the way: give the hosts an MTU that their switches and tunnels carry")
	case TimedOut(err) && waited >= lateTime:
		return stallError(fmt.Sprintf("they connect, but only %d of the first %d bytes arrive within %v: "+
			"look for a stopped or overloaded peer, a congested line, or a firewall that drops open connections", n, paddingBytes, waited.Round(time.Second)))
	}
	return err
}

// serveEcho is the other end of that test.
func serveEcho(conn net.Conn) {
	conn.SetDeadline(time.Now().Add(HandshakeTime))
	_, _ = io.Copy(conn, conn) // it ends when the dialer closes
}

// A stallError explains why a connection has opened, but not become a link.
type stallError string

func (e stallError) Error() string { return string(e) }

// Stalls marks the error for the layers above.
func (stallError) Stalls() {}
