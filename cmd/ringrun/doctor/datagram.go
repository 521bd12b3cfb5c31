package doctor

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"net"
	"slices"
	"sort"
	"strconv"
	"syscall"
	"time"
)

// The UDP part of Probe: it checks that datagrams reach another host's echo server (echo.go), and finds
// the path MTU. A request is the 16-byte token, a sequence number and padding; the reply is the token,
// the sequence number and the length received. Both numbers are big-endian uint32.

// An MTU is the size in bytes of the largest IP packet that gets from one host to another.
type MTU struct {
	Believed int `json:"believed,omitempty"` // this host's kernel's estimate
	Passes   int `json:"passes,omitempty"`   // the largest size that arrived; 0 if none, or not tried
}

// A udpClient is a UDP socket connected to one echo server.
type udpClient struct {
	conn  *net.UDPConn
	token Token
	next  uint32
}

// answerTime is the timeout of a request's first try.
const answerTime = 200 * time.Millisecond

func dialUDP(ctx context.Context, addr string, t Target) (*udpClient, error) {
	var d net.Dialer
	c, err := d.DialContext(ctx, "udp", net.JoinHostPort(addr, strconv.Itoa(t.Port)))
	if err != nil {
		return nil, err
	}
	return &udpClient{conn: c.(*net.UDPConn), token: t.Token}, nil
}

// ask sends a datagram of the given size and waits for the reply. It tries three times, doubling the timeout.
func (d *udpClient) ask(ctx context.Context, size int) error {
	var err error
	for try := range 3 {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err = d.askOnce(size, answerTime<<try); err == nil || errors.Is(err, syscall.EMSGSIZE) {
			return err
		}
	}
	return err
}

func (d *udpClient) askOnce(size int, wait time.Duration) error {
	d.next++
	packet := make([]byte, max(size, len(d.token)+4))
	rand.Read(packet) // never fails; a tunnel could compress zeros into a small packet
	copy(packet, d.token[:])
	binary.BigEndian.PutUint32(packet[len(d.token):], d.next)
	if _, err := d.conn.Write(packet); err != nil {
		return err
	}
	_ = d.conn.SetReadDeadline(time.Now().Add(wait))
	answer := make([]byte, 64)
	head := len(d.token) + 4
	for {
		n, err := d.conn.Read(answer)
		if err != nil {
			return err
		}
		if n == head+4 && string(answer[:head]) == string(packet[:head]) && int(binary.BigEndian.Uint32(answer[head:n])) == len(packet) {
			return nil
		}
	}
}

func tryUDP(ctx context.Context, addr string, t Target) Verdict {
	d, err := dialUDP(ctx, addr, t)
	if err != nil {
		return verdict(err)
	}
	defer d.conn.Close()
	return verdict(d.ask(ctx, 0))
}

// packetSizes are the MTUs of common links and tunnels, in ascending order.
var packetSizes = []int{576, 1280, 1400, 1420, 1440, 1450, 1460, 1476, 1480, 1492, 1500, 4000, 8950, 9000}

// findMTU finds the largest packet that arrives unfragmented. It tries the kernel's estimate, and if
// that is dropped, searches the smaller packetSizes.
func findMTU(ctx context.Context, addr string, t Target) MTU {
	d, err := dialUDP(ctx, addr, t)
	if err != nil {
		return MTU{}
	}
	defer d.conn.Close()
	headerBytes := 28 // IP and UDP
	if net.ParseIP(addr).To4() == nil {
		headerBytes = 48
	}
	if !neverFragment(d.conn, headerBytes == 48) {
		return MTU{}
	}
	var m MTU
	for range 3 { // each router on the path may lower the estimate by ICMP
		believed := min(pathMTU(d.conn, headerBytes == 48), 65535)
		if believed <= headerBytes {
			return MTU{}
		}
		m.Believed = believed
		if d.ask(ctx, believed-headerBytes) == nil {
			m.Passes = believed
			return m
		}
		if now := pathMTU(d.conn, headerBytes == 48); now >= believed {
			break
		}
	}
	sizes := slices.DeleteFunc(slices.Clone(packetSizes), func(n int) bool { return n >= m.Believed })
	m.Passes = largest(sizes, func(n int) bool {
		err := d.askOnce(n-headerBytes, answerTime)
		if err != nil {
			err = d.askOnce(n-headerBytes, answerTime)
		}
		return err == nil
	})
	return m
}

// largest returns, by binary search, the last of sizes that passes, or 0 if none does.
func largest(sizes []int, passes func(int) bool) int {
	if n := sort.Search(len(sizes), func(i int) bool { return !passes(sizes[i]) }); n > 0 {
		return sizes[n-1]
	}
	return 0
}
