package relay

import (
	"context"
	"net"
	"strings"
	"testing"
)

// A lossyConn drops the writes that do not pass, given how many bytes were written before.
type lossyConn struct {
	net.Conn
	passes  func(earlier, bytes int) bool
	written int
}

func (c *lossyConn) Write(b []byte) (int, error) {
	earlier := c.written
	c.written += len(b)
	if !c.passes(earlier, len(b)) {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// The first message of TLS does not arrive. The error names the MTU only if small packets would carry it.
func TestWhyTLSStalls(t *testing.T) {
	for name, tt := range map[string]struct {
		passes func(earlier, bytes int) bool
		want   string
	}{
		"a wrong MTU": {func(_, bytes int) bool { return bytes <= 1400 }, "large packets are lost"},
		"a firewall":  {func(earlier, bytes int) bool { return earlier+bytes <= 1400 }, "TLS does not begin within 5s"},
	} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, func(g *group) {
				member := g.join("a", "203.0.113.1", "")
				newcomer := g.start("b", "203.0.113.2", "")
				open := func(ctx context.Context) (net.Conn, error) {
					c, err := newcomer.direct(ctx, member.Addr().String())
					return &lossyConn{Conn: c, passes: tt.passes}, err
				}

				_, err := newcomer.pool.connect(g.Context(), "", []route{{open: open}})
				if err == nil || !strings.Contains(err.Error(), tt.want) {
					g.Errorf("got %v, want %q", err, tt.want)
				}
			})
		})
	}
}
