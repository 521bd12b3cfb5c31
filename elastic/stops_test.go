package elastic

import (
	"flag"
	"testing"
	"time"
)

var (
	stopTime  = flag.Duration("stop", 0, "for how long a peer of TestStops stops in every third step")
	stopStep  = flag.Duration("stop.step", 48*time.Millisecond, "what a step takes there otherwise")
	stopPeers = flag.Int("stop.peers", 4, "how many peers there are")
)

// How many steps the peers make while one of them stops now and then: if the others wait for it, and if
// they need not.
func TestStops(t *testing.T) {
	if *stopTime == 0 {
		t.Skip("this measures, with -stop 300ms")
	}
	const begin = 50 // steps of 150, in which peers find out who is late
	rate := func(shares string) float64 {
		c := newCluster(t, Samples{Count: 1200, Batch: 240, Epochs: 30})
		c.config = func(_ int, cfg *Config) { cfg.Shares = shares }
		var from, to time.Time
		var last uint64
		c.at = func(p *peer, s Shard) error {
			if p.index() == 0 && s.Step <= begin {
				from = time.Now()
			}
			d := *stopStep * time.Duration(len(s.Samples)**stopPeers) / time.Duration(c.samples.Batch)
			if p.index() == 1 && s.Step%3 == 0 {
				d += *stopTime
			}
			time.Sleep(d)
			return nil
		}
		c.applied = func(p *peer, step uint64) {
			if p.index() == 0 {
				last, to = step, time.Now()
			}
		}
		for range *stopPeers {
			c.start(*stopPeers)
		}
		c.check()
		return float64(last-begin) / to.Sub(from).Seconds()
	}
	waiting, free := rate("even"), rate("auto")
	t.Logf("%d peers, steps of %v, stops of %v: %.1f steps/s if all wait, %.1f if not: %.2f times", *stopPeers, *stopStep, *stopTime, waiting, free, free/waiting)
}
