package loop

import (
	"cmp"
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/local"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A centring learns the centre of noisy points. Its loss is the mean squared distance to the points.
type centring struct {
	peers, length        int
	codec, robust, route string
	shares               string
	local                int
	delay                int
	ready                bool // gradients are sent during the pass
	guest                bool // the bad peer is one

	// The gradients of the last peer are multiplied by times, from a pass on.
	times float64
	from  int
	dies  int // the pass before which the second peer fails; 0: none
}

const centringSteps = 160

var errDies = errors.New("the test ends this peer")

// A centred peer has finished its loop.
type centred struct {
	weights []float32
	metric  float64 // the last average of the loop's own factor
	stats   adapter.Stats
}

func (c centring) learn(tr *Trainer, me int) (p centred, err error) {
	w, dw, factor := make([]float32, c.length), make([]float32, c.length), 0.0
	tr.Param("first", w[:c.length/2], dw[:c.length/2])
	tr.Param("second", w[c.length/2:], dw[c.length/2:])
	tr.Average(&factor)
	pass := 0
	for shard := range tr.Shards(elastic.Samples{Count: 32 * centringSteps, Batch: 32, Shard: 4, Epochs: 1, Seed: 1}) {
		times := 1.0
		if me == c.peers-1 && pass >= c.from {
			times = c.times
		}
		if pass++; me == 1 && pass == c.dies {
			return p, tr.Fail(errDies)
		}
		for _, sample := range shard.Samples {
			r := rand.New(rand.NewPCG(uint64(sample), 1))
			for i := range w {
				dw[i] += float32(times * (float64(w[i]) - 3 - r.NormFloat64()))
			}
			factor += times
		}
		if c.ready {
			tr.Ready("second")
			tr.Ready("first")
		}
		if tr.Step() {
			for i := range w {
				w[i] -= 0.1 * dw[i]
			}
			p.metric = factor
		}
	}
	p.weights, p.stats = w, tr.adapter.Stats()
	return p, tr.Close()
}

// run returns the final loss, relative to the least possible, and the peers.
func (c centring) run(t *testing.T) (loss float64, all []centred) {
	t.Helper()
	s := newCluster(t)
	s.codec = c.codec
	s.config = func(i int, cfg *elastic.Config) {
		cfg.Shares = c.shares
		if cfg.Robust, cfg.Transport = c.robust, c.route; c.guest && i == c.peers-1 {
			asGuest(t, &cfg.Membership)
		}
	}
	var opts []Option
	if c.local > 0 {
		opts = append(opts, Local(c.local, local.Average(), local.Delay(c.delay)))
	}
	all = make([]centred, c.peers)
	var wait sync.WaitGroup
	for i := range all {
		wait.Go(func() {
			tr, err := s.join(i, c.peers, opts...)
			if err == nil {
				all[i], err = c.learn(tr, i)
			}
			if err != nil && !errors.Is(err, errDies) {
				t.Errorf("peer %d: %v", i, err)
			}
		})
	}
	wait.Wait()
	for i, p := range all {
		if p.weights != nil && !slices.Equal(p.weights, all[0].weights) {
			t.Errorf("peer %d has other weights than the first", i)
		}
	}
	for _, w := range all[0].weights {
		loss += (1 + float64((w-3)*(w-3))) / float64(c.length)
	}
	return loss, all
}

// A peer whose gradients are far too large costs less than 2 % of the loss, however they travel, and its averages
// do not count.
func TestBound(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for name, c := range map[string]centring{
		"from the start":  {peers: 8, length: 20, times: 100},
		"from the middle": {peers: 8, length: 20, times: 100, from: centringSteps / 2, route: "tcp", ready: true},
		"off":             {peers: 8, length: 20, times: 100, robust: "off"},
		"a peer leaves":   {peers: 4, length: 20, times: 100, route: "tcp", ready: true, dies: 3},
		"half":            {peers: 3, length: 2048, times: 1e30, codec: "half"},
		"topk":            {peers: 3, length: 2048, times: 1e30, codec: "topk:0.5,warmup=0"},
		"NaN of a guest":  {peers: 2, length: 20, times: math.NaN(), from: 9, guest: true, route: "tcp", ready: true},
	} {
		t.Run(name, func(t *testing.T) {
			if c.robust == "" && !c.guest { // a guest is bounded by default
				c.robust = "bound"
			}
			loss, all := c.run(t)
			if on := c.robust != "off"; loss < 1.02 != on || on && math.Abs(all[0].metric-1) > 1e-9 {
				t.Errorf("the loss is %v times the least, and the average of 1 is %v", loss, all[0].metric)
			}
			if good, bad := all[0].stats, all[c.peers-1].stats; c.ready && bad.Held <= good.Held {
				t.Errorf("the bad peer does not hold its gradients back: %v, and a good one: %v", bad, good)
			}
		})
	}
}

func TestBoundOfRounds(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for name, c := range map[string]centring{
		"from the start": {peers: 8, length: 20, local: 4, times: 100},
		"delayed":        {peers: 8, length: 20, local: 4, times: 100, from: centringSteps / 2, route: "tcp", delay: 2},
		"off":            {peers: 8, length: 20, local: 4, times: 100, robust: "off"},
		"topk":           {peers: 4, length: 2048, local: 4, times: 100, codec: "topk:0.5,warmup=0"},
	} {
		t.Run(name, func(t *testing.T) {
			c.robust = cmp.Or(c.robust, "bound")
			if loss, _ := c.run(t); loss < 1.02 != (c.robust != "off") {
				t.Errorf("the loss is %v times the least", loss)
			}
		})
	}
}

// TestOwnersAreNotScaledByDefault checks that a peer with far larger gradients counts in full by default, in the
// weights and in the averages, with and without local steps.
func TestOwnersAreNotScaledByDefault(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for name, c := range map[string]centring{
		"steps":  {peers: 8, length: 20, times: 18, route: "tcp", ready: true},
		"rounds": {peers: 8, length: 20, times: 18, local: 4},
	} {
		t.Run(name, func(t *testing.T) {
			c.shares = "even"
			_, byDefault := c.run(t)
			c.robust = "off"
			_, off := c.run(t)

			if !slices.Equal(byDefault[0].weights, off[0].weights) || byDefault[0].metric != off[0].metric {
				t.Errorf("the default learns %+v, and -robust off %+v", byDefault[0], off[0])
			}
		})
	}
}

// A peer that climbs where the others descend has an ordinary norm. The bound lets it pass, and the median does not.
func TestMedian(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for name, c := range map[string]centring{
		"mean":          {peers: 3, length: 100, local: 4, times: -1.5},
		"median":        {peers: 3, length: 100, local: 4, times: -1.5, robust: "median"},
		"a peer leaves": {peers: 5, length: 100, local: 4, times: -1.5, robust: "median", codec: "int8", route: "tcp", delay: 2, dies: 30},
	} {
		t.Run(name, func(t *testing.T) {
			if loss, _ := c.run(t); loss < 1.1 != (c.robust == "median") {
				t.Errorf("the loss is %v times the least", loss)
			}
		})
	}
}

// asGuest replaces the secret of a peer by a guest's credential, which a peer of an earlier run with that secret gives.
func asGuest(t *testing.T, m *membership.Config) {
	n, err := membership.Start(t.Context(), membership.Config{Run: m.Run, Secret: m.Secret, Found: true})
	if err == nil {
		defer n.Close()
		ticket, _ := membership.Invite(m.Secret, n.Run(), []string{n.Addr()}, membership.Invitation{Expires: time.Now().Add(time.Hour)})
		m.Secret, _, err = ticket.Redeem(t.Context())
	}
	if err != nil {
		t.Error(err)
	}
}
