// Package peertest starts the peers of a test within its process, in real or in virtual time.
package peertest

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring/ringtest/memnet"
)

// An Event is what a peer reports to its launcher.
type Event struct {
	Event string
	Addr  string
	Peers []string
	Error string
	For   string
}

type reports func(Event)

func (r reports) Write(b []byte) (int, error) {
	var e Event
	if err := json.Unmarshal(b, &e); err != nil {
		return 0, err
	}
	r(e)
	return len(b), nil
}

// Simulate runs a test in virtual time. The peers of its clusters have a network in memory, and the users' defaults.
func Simulate(t *testing.T, test func(t *testing.T)) {
	memnet.Run(t, func(t *testing.T, _ *memnet.Net) { test(t) })
}

// A Cluster is a group of peers in this process. Outside of [Simulate] they have real sockets and shared memory.
type Cluster struct {
	T   testing.TB
	Ctx context.Context

	// Heard receives what the first peer reports. It may be nil.
	Heard func(e Event)

	// These fields go into the elastic.Config of each peer, which Configure may then change, unless it is nil.
	Verify    int
	Codec     string
	Sparse    string
	Logger    *zap.Logger
	Configure func(i int, cfg *elastic.Config)

	net *memnet.Net // nil in real time

	// founded is closed when the first peer listens at addr.
	founded chan struct{}
	addr    string
}

// New returns a Cluster whose peers end with the test.
func New(t testing.TB) *Cluster {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	c := &Cluster{T: t, Ctx: ctx, founded: make(chan struct{})}
	if memnet.IsVirtualTime() {
		c.net = &memnet.Net{Latency: 100 * time.Microsecond} // so that steps take time
	}
	return c
}

func (c *Cluster) report(e Event) {
	if e.Event == "listening" {
		c.addr = e.Addr
		close(c.founded)
	}
	if c.Heard != nil {
		c.Heard(e)
	}
}

// Run is peer i of a group that begins with size peers.
func (c *Cluster) Run(i, size int, train func(i int, ctx context.Context, g *elastic.Group) error) error {
	cfg, err := c.ConfigOf(i, size)
	if err != nil {
		return err
	}
	return elastic.Run(c.Ctx, cfg, func(ctx context.Context, g *elastic.Group) error { return train(i, ctx, g) })
}

// ConfigOf returns the configuration of that peer, once it can start.
func (c *Cluster) ConfigOf(i, size int) (elastic.Config, error) {
	cfg := elastic.Config{
		Membership: membership.Config{ID: fmt.Sprintf("p%d", i), Run: c.T.Name(), Secret: []byte("a secret of the test")},
		Size:       size, VerifyEvery: c.Verify, Codec: c.Codec, Logger: c.Logger,
		Between: elastic.Between{Sparse: c.Sparse},
	}
	if c.net != nil {
		cfg.Membership.Sockets = c.net.Host("127.0.0.1", "")
		cfg.Membership.Bind = "127.0.0.1:0"
	} else { // a busy machine must not lose a peer, skip one, or change the parts
		cfg.Silence = 20 * time.Second
		cfg.Shares = "even"
	}
	if c.Configure != nil {
		c.Configure(i, &cfg)
	}
	if i == 0 {
		cfg.Membership.Found = true
		cfg.Report = reports(c.report)
	} else {
		if err := Wait(c.Ctx, c.founded); err != nil {
			return cfg, err
		}
		cfg.Membership.Join = []string{c.addr}
	}
	return cfg, nil
}

// Start runs size peers at once and returns the error of each.
func (c *Cluster) Start(size int, train func(i int, ctx context.Context, g *elastic.Group) error) []error {
	errs := make([]error, size)
	Together(size, func(i int) { errs[i] = c.Run(i, size, train) })
	return errs
}

// Wait returns when c is closed, or else the cause of the end of ctx.
func Wait(ctx context.Context, c <-chan struct{}) error {
	select {
	case <-c:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Together calls f for 0 to n-1 at once, and waits for all calls.
func Together(n int, f func(i int)) {
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { f(i) })
	}
	all.Wait()
}
