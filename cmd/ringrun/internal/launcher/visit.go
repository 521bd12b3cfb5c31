package launcher

import (
	"context"
	"errors"
	"sync"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
)

// An ssh server may allow one session at a time (MaxSessions), and want a second factor for a further login. The connection
// to an agent is such a session. So while a host has one, the launcher runs no other command there, and asks that agent.

// visit calls f with a new connection to a host, which must have no other.
func visit(ctx context.Context, installer *remote.Installer, h hosts.Host, f func(*agent.Conn) error) error {
	r, err := installer.Reach(ctx, h)
	if err != nil {
		return err
	}
	c, err := agent.Dial(ctx, installer, r, 0)
	if err != nil {
		return err
	}
	defer c.Close()
	return f(c)
}

// visitThrough is visit for fetching files from a host that may have the connection c of a job. If that ends meanwhile, f is
// called again with a new one.
func visitThrough(ctx context.Context, installer *remote.Installer, h hosts.Host, c *agent.Conn, f func(*agent.Conn) error) error {
	if c == nil || h.Local {
		return visit(ctx, installer, h, f)
	}

	err := c.AwaitOpen(ctx)
	if err == nil {
		err = f(c)
	}
	if !errors.Is(err, agent.ErrEnded) {
		return err
	}

	c.Close() // waits for the end of its session
	return visit(ctx, installer, h, f)
}

// sessions orders the dials and the visits of each host, for a launcher that does both concurrently.
type sessions struct {
	byName sync.Map // a *session for each host
}

type session struct {
	busy chan struct{} // has an element during a dial or a visit, and guards conn
	conn *agent.Conn   // the newest that dial has returned
}

// dial is dialer.lateHost. The caller must open or close the result before it visits any host.
func (ss *sessions) dial(ctx context.Context, x *dialer, h hosts.Host) (c *agent.Conn, err error) {
	err = ss.with(ctx, h, func(s *session) error {
		c, err = x.lateHost(ctx, h)
		s.conn = c
		return err
	})
	return c, err
}

// visit is visitThrough with the host's newest connection.
func (ss *sessions) visit(ctx context.Context, installer *remote.Installer, h hosts.Host, f func(*agent.Conn) error) error {
	return ss.with(ctx, h, func(s *session) error { return visitThrough(ctx, installer, h, s.conn, f) })
}

// with calls f when no other goroutine dials or visits the host.
func (ss *sessions) with(ctx context.Context, h hosts.Host, f func(*session) error) error {
	stored, _ := ss.byName.LoadOrStore(h.Name, &session{busy: make(chan struct{}, 1)})
	s := stored.(*session)

	select {
	case s.busy <- struct{}{}:
		defer func() { <-s.busy }()
		return f(s)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
