//go:build !linux

package tcp

import "net"

// tune does nothing: only on Linux is the congestion control chosen.
func tune(*net.TCPConn) {}
