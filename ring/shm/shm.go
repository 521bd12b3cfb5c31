// Package shm opens the links of a ring between processes of one host over
// shared memory.
//
// Each end of a link keeps what it sends in a segment of its own, which the
// other end can read and cannot write. A socket between them carries the
// handshake and the segments, wakes a sleeping end, and tells at once when the
// process at the other end dies. Nothing has a name in the file system, so no
// death leaves anything behind.
//
//	transport_linux.go  opens links
//	link_linux.go       a link, over two segments (segment_linux.go)
//	wait_linux.go       how its ends wait for each other
//	share_linux.go      opens the board of a ring, over the sockets of control_linux.go
//	board_linux.go      the board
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
	RingBytes  int                               // memory for what is under way in one direction, a power of two; default 1 MiB
	Lanes      int                               // default 1
	Refused    func(line string)                 // gets a line about strangers who were refused, at most one a minute; default: nobody
	Arena      *Arena                            // of this peer; it may outlive the transport; default: one of the transport's own
}

func (c *Config) validate() error {
	c.FrameBytes = cmp.Or(c.FrameBytes, 1<<20)
	c.RingBytes = cmp.Or(c.RingBytes, 1<<20)
	c.Lanes = cmp.Or(c.Lanes, 1)
	host := c.accept()
	switch {
	case c.Resolve == nil:
		return errors.New("shm: no way to resolve peers")
	case !validRing(c.RingBytes):
		return fmt.Errorf("shm: ring of %d bytes, want a power of two from %d to %d", c.RingBytes, minRing, maxRing)
	}
	return host.Validate(c.FrameBytes, c.Lanes)
}

func (c *Config) accept() accept.Config {
	return accept.Config{Transport: "shm", Magic: "ringshm", ID: c.ID, Run: c.Run, Secret: c.Secret, Refused: c.Refused}
}

// A RefusedError says why the peer at the other end wants no link.
type RefusedError = accept.RefusedError

const (
	minRing = 64 << 10
	maxRing = 64 << 20
)

func validRing(n int) bool { return n >= minRing && n <= maxRing && n&(n-1) == 0 }
