package doctor

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"net"
	"os"
	"slices"
	"sort"
	"strconv"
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

// losesPackets reports whether the path has proved to lose the largest packets that this host sends.
func (m MTU) losesPackets() bool { return m.Passes < m.Believed }

// A udpClient is a UDP socket connected to one echo server.
type udpClient struct {
	conn  *net.UDPConn
	token Token
	next  uint32
}

const (
	answerTime = 400 * time.Millisecond // after which a request is repeated; a later answer still counts
	udpTime    = 3 * time.Second        // for the first answer
	mtuTime    = 12 * time.Second       // for all of findMTU

	// A size counts as lost if none of its datagrams is answered while smallAnswers small ones are, each sent behind one of
	// that size. A path that is slow, lossy or limited in its rate gives no such result.
	smallAnswers = 12
	roundPause   = 60 * time.Millisecond

	// smallBytes is the length of a request without padding.
	smallBytes = len(Token{}) + 4
)

var errLost = errors.New("only small datagrams arrive")

func dialUDP(ctx context.Context, addr string, t Target) (*udpClient, error) {
	var d net.Dialer
	c, err := d.DialContext(ctx, "udp", net.JoinHostPort(addr, strconv.Itoa(t.Port)))
	if err != nil {
		return nil, err
	}
	return &udpClient{conn: c.(*net.UDPConn), token: t.Token}, nil
}

// try sends datagrams of a size until one is answered, or ctx ends. It returns errLost if that size has proved to be lost.
func (d *udpClient) try(ctx context.Context, size int) error {
	first := d.next + 1
	for answers := 0; answers < smallAnswers; {
		if ctx.Err() != nil {
			return ctx.Err()
		}

		_ = d.conn.SetDeadline(time.Now().Add(answerTime))
		err := d.send(size)
		if err == nil && size > smallBytes {
			err = d.send(smallBytes)
		}

		// After the answer to the small one, listen for a moment more: it may have overtaken the other.
		for err == nil {
			var length int
			length, err = d.receive(first)
			if length == size {
				return nil
			}
			if length == smallBytes {
				answers++
				_ = d.conn.SetDeadline(time.Now().Add(roundPause))
			}
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
	}
	return errLost
}

func (d *udpClient) send(size int) error {
	d.next++
	packet := make([]byte, size)
	rand.Read(packet) // never fails; a tunnel could compress zeros into a small packet
	copy(packet, d.token[:])
	binary.BigEndian.PutUint32(packet[len(d.token):], d.next)

	_, err := d.conn.Write(packet)
	return err
}

// receive waits for the answer to any request from the number first on, and returns the length of that request.
func (d *udpClient) receive(first uint32) (length int, err error) {
	answer := make([]byte, 64)
	for {
		n, err := d.conn.Read(answer)
		if err != nil {
			return 0, err
		}
		isOurs := n == smallBytes+4 && bytes.HasPrefix(answer, d.token[:])
		if isOurs && binary.BigEndian.Uint32(answer[len(d.token):]) >= first {
			return int(binary.BigEndian.Uint32(answer[smallBytes:])), nil
		}
	}
}

func tryUDP(ctx context.Context, addr string, t Target) Verdict {
	ctx, cancel := context.WithTimeout(ctx, udpTime)
	defer cancel()

	d, err := dialUDP(ctx, addr, t)
	if err != nil {
		return verdict(err)
	}
	defer d.conn.Close()
	return verdict(d.try(ctx, smallBytes))
}

// packetSizes are the MTUs of common links and tunnels, in ascending order.
var packetSizes = []int{576, 1280, 1400, 1420, 1440, 1450, 1460, 1476, 1480, 1492, 1500, 4000, 8950, 9000}

// findMTU finds the largest packet that arrives unfragmented. It tries the kernel's estimate, and if
// that is lost, searches the smaller packetSizes. The result is zero if the path proves nothing.
func findMTU(ctx context.Context, addr string, t Target) MTU {
	ctx, cancel := context.WithTimeout(ctx, mtuTime)
	defer cancel()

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

	estimate := func() int { return min(pathMTU(d.conn, headerBytes == 48), 65535) }
	for believed := estimate(); believed > headerBytes+smallBytes; believed = estimate() {
		err := d.try(ctx, believed-headerBytes)
		switch {
		case err == nil:
			return MTU{Believed: believed, Passes: believed}
		case estimate() < believed:
			continue // a router has lowered it by ICMP
		case !errors.Is(err, errLost):
			return MTU{}
		}

		sizes := slices.DeleteFunc(slices.Clone(packetSizes), func(n int) bool { return n >= believed })
		passes := func(n int) bool { return d.try(ctx, n-headerBytes) == nil }
		return MTU{Believed: believed, Passes: largest(sizes, passes)}
	}
	return MTU{}
}

// largest returns, by binary search, the last of sizes that passes, or 0 if none does.
func largest(sizes []int, passes func(int) bool) int {
	if n := sort.Search(len(sizes), func(i int) bool { return !passes(sizes[i]) }); n > 0 {
		return sizes[n-1]
	}
	return 0
}
