// Package peertest starts the real peers of a test within its process.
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

// A Cluster is a group of real peers in this process, over loopback.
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

	// founded is closed when the first peer listens at addr.
	founded chan struct{}
	addr    string
}

// New returns a Cluster whose peers end with the test.
func New(t testing.TB) *Cluster {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	return &Cluster{T: t, Ctx: ctx, founded: make(chan struct{})}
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
		Dealing: elastic.Dealing{Shares: "even"}, // however busy the machine is
		Silence: 20 * time.Second,                // nobody is lost because the machine is busy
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
