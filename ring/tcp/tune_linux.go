package tcp

import (
	"net"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// nearRTT is the longest round trip of a local network.
const nearRTT = time.Millisecond

// tune selects cubic or reno as the congestion control where BBR, the default of some systems, is slower.
// Within a host its pacing costs a third of the bandwidth. In a local network it all but stops for 200 ms
// in every 10 s to measure the round trip, and a ring stands still whenever one of its links does. If the
// system permits neither, the default stays.
func tune(c *net.TCPConn) {
	raw, err := c.SyscallConn()
	if err != nil {
		return
	}
	raw.Control(func(fd uintptr) {
		if !isLocal(c) && !isNearWithBBR(int(fd)) {
			return
		}
		for _, name := range []string{"cubic", "reno"} {
			if syscall.SetsockoptString(int(fd), syscall.IPPROTO_TCP, syscall.TCP_CONGESTION, name) == nil {
				return
			}
		}
	})
}

// isNearWithBBR reports whether a connected socket uses BBR within a local network.
func isNearWithBBR(fd int) bool {
	name, err := unix.GetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION)
	if err != nil || !strings.HasPrefix(name, "bbr") {
		return false
	}
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	return err == nil && time.Duration(info.Min_rtt)*time.Microsecond < nearRTT
}
