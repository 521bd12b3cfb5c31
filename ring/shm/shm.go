// Package shm opens the links of a ring between processes of one host over
// shared memory.
//
// This package serves ringrun itself, and programs that open a ring themselves.
//
// Each end of a link writes its frames to a segment, a circular buffer that the other
// end maps read-only. A Unix socket between them carries the handshake and the
// descriptors of the segments, wakes a sleeping end, and closes at once when the
// other process dies. Nothing has a name in the file system, so a crash leaves
// nothing behind.
//
//	transport_linux.go  opens links
//	link_linux.go       a link, over two segments (segment_linux.go)
//	wait_linux.go       how its ends wait for each other
//	share_linux.go      opens the board of a ring, over the sockets of control_linux.go
//	board_linux.go      the board: shared memory on which collectives run without links
//	arena_linux.go      memory for vectors that all peers of the host can read
//	memory_linux.go     sealed memory files
//
// It works on Linux. Elsewhere Identity is empty and Listen returns an error.
package shm

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/ringrun/ringrun/ring/internal/accept"
)

// Config describes one peer's transport.
type Config struct {
	ID         string                            // this peer
	Run        string                            // name of the run; peers of another run are refused
	Secret     []byte                            // shared by the peers of the run, at least 16 bytes
	Resolve    func(peer string) (string, error) // a peer's Addr
	FrameBytes int                               // default 1 MiB
	RingBytes  int                               // buffer for one direction of a link, a power of two; default 1 MiB
	Lanes      int                               // default 1
	Refused    func(line string)                 // gets a log line about refused connections, at most one a minute; optional
	Arena      *Arena                            // of this peer; it may outlive the transport; default: one of the transport's own
}

func (c *Config) validate() error {
	c.FrameBytes = cmp.Or(c.FrameBytes, 1<<20)
	c.RingBytes = cmp.Or(c.RingBytes, 1<<20)
	c.Lanes = cmp.Or(c.Lanes, 1)
	host := c.accept()
	switch {
	case c.Resolve == nil:
		return errors.New("shm: Config.Resolve is not set, so the transport cannot resolve peers to addresses")
	case !validRing(c.RingBytes):
		return fmt.Errorf("shm: the ring buffer has %d bytes, expected a power of two from %d to %d", c.RingBytes, minRing, maxRing)
	}
	return host.Validate(c.FrameBytes, c.Lanes)
}

func (c *Config) accept() accept.Config {
	return accept.Config{Transport: "shm", Magic: "ringshm", ID: c.ID, Run: c.Run, Secret: c.Secret, Refused: c.Refused}
}

// A RefusedError reports why the peer at the other end refused a link.
type RefusedError = accept.RefusedError

const (
	minRing = 64 << 10
	maxRing = 64 << 20
)

func validRing(n int) bool { return n >= minRing && n <= maxRing && n&(n-1) == 0 }
