package loops

import (
	"context"
	"net"
	"sync/atomic"

	"github.com/ringrun/ringrun/ring/ringtest/memnet"
)

// fusedSockets are those of a process that can be killed between two writes.
type fusedSockets struct {
	*memnet.Host
	// left counts the writes down to the one before which blow is called. It is negative while the fuse is not lit.
	left atomic.Int64
	blow func()
}

func (s *fusedSockets) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := s.Host.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return fusedConn{c, s}, nil
}

func (s *fusedSockets) Listen(addr string) (net.Listener, net.PacketConn, error) {
	l, packets, err := s.Host.Listen(addr)
	if err != nil {
		return nil, nil, err
	}
	return fusedListener{l, s}, packets, nil
}

type fusedListener struct {
	net.Listener
	sockets *fusedSockets
}

func (l fusedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return fusedConn{c, l.sockets}, nil
}

type fusedConn struct {
	net.Conn
	sockets *fusedSockets
}

func (c fusedConn) Write(b []byte) (int, error) {
	if c.sockets.left.Add(-1) == 0 {
		c.sockets.blow()
	}
	return c.Conn.Write(b)
}

func (c fusedConn) CloseWrite() error { return c.Conn.(interface{ CloseWrite() error }).CloseWrite() }
