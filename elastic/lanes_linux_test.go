//go:build !386

package elastic

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/tcp"
)

// longGradient gives the peers a vector whose frames are large enough to be divided among lanes.
func longGradient(*Group, *peer) []float64 { return make([]float64, 100_000) }

// Peers with different numbers of lanes train together, also when one of them dies, and their status shows the lanes.
func TestLanes(t *testing.T) {
	t.Parallel()
	c := newCluster(t, someSamples)
	c.vector = longGradient
	c.config = func(i int, cfg *Config) {
		encrypted(i, cfg)
		cfg.Lanes = []int{3, 1, 8}[i]
	}

	c.at = func(p *peer, shard Shard) error {
		if p.index() == 1 && shard.Step == 20 {
			p.kill()
			return errKilled
		}
		return nil
	}

	// Lanes open in the background, so the last two peers go on summing until both have all of theirs.
	var hasAll [3]atomic.Bool
	vote := func(_ []int, waits []float64) error {
		if !hasAll[0].Load() || !hasAll[2].Load() {
			waits[0] = 1
		}
		return nil
	}
	c.end = func(ctx context.Context, g *Group, p *peer) error {
		other := c.peers[2-p.index()].id
		for waits := longGradient(g, p); ; {
			hasAll[p.index()].Store(g.inspect().Lanes[other] == g.cfg.Lanes)
			if err := g.Sum(ctx, Samples{Count: 2, Batch: 1}, waits, vote); err != nil || waits[0] == 0 {
				return err
			}
		}
	}
	for range 3 {
		c.start(3)
	}
	c.check(c.peers[1])
}

// A meddler stands between two peers, and flips one bit of one connection when it is told to.
type meddler struct {
	net.Listener
	target string
	// connection counts from 1, in the order of their opening, the connections that have carried a large write.
	connection int32
	carriers   atomic.Int32
	arm        sync.Once
	isArmed    atomic.Bool
	running    sync.WaitGroup
}

func (m *meddler) serve() {
	for {
		here, err := m.Accept()
		if err != nil {
			return
		}
		there, err := net.Dial("tcp", m.target)
		if err != nil {
			here.Close()
			continue
		}
		m.running.Go(func() {
			io.Copy(here, there)
			here.Close()
		})
		m.running.Go(func() {
			m.forward(there, here)
			there.Close()
		})
	}
}

func (m *meddler) forward(to io.Writer, from io.Reader) {
	const large = 16 << 10
	var number int32
	buffer := make([]byte, 4*large)
	for {
		n, err := from.Read(buffer)
		if n >= large && number == 0 {
			number = m.carriers.Add(1)
		}
		if n >= large && number >= m.connection && m.isArmed.CompareAndSwap(true, false) {
			buffer[n/2] ^= 1
		}
		if _, werr := to.Write(buffer[:n]); err != nil || werr != nil {
			return
		}
	}
}

// A record that is altered on its way breaks the ring, on the first lane as on a further one. The log gives the cause, and
// the step is finished on the next ring.
//
// Promise: encryption.
func TestAlteredRecordLosesNoStep(t *testing.T) {
	t.Parallel()
	for connection, want := range map[int32]string{1: "encrypted record", 2: "connection 2 of the link"} {
		c := newCluster(t, someSamples)
		c.vector = longGradient
		m, transports := meddledLinks(t, c.secret, connection)
		core, logs := observer.New(zap.DebugLevel)
		c.config = func(i int, cfg *Config) {
			encrypted(i, cfg)
			cfg.Logger = zap.New(core)
			cfg.wrap = func(string, ring.Transport) ring.Transport { return transports[i] }
		}

		// Step 5 goes on summing until the ring breaks, because the second lane opens in the background.
		c.before = func(p *peer) error {
			comm := p.g.current().comm
			for filler := longGradient(nil, nil); p.g.Steps() == 5 && p.g.Retries() == 0; {
				if m.carriers.Load() >= connection {
					m.arm.Do(func() { m.isArmed.Store(true) })
				}
				if err := comm.AllReduce(c.ctx, allreduce.Of(filler), allreduce.Sum); err != nil {
					return err
				}
			}
			return nil
		}
		c.start(2)
		c.start(2)
		c.check()

		if text := fmt.Sprint(logs.All()); !strings.Contains(text, want) || !strings.Contains(text, "not authentic") {
			t.Errorf("the log does not say that a record of connection %d was altered:\n%s", connection, text)
		}
	}
}

// meddledLinks returns encrypted transports with two lanes for the first two peers of a cluster, and the meddler in front of
// the second.
func meddledLinks(t *testing.T, secret []byte, connection int32) (*meddler, [2]*tcp.Transport) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m := &meddler{Listener: listener, connection: connection}
	t.Cleanup(func() {
		m.Close()
		m.running.Wait()
	})

	var transports [2]*tcp.Transport
	addresses := map[string][]string{}
	for i, id := range []string{"p0-0", "p1-0"} {
		credentials, err := membership.TLS(secret, "test", id)
		if err != nil {
			t.Fatal(err)
		}
		transports[i], err = tcp.Listen(tcp.Config{
			ID: id, Run: "test", Secret: secret, TLS: credentials, Privacy: tcp.Always, Connections: 2,
			Resolve: func(peer string) ([]string, error) { return addresses[peer], nil },
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { transports[i].Close() })
	}

	addresses["p0-0"] = []string{transports[0].Addr()}
	addresses["p1-0"] = []string{m.Addr().String()}
	m.target = transports[1].Addr()
	m.running.Go(m.serve)
	return m, transports
}
