package accept

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"math"
	"net"
	"sync"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// The padding with which a link over a network opens, and the search for the cause if it does not arrive. A stopped peer,
// a slow line and a firewall that cuts off a connection all look like a wrong MTU. So that is named only after a test on a
// further connection, on which the other end echoes what it receives.

const (
	// paddingBytes fills a jumbo frame, and fits the first window of TCP.
	paddingBytes = 10 << 10
	// smallBytes fits one packet at the smallest MTU of IPv6.
	smallBytes = 1 << 10
	// lateTime is the least time after which padding is overdue.
	lateTime = time.Second

	// echoLane is the lane number of the test. No ring has it.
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
		_, err := conn.Write(noise(paddingBytes))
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

// noise returns random bytes. A tunnel could compress zeros into a small packet.
func noise(bytes int) []byte {
	b := make([]byte, bytes)
	rand.Read(b) // which never fails
	return b
}

// receivePadding reads the padding, and tests the path while that is overdue.
func receivePadding(ctx context.Context, conn net.Conn, dialEcho func(context.Context) (net.Conn, error)) error {
	ctx, cancel := context.WithCancel(ctx)
	var test sync.WaitGroup
	isMTU := false
	test.Go(func() {
		select {
		case <-time.After(lateTime):
		case <-ctx.Done():
			return
		}
		if echo, err := dialEcho(ctx); err == nil {
			defer echo.Close()
			defer context.AfterFunc(ctx, func() { echo.Close() })()
			isMTU = losesOnlyLarge(echo)
		}
	})

	began := time.Now()
	n, err := io.ReadFull(conn, make([]byte, paddingBytes))
	waited := time.Since(began)
	cancel()
	test.Wait()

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

// losesOnlyLarge reports whether the bytes of the padding come back in small packets, and none of them in large ones.
func losesOnlyLarge(echo net.Conn) bool {
	began := time.Now()
	piece := noise(smallBytes)
	for sent := 0; sent <= paddingBytes; sent += smallBytes {
		if _, err := echo.Write(piece); err != nil {
			return false
		}
		if _, err := io.ReadFull(echo, piece); err != nil {
			return false
		}
	}

	echo.SetDeadline(time.Now().Add(max(lateTime, time.Since(began))))
	if _, err := echo.Write(noise(paddingBytes)); err != nil {
		return false
	}
	_, err := echo.Read(piece)
	return TimedOut(err)
}

// serveEcho is the other end of losesOnlyLarge.
func serveEcho(conn net.Conn) {
	conn.SetDeadline(time.Now().Add(HandshakeTime))
	_, _ = io.CopyN(conn, conn, 3*paddingBytes) // it ends when the dialer closes
}

// A stallError explains why a connection has opened, but not become a link.
type stallError string

func (e stallError) Error() string { return string(e) }

// Stalls marks the error for the layers above.
func (stallError) Stalls() {}
