package reach

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"time"
)

// Whether a path loses large packets. A late echo does not prove that: the path may be slow, congested or lossy, and
// the other host busy. The proof is that small packets are echoed again and again while several full ones are not.

const (
	// fullPackets is the number of connections that each try one packet. TCP repeats it about three times during the proof.
	fullPackets = 3
	smallEchoes = 5
	echoPause   = 250 * time.Millisecond
	proofTime   = 5 * time.Second
)

// losesPackets reports whether the path of c has proved to lose large packets. It closes c.
func (t Trial) losesPackets(ctx context.Context, c *net.TCPConn) bool {
	var sending sync.WaitGroup
	defer sending.Wait()
	ctx, giveUp := context.WithTimeout(ctx, proofTime)
	defer giveUp()

	send := func(c *net.TCPConn) {
		context.AfterFunc(ctx, func() { c.Close() })
		sending.Go(func() {
			_ = echoFullPacket(c) // an error, such as a reset, is no silent loss either
			giveUp()
		})
	}

	// Most paths need only the first connection.
	send(c)
	if !pause(ctx) {
		return false
	}
	for range fullPackets - 1 {
		further, err := Dial(ctx, t.Addr, t.Target, Ping)
		if err != nil {
			return false
		}
		send(further)
	}
	return t.echoesSmallPackets(ctx) && ctx.Err() == nil
}

// echoesSmallPackets reports whether smallEchoes bytes, one after the other, come back before ctx ends.
func (t Trial) echoesSmallPackets(ctx context.Context) bool {
	c, err := Dial(ctx, t.Addr, t.Target, Ping)
	if err != nil {
		return false
	}
	context.AfterFunc(ctx, func() { c.Close() })

	for range smallEchoes {
		if !pause(ctx) || echo(c, []byte{0}) != nil {
			return false
		}
	}
	return true
}

// pause waits for echoPause. It returns false if ctx ends first.
func pause(ctx context.Context) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(echoPause):
		return true
	}
}

// echoFullPacket sends exactly one segment of the largest size, and waits for its echo. More data would be a weaker
// test: Linux passes several segments through virtual links as one unit, which it does not compare with their MTU.
func echoFullPacket(c *net.TCPConn) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var size int
	var sizeErr error
	err = raw.Control(func(fd uintptr) {
		size, sizeErr = syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG)
	})
	if err := errors.Join(err, sizeErr); err != nil {
		return err
	}

	_ = c.SetLinger(0) // a lost packet is not retransmitted after Close
	return echo(c, newNoise(size).next())
}

// echo sends a packet, and waits until it has come back.
func echo(c net.Conn, packet []byte) error {
	if _, err := c.Write(packet); err != nil {
		return err
	}
	_, err := io.ReadFull(c, packet)
	return err
}
