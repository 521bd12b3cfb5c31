//go:build !linux

package tcp

import "net"

// tune does nothing: only on Linux is the congestion control of a connection within one host chosen.
func tune(*net.TCPConn) {}
