package accept

import (
	"context"
	"fmt"
	"net"
	"testing"

	"github.com/ringrun/ringrun/ring"
)

const testMagic = "ringrun"

// A guest is a transport whose links are bare connections.
type guest struct {
	*Listener
	cfg  Config
	goal string // whom it dials
}

// group opens p0, p1, …, which all dial p1. They are closed with the test.
func group(t testing.TB, n int, change func(i int, g *guest)) []*guest {
	t.Helper()
	var guests []*guest
	for i := range n {
		g := &guest{cfg: Config{
			Transport: "tcp",
			Magic:     testMagic,
			ID:        fmt.Sprintf("p%d", i),
			Run:       "test",
			Secret:    []byte("sixteen bytes or more"),
		}}
		if change != nil {
			change(i, g)
		}
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		g.Listener = Listen(g.cfg, ln)
		t.Cleanup(func() { g.Close() })
		guests = append(guests, g)
	}
	for _, g := range guests {
		if g.goal == "" {
			g.goal = guests[min(1, n-1)].Addr()
		}
	}
	return guests
}

func (g *guest) dial(ctx context.Context, e ring.Edge) (conn *Conn, err error) {
	err = g.Dial(ctx, e, func(ctx context.Context) error {
		short, cancel := context.WithTimeout(ctx, ConnectTime)
		defer cancel()
		if conn, err = g.Connect(short, "tcp", g.goal, e, false); err != nil {
			return err
		}
		if err = Agree(ctx, conn, true); err != nil {
			conn.Close()
			return g.Explain(err, g.goal)
		}
		return nil
	})
	return conn, err
}

func (g *guest) accept(ctx context.Context, e ring.Edge) (conn *Conn, err error) {
	err = g.Accept(ctx, e, func(ctx context.Context, c *Conn) error {
		conn = c
		err := Agree(ctx, c, false)
		if err != nil {
			c.Close()
		}
		return err
	})
	return conn, err
}

// connect opens a link from a to b, which is p1, and closes it with the test.
func connect(t testing.TB, a, b *guest, epoch uint64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	accepted := make(chan error, 1)
	go func() {
		conn, err := b.accept(ctx, ring.Edge{Self: b.cfg.ID, Peer: a.cfg.ID, Epoch: epoch})
		if err == nil {
			conn.Close()
		}
		accepted <- err
	}()
	conn, err := a.dial(ctx, ring.Edge{Self: a.cfg.ID, Peer: b.cfg.ID, Epoch: epoch})
	if err == nil {
		conn.Close()
	}
	if err2 := <-accepted; err != nil || err2 != nil {
		t.Fatalf("dial: %v, accept: %v", err, err2)
	}
}
