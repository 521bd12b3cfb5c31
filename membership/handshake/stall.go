package handshake

import (
	"context"
	"crypto/rand"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// The messages that follow a handshake are the first ones that fill a packet, so they stall on a path with a wrong MTU. But
// they also stall for a stopped peer, a slow line or a firewall. A test on a further connection tells these apart.

const (
	// lateTime is the least time after which a message is overdue.
	lateTime = time.Second
	// largeBytes fills a jumbo frame.
	largeBytes = 10 << 10
	// smallBytes fits one packet at the smallest MTU of IPv6.
	smallBytes = 1 << 10
)

// WatchStall tests a path, unless stop is called within a second. dialEcho must open a further connection on that path, whose
// other end sends back what it receives. stop ends the test, and reports whether the path has proved to lose large packets.
func WatchStall(ctx context.Context, dialEcho func(context.Context) (net.Conn, error)) (stop func() (losesLarge bool)) {
	ctx, cancel := context.WithCancel(ctx)
	var test sync.WaitGroup
	losesLarge := false

	test.Go(func() {
		select {
		case <-time.After(lateTime):
		case <-ctx.Done():
			return
		}

		echo, err := dialEcho(ctx)
		if err != nil {
			return
		}
		defer echo.Close()
		defer context.AfterFunc(ctx, func() { echo.Close() })()
		losesLarge = losesOnlyLarge(echo)
	})

	return func() bool {
		cancel()
		test.Wait()
		return losesLarge
	}
}

// losesOnlyLarge reports whether more than largeBytes come back in small packets, and none in large ones.
func losesOnlyLarge(echo net.Conn) bool {
	noise := make([]byte, largeBytes)
	rand.Read(noise) // which never fails; a tunnel could compress zeros into a small packet

	began := time.Now()
	piece := noise[:smallBytes]
	for sent := 0; sent <= largeBytes; sent += smallBytes {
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
