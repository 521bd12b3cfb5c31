package elastic

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
)

// What peers see happen is counted by each, and told to who watches.
func TestWatched(t *testing.T) {
	t.Parallel()
	c := newCluster(t, Samples{Count: 64, Batch: 16, Shard: 4, Epochs: 2})
	killed, free := make(chan struct{}), make(chan struct{})
	c.applied = func(p *peer, step uint64) { p.g.Observe("loss", 1/float64(step)) }
	c.before = func(p *peer) error {
		if p.id == "p2-0" && p.g.Steps() == 3 {
			p.kill()
			close(killed)
			return errKilled
		}
		return nil
	}
	c.at = func(p *peer, s Shard) error {
		if p.id != "p2-0" && s.Step == 7 {
			<-free
		}
		return nil
	}
	c.config = func(i int, cfg *Config) { cfg.Metrics = "127.0.0.1:0" }
	pages := make(chan string, 16)
	c.heard = func(p *peer, e event.Event) {
		if e.Kind == "metrics" && p.id == "p0-0" {
			pages <- e.Addr
		}
	}
	for range 3 {
		c.start(3)
	}
	<-killed
	p := c.peers[0]
	<-p.began
	for c.glance(p, 0).Status.Steps < 7 {
		time.Sleep(10 * time.Millisecond) // for what is asked from outside there is no event
	}
	g := c.glance(p, 0)
	if g.Status.Retries == 0 || len(g.Status.Observed) != 1 || float64(g.Status.Observed["loss"]) != 1./6 || g.Ended {
		t.Errorf("%+v", g)
	}
	kinds := map[string]Event{}
	for _, e := range g.Events {
		if e.Kind != EventView || e.Lost != nil {
			kinds[e.Kind] = e
		}
	}
	if v := kinds[EventView]; !slices.Equal(v.Lost, []string{"p2-0"}) || len(v.Peers) != 2 || len(v.Was) != 3 {
		t.Errorf("view %+v in %+v", v, g.Events)
	}
	if kinds[EventRetry].Step != 3 || kinds[EventBroken].Text == "" {
		t.Errorf("events %+v", g.Events)
	}
	if late := c.glance(p, g.Last); len(late.Events) != 0 {
		t.Errorf("told twice: %+v", late.Events)
	}
	// Samples: 16 three times, 12 without the dead peer, the 4 left of that walk, and 16 twice.
	text := c.ask(p, "/metrics")
	for _, want := range []string{
		"ringrun_step 7\n", "ringrun_step_seconds_count 6\n", "ringrun_samples_total 96\n", "ringrun_peers_lost_total 1\n",
		"ringrun_retries_total 1\n", "ringrun_ring_breaks_total 1\n", `ringrun_phase_seconds_total{phase="computing"}`, "ringrun_view_peers 2\n",
	} {
		if !strings.Contains(text, "\n"+want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}
	resp, err := http.Get(<-pages)
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(resp.Body)
	resp.Body.Close()
	if err != nil || !strings.Contains(string(b), "\nringrun_step 7\n") {
		t.Errorf("%v: %s", err, b)
	}
	close(free)
	for _, p := range c.peers {
		<-p.done
		if p.err != nil && p.id != "p2-0" {
			t.Errorf("%s: %v", p.id, p.err)
		}
	}
}

// Who asks a peer that has reported a view is told who is in it, though its ring
// does not stand yet.
func TestStatusOfNewView(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		var asked atomic.Int32
		c.heard = func(p *peer, e event.Event) {
			if e.Kind != "view" || e.Epoch > 2 {
				return
			}
			<-p.began
			s := p.g.inspect()
			if s.Epoch != e.Epoch || s.Rank != e.Rank || !slices.Equal(s.Peers, statusPeers(p.g.newestView())) || len(s.Peers) != len(e.Peers) {
				t.Errorf("%+v after %+v", s, e)
			}
			asked.Add(1)
		}
		c.start(2)
		c.start(2)
		c.wait()
		if c.check(); asked.Load() < 2 {
			t.Errorf("%d views", asked.Load())
		}
	})
}

// client returns a client for control requests to p. In virtual time it is the peer's own, since any other would dial on
// this machine.
func (c *cluster) client(p *peer) *http.Client {
	c.t.Helper()
	client, err := membership.ControlClient(c.secret, "test")
	if c.net != nil {
		client, err = p.g.node().ControlClient()
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return client
}

func (c *cluster) ask(p *peer, path string) string {
	c.t.Helper()
	client := c.client(p)
	defer client.CloseIdleConnections()
	req, err := http.NewRequestWithContext(c.ctx, http.MethodGet, "http://"+p.g.node().Addr()+path, nil)
	if err != nil {
		c.t.Fatal(err)
	}
	resp, err := client.Do(req)
	if err != nil {
		c.t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		c.t.Fatalf("%s: %s %v: %s", path, resp.Status, err, b)
	}
	return string(b)
}

func (c *cluster) glance(p *peer, after uint64) (g Glance) {
	c.t.Helper()
	if err := json.Unmarshal([]byte(c.ask(p, fmt.Sprintf("/glance?events=%d&points=0", after))), &g); err != nil {
		c.t.Fatal(err)
	}
	return g
}

func TestNumber(t *testing.T) {
	for x, want := range map[float64]string{1.5: "1.5", math.Inf(1): "null", math.NaN(): "null"} {
		b, err := json.Marshal(map[string]Number{"x": Number(x)})
		if err != nil || string(b) != `{"x":`+want+`}` {
			t.Errorf("%v is %s, %v", x, b, err)
		}
		var back map[string]Number
		if err := json.Unmarshal(b, &back); err != nil || want == "null" && !math.IsNaN(float64(back["x"])) {
			t.Errorf("%s is %v, %v", b, back, err)
		}
	}
}
