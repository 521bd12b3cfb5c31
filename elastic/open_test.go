package elastic

import (
	"context"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A slothful transport takes longer to open a link than a ring of two has on a machine that is
// not busy.
type slothful struct{ ring.Transport }

func (s slothful) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	select {
	case <-time.After(openTime(2) + time.Second/2):
		return s.Transport.Dial(ctx, e)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// On a busy machine links take long to open, and the ring has the time.
func TestRingOpensOnBusyMachine(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		c.config = func(_ int, cfg *Config) {
			cfg.load = func() float64 { return 20 }
			cfg.wrap = func(_ string, links ring.Transport) ring.Transport { return slothful{links} }
		}
		c.start(2)
		c.start(2)
		c.check()
		if v := c.peers[0].g.View(); v != 2 {
			t.Errorf("they train in view %d, want 2: the first ring of both opens", v)
		}
	})
}

// If measuring a ring takes too long, the peers train on guessed costs. They are real, since simulated ones do not measure.
func TestMeasuringTimesOut(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	const measureTime = 4 * time.Second

	c := newCluster(t, someSamples)
	c.config = func(_ int, cfg *Config) { cfg.measureTime = measureTime }

	// Only the measurement sends such long frames.
	c.tap = &tap{see: func(_ *peer, _ ring.Edge, _ ring.Header, payload []byte) error {
		if len(payload) > 16<<10 {
			time.Sleep(measureTime)
		}
		return nil
	}}
	for range 3 {
		c.start(3)
	}
	c.check()
	if v := c.peers[0].g.View(); v < 3 {
		t.Errorf("they train in view %d, so the first measurement has not timed out", v)
	}
}
