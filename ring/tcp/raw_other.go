//go:build !linux || 386

package tcp

import (
	"net"

	"github.com/ringrun/ringrun/ring"
)

// newRawLink returns nil: only on Linux does a link make its own system calls (raw_linux.go). Elsewhere all
// links read and write through net.Conn.
func (t *Transport) newRawLink(*net.TCPConn, linkKeys, ring.Edge, Path) ring.Link { return nil }
