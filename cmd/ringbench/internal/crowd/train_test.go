package crowd

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/examples"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/sim"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

func cluster(t *testing.T, peers int, options string) *sim.Cluster {
	t.Helper()
	g := sim.Group{Peers: peers}
	err := g.Set(options)
	c, err2 := sim.NewCluster(1, g)
	if err != nil || err2 != nil {
		t.Fatal(err, err2)
	}
	return c
}

func simulate(t *testing.T, run Training, s plan.Setup) (o Outcome) {
	t.Helper()
	run.Model = s
	if err := run.Simulate(t.Context(), []examples.Way{{Codec: s.Codec, Local: s.Alone}}, func(got Outcome) { o = got }); err != nil {
		t.Fatal(err)
	}
	return o
}

// reduceForReal returns how long package allreduce takes for the buckets of s, frame by frame.
func reduceForReal(t *testing.T, c *sim.Cluster, s plan.Setup) float64 {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // as in Play
	g := &simGroup{played: true, net: newNetwork(c, sim.FrameBytes)}
	defer g.close()
	var sites []string
	for i, p := range c.Peers {
		g.ids, sites = append(g.ids, fmt.Sprint("p", i)), append(sites, fmt.Sprint(p.Site))
		g.peers = append(g.peers, &peer{host: g.net.host(g.ids[i])})
	}
	_, err := g.play(t.Context(), "", 1, Cost{}, func(ctx context.Context, p *peer) error {
		r, err := ring.Open(ctx, ring.Config{Self: p.host.id, Peers: g.ids, Epoch: 1, Transport: p.host, Silence: never})
		if err != nil {
			return err
		}
		if p.comm = allreduce.New(r, allreduce.Config{}); c.Sites[len(c.Sites)-1].Host {
			return p.comm.ByHosts(ctx, sites)
		}
		return p.comm.BySites(ctx, sites)
	})
	if err != nil {
		t.Fatal(err)
	}
	part, err := g.play(t.Context(), "", 1, Cost{}, func(ctx context.Context, p *peer) (err error) {
		var works []*allreduce.Work
		for _, b := range s.Buckets() {
			works = append(works, p.comm.Start(allreduce.Of(make([]float32, b.Bytes/4)), allreduce.Sum))
		}
		for _, w := range works {
			err = errors.Join(err, w.Wait(ctx))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return part.MS
}

func TestFlowsAgreeWithTheRealCode(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, tt := range []struct {
		peers, bytes, buckets int
		options               string
	}{
		{4, 8 << 20, 1, "rate=1Gbit latency=100us"},
		{8, 4 << 20, 8, "rate=1Gbit latency=100us"},
		{32, 256 << 10, 1, "rate=1Gbit latency=1ms"},
		{16, 2 << 20, 4, "rate=1Gbit latency=5ms"},
		{12, 4 << 20, 4, sim.Scenarios["homes"]},
		{12, 8 << 20, 2, "sites=3 uplink=50Mbit rtt=60ms rate=10Gbit latency=100us"},
		{7, 8 << 20, 2, "sites=2 uplink=100Mbit rtt=20ms rate=1Gbit latency=100us"},
		{12, 8 << 20, 2, "slots=4 rate=10Gbit latency=20us"},
	} {
		run := Training{Cluster: cluster(t, tt.peers, tt.options)}
		s := plan.Setup{Params: tt.bytes / 4, Compute: time.Second, First: tt.bytes / tt.buckets, Bucket: tt.bytes / tt.buckets}
		r, err := run.round(t.Context(), s)
		want := reduceForReal(t, run.Cluster, s)
		off := ms(r.reduce)/want - 1
		if t.Logf("%+v: %.1f ms by flows, %.1f ms by frames, %+.1f %%", tt, ms(r.reduce), want, 100*off); err != nil || math.Abs(off) > 0.05 {
			t.Errorf("want at most 5 %% between them (%v)", err)
		}
	}
}

func TestSameSeedSameOutcome(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	s := plan.Setup{Params: 25e6, Compute: time.Second, Codec: "int8", Alone: 50}
	run := Training{Cluster: cluster(t, 100, sim.Scenarios["homes"]), For: 24 * time.Hour, Restart: 10 * time.Minute, Seed: 7}
	first, again := simulate(t, run, s), simulate(t, run, s)
	run.Seed++
	if other := simulate(t, run, s); first != again || first == other || first.Failures == 0 {
		t.Errorf("%+v, again %+v, with another seed %+v", first, again, other)
	}
}

// One of four peers dies in the middle of an hour, and is back a quarter of an hour later.
func TestGoodputOfOneDeath(t *testing.T) {
	run := Training{Cluster: cluster(t, 4, "rate=10Gbit latency=10us deaths=30m"), For: time.Hour, Restart: 15 * time.Minute}
	o := simulate(t, run, plan.Setup{Params: 1000, Compute: time.Second})
	if o.Failures != 1 || math.Abs(o.Goodput-15./16) > 0.001 || math.Abs(o.Restarting-3./4) > 0.001 {
		t.Errorf("%+v, want a goodput of 15/16, and 3/4 with a restart", o)
	}
}
