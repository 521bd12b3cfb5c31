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
// To open a link, the two ends connect over a Unix socket and authenticate (package accept). Only
// then do they exchange file descriptors: each end sends that of its segment, the buffer that it
// will write frames to, with its Welcome or Going message.
type Transport struct {
	cfg      Config
	arena    *Arena
	grace    time.Duration // see reasonTime
	listener *accept.Listener
}

// Listen binds a Unix socket in the abstract namespace, which has no file, and accepts
// connections on it until Close.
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

// Close closes the socket and ends all pending calls.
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

// open makes a link: meet dials or accepts a connection, and swap exchanges the segments on it.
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

// dial connects to the peer of an edge and authenticates, and retries until meet succeeds.
// meet owns the connection.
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

// Identity returns a string that is equal for peers that can share memory: it names the
// boot of the kernel, the network namespace (the sockets live there) and the IPC namespace
// (separate ones ask for separate memory). It is empty if this host offers no shared memory,
// or these cannot be read.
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

// probe checks that this kernel can create, seal and map a segment.
func probe() error {
	s, fd, err := newSegment(minRing)
	if err != nil {
		return err
	}
	defer s.unmap()
	t, err := mapSegment(fd)
	if err != nil {
		return err
	}
	t.unmap()
	return nil
}
