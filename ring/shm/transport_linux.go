package shm

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/accept"
)

// Transport opens links over shared memory. It is a ring.Sharer, too.
//
// The handshake is that of package accept. With the welcome and the going go file
// descriptors: nobody takes one from a stranger.
type Transport struct {
	cfg      Config
	arena    *Arena
	grace    time.Duration // see reasonTime
	listener *accept.Listener
}

// Listen takes a socket in the abstract name space, which has no file, and
// starts to answer. Close ends that.
func Listen(cfg Config) (*Transport, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	if err := probe(); err != nil {
		return nil, err
	}
	var name [16]byte
	rand.Read(name[:]) // never fails
	addr := &net.UnixAddr{Net: "unix", Name: "@ringrun-" + hex.EncodeToString(name[:])}
	ln, err := net.ListenUnix("unix", addr)
	if err != nil {
		return nil, fmt.Errorf("shm: listen: %w", err)
	}
	arena := cfg.Arena
	if arena == nil {
		if arena, err = NewArena(); err != nil {
			ln.Close()
			return nil, err
		}
	}
	return &Transport{cfg: cfg, arena: arena, grace: reasonTime, listener: accept.Listen(cfg.accept(), ln)}, nil
}

// Addr returns the name of the socket, for the Resolve of others.
func (t *Transport) Addr() string { return t.listener.Addr() }

// Limits implements ring.Transport.
func (t *Transport) Limits() ring.Limits {
	return ring.Limits{FrameBytes: t.cfg.FrameBytes, Lanes: t.cfg.Lanes}
}

// Close gives back the socket and ends all pending calls.
func (t *Transport) Close() error {
	err := t.listener.Close()
	if t.cfg.Arena == nil {
		t.arena.Close()
	}
	return err
}

// Accept implements ring.Transport.
func (t *Transport) Accept(ctx context.Context, e ring.Edge) (ring.Link, error) {
	return t.open(ctx, e, t.listener.Accept, func(conn *net.UnixConn) (out, in *segment, err error) {
		if out, err = sendSegment(conn, accept.Welcome, t.cfg.RingBytes); err == nil {
			in, err = receiveSegment(conn, accept.Going)
		}
		return out, in, err
	})
}

// Dial implements ring.Transport. It tries again until ctx ends; only a refusal
// is final, and errors.As finds it as a *RefusedError.
func (t *Transport) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	return t.open(ctx, e, t.dial, func(conn *net.UnixConn) (out, in *segment, err error) {
		if in, err = receiveSegment(conn, accept.Welcome); err == nil {
			out, err = sendSegment(conn, accept.Going, t.cfg.RingBytes)
		}
		return out, in, err
	})
}

// open makes a link where the two meet and swap segments, or gives up all of it.
func (t *Transport) open(ctx context.Context, e ring.Edge, meet func(context.Context, ring.Edge, func(context.Context, *accept.Conn) error) error,
	swap func(*net.UnixConn) (out, in *segment, err error)) (l ring.Link, err error) {
	err = meet(ctx, e, func(ctx context.Context, c *accept.Conn) error {
		conn := c.Conn.(*net.UnixConn)
		var out, in *segment
		err := accept.Within(ctx, conn, func() (err error) {
			out, in, err = swap(conn)
			return err
		})
		if err != nil {
			conn.Close()
			for _, s := range []*segment{in, out} {
				if s != nil {
					s.unmap()
				}
			}
			return err
		}
		l = newLink(conn, e, out, in)
		return nil
	})
	return l, err
}

// dial connects to the peer of an edge and proves who we are, again and again
// until meet succeeds with the connection, which then belongs to it.
func (t *Transport) dial(ctx context.Context, e ring.Edge, meet func(context.Context, *accept.Conn) error) error {
	return t.listener.Dial(ctx, e, func(ctx context.Context) error {
		addr, err := t.cfg.Resolve(e.Peer)
		if err != nil {
			return fmt.Errorf("shm: resolve %s: %w", e.Peer, err)
		}
		if addr == "" {
			return fmt.Errorf("shm: %s has no address", e.Peer)
		}
		short, cancel := context.WithTimeout(ctx, accept.ConnectTime)
		defer cancel()
		conn, err := t.listener.Connect(short, "unix", addr, e, false)
		if err != nil {
			return err
		}
		if err := meet(ctx, conn); err != nil {
			return t.listener.Explain(err, addr)
		}
		return nil
	})
}

// Identity names what two peers must have in common to share memory: the same
// run of the same kernel, and the same namespaces of network (the sockets live
// there) and IPC (who separates those wants memory to be separate). It is empty
// if this host offers no shared memory, or will not say what it is.
func Identity() string { return identity() }

var identity = sync.OnceValue(func() string {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	parts := []string{strings.TrimSpace(string(boot))}
	for _, ns := range []string{"net", "ipc"} {
		name, err := os.Readlink("/proc/self/ns/" + ns)
		if err != nil {
			return ""
		}
		parts = append(parts, name)
	}
	if probe() != nil {
		return ""
	}
	return strings.Join(parts, " ")
})

// probe finds out whether this kernel has what segments need.
func probe() error {
	s, fd, err := newSegment(minRing)
	if err != nil {
		return err
	}
	defer s.unmap()
	t, err := adopt(fd)
	if err != nil {
		return err
	}
	t.unmap()
	return nil
}
