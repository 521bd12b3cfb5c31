//go:build !linux || 386

package tcp

import (
	"net"

	"github.com/ringrun/ringrun/ring"
)

// newRawLink returns nil: here all links are left to the netpoller.
func (t *Transport) newRawLink(*net.TCPConn, *tlsSealer, ring.Edge, Path) ring.Link { return nil }
