package relay

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/ringrun/ringrun/membership/internal/hello"
)

// The messages of TLS are the first ones of a kept connection that fill a packet, so its handshake stalls on a path with a
// wrong MTU. But it also stalls for a stopped peer, a slow line or a firewall. A test on a further stream tells them apart,
// like the one for the links of a ring.

const (
	// lateTime is the least time after which an answer is overdue.
	lateTime = time.Second
	// largeBytes fills a jumbo frame, and is more than a handshake sends.
	largeBytes = 10 << 10
	// smallBytes fits one packet at the smallest MTU of IPv6.
	smallBytes = 1 << 10
)

// explainStall calls handshake, and tests the routes while that is overdue. If it then fails, the error names the cause.
func (n *Network) explainStall(ctx context.Context, routes []route, handshake func() error) error {
	ctx, cancel := context.WithCancel(ctx)
	var test sync.WaitGroup
	isMTU := false
	test.Go(func() {
		select {
		case <-time.After(lateTime):
		case <-ctx.Done():
			return
		}
		if echo, _, err := n.dialFirst(ctx, routes, hello.Echo); err == nil {
			defer echo.Close()
			defer context.AfterFunc(ctx, func() { echo.Close() })()
			isMTU = losesOnlyLarge(echo)
		}
	})

	began := time.Now()
	err := handshake()
	waited := time.Since(began)
	cancel()
	test.Wait()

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

// losesOnlyLarge reports whether largeBytes come back in small packets, and none of them in large ones.
func losesOnlyLarge(echo net.Conn) bool {
	noise := make([]byte, largeBytes)
	rand.Read(noise) // which never fails; a tunnel could compress zeros into a small packet

	began := time.Now()
	piece := noise[:smallBytes]
	for range largeBytes / smallBytes {
		if _, err := echo.Write(piece); err != nil {
			return false
		}
		if _, err := io.ReadFull(echo, piece); err != nil {
			return false
		}
	}

	echo.SetDeadline(time.Now().Add(max(lateTime, time.Since(began))))
	if _, err := echo.Write(noise); err != nil {
		return false
	}
	_, err := echo.Read(piece)
	return os.IsTimeout(err)
}

// serveEcho is the other end of losesOnlyLarge. The deadline of the hello still holds.
func serveEcho(s *Stream) {
	_, _ = io.CopyN(s, s, 2*largeBytes) // the dialer may close earlier
}

// A stallError explains why a peer has answered, but no kept connection has opened.
type stallError string

func (e stallError) Error() string { return string(e) }

// Stalls marks the error for the layers above.
func (stallError) Stalls() {}
