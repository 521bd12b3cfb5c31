package tcp

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest/memnet"
)

// A filter returns how many bytes of a write arrive. It gets the number of the connection, from 1 on, and how many
// bytes were written on it before.
type filter func(conn, earlier, bytes int) int

// A filteredHost passes the writes on its accepted connections through a filter.
type filteredHost struct {
	*memnet.Host
	filter filter
}

func (h filteredHost) Listen(addr string) (net.Listener, net.PacketConn, error) {
	ln, packets, err := h.Host.Listen(addr)
	return &filteredListener{Listener: ln, filter: h.filter}, packets, err
}

type filteredListener struct {
	net.Listener
	filter filter
	conns  atomic.Int32
}

func (l *filteredListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &filteredConn{Conn: c, filter: l.filter, number: int(l.conns.Add(1))}, nil
}

type filteredConn struct {
	net.Conn
	filter          filter
	number, written int
}

func (c *filteredConn) Write(b []byte) (int, error) {
	_, err := c.Conn.Write(b[:c.filter(c.number, c.written, len(b))])
	c.written += len(b)
	return len(b), err
}

// The acceptor's padding does not arrive. The dialer names the MTU only if small packets would carry it, and large ones not.
func TestWhyPaddingIsMissing(t *testing.T) {
	passes := func(holds func(conn, earlier, bytes int) bool) filter {
		return func(conn, earlier, bytes int) int {
			if holds(conn, earlier, bytes) {
				return bytes
			}
			return 0
		}
	}
	onlySmall := passes(func(_, _, bytes int) bool { return bytes <= 1400 })

	const none = "only 0 of the first 10240 bytes arrive within"
	for name, tt := range map[string]struct {
		filter filter
		lasts  time.Duration
		want   string
	}{
		"a wrong MTU":    {onlySmall, 5 * time.Second, "large packets are lost"},
		"another view":   {onlySmall, 100 * time.Millisecond, "timeout"},
		"a stopped peer": {passes(func(conn, _, bytes int) bool { return conn == 1 && bytes <= 1400 }), 5 * time.Second, none},
		"a firewall":     {passes(func(_, earlier, bytes int) bool { return earlier+bytes < 5000 }), 5 * time.Second, none},
		"one stuck flow": {passes(func(conn, _, bytes int) bool { return conn > 1 || bytes <= 1400 }), 5 * time.Second, none},
		"a slow line":    {func(_, _, bytes int) int { return min(bytes, 3000) }, 5 * time.Second, "only 3000 of the first"},
	} {
		t.Run(name, func(t *testing.T) {
			memnet.Run(t, func(t *testing.T, n *memnet.Net) {
				ts := group(t, 2, func(i int, cfg *Config) {
					addr := []string{"10.0.0.1", "10.0.0.2"}[i]
					cfg.Bind = addr + ":0"
					cfg.Sockets = filteredHost{n.Host(addr, ""), tt.filter}
				})

				ctx, cancel := context.WithTimeout(t.Context(), tt.lasts)
				defer cancel()
				go ts[1].Accept(t.Context(), ring.Edge{Self: "p1", Peer: "p0", Epoch: 1})

				_, err := ts[0].Dial(ctx, ring.Edge{Self: "p0", Peer: "p1", Epoch: 1})
				if err == nil || !strings.Contains(err.Error(), tt.want) {
					t.Errorf("got %v, want %q", err, tt.want)
				}
			})
		})
	}
}
