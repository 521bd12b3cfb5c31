package tcp

import (
	"net"
	"syscall"
)

// tune selects cubic or reno as the congestion control of a connection within this host. BBR, the
// default of some systems, paces packets, which costs a third of the bandwidth there. If the system
// permits neither, the default stays.
func tune(c *net.TCPConn) {
	if !isLocal(c) {
		return
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return
	}
	raw.Control(func(fd uintptr) {
		for _, name := range []string{"cubic", "reno"} {
			if syscall.SetsockoptString(int(fd), syscall.IPPROTO_TCP, syscall.TCP_CONGESTION, name) == nil {
				return
			}
		}
	})
}
