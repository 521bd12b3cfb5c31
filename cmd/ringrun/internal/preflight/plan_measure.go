package preflight

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/urfave/cli/v3"
)

// Observed is what ringrun plan -from has measured of a run, and what the model predicts for it. This file
// has the two sources of measurements: such a run, and the file of -links.
type observed struct {
	Peers     int           `json:"peers"`
	Steps     uint64        `json:"steps"`
	Step      time.Duration `json:"step_ns"`
	Predicted time.Duration `json:"predicted_ns"`
}

// observeTime is how long a run is watched.
const observeTime = 3 * time.Second

func (o *observed) print(w io.Writer) {
	fmt.Fprintf(w, "the run of %s takes %v a step (%d steps seen); the model says %v for it, %+.0f %%\n",
		console.Count(o.Peers, "peer"), milli(o.Step), o.Steps, milli(o.Predicted), 100*(o.Predicted.Seconds()/o.Step.Seconds()-1))
}

// observe fills in what a run that goes on tells: what a step takes one peer, what
// it sends, and what its links carry.
func (p *Forecast) observe(ctx context.Context, c *cli.Command, addr string) error {
	a, err := runs.NewClient(c, addr)
	if err != nil {
		return err
	}
	before, err := a.All(ctx)
	if err != nil {
		return err
	}
	if err := proc.Sleep(ctx, observeTime); err != nil {
		return err
	}
	after, err := a.All(ctx)
	if err != nil {
		return err
	}
	return p.compare(before, after, observeTime)
}

// compare takes the differences of two looks at the same peers.
func (p *Forecast) compare(before, after []runs.Answer, took time.Duration) error {
	if len(before) != len(after) {
		return fmt.Errorf("-from: peers have come or gone meanwhile: %d, then %d", len(before), len(after))
	}
	n := len(after)
	var compute, update, sent []float64
	var steps uint64
	for i, b := range after {
		a := before[i]
		if a.Err != nil || b.Err != nil || a.ID != b.ID || a.Epoch != b.Epoch || b.Steps <= a.Steps {
			return fmt.Errorf("-from: %s made no step in %v, or the view has changed: try again", b.Peer.ID, took)
		}
		steps = b.Steps - a.Steps
		per := func(of elastic.Phase) float64 { return (b.Spent[of] - a.Spent[of]) / float64(steps) }
		compute, update = append(compute, per(elastic.Computing)), append(update, per(elastic.Applying))
		sent = append(sent, float64(b.Sent-a.Sent)/float64(steps))
	}
	s := &p.Setup
	s.Peers, s.Codec = n, after[0].Codec
	s.Compute, s.Update = ofSeconds(slices.Max(compute)), ofSeconds(slices.Max(update))
	if n > 1 {
		share := cmp.Or(plan.Share(s.Codec), 1)
		s.Params = int(slices.Max(sent) * float64(n) / (2 * float64(n-1)) / float64(s.Width) / share)
	}
	p.Run = &observed{Peers: n, Steps: steps, Step: took / time.Duration(steps)}
	if link := after[0].Link; link != nil {
		s.Link = plan.Link{Latency: ofSeconds(link.Latency), Bandwidth: link.Bandwidth}
	} else {
		s.Slots = max(s.Slots, n) // they share memory
	}
	now := *s
	now.Jitter = 0 // it is in what was measured
	if r, err := now.Predict(); err == nil {
		p.Run.Predicted = r.Step
	}
	return nil
}

func ofSeconds(x float64) time.Duration { return time.Duration(x * float64(time.Second)) }

// parseBandwidth returns bytes of payload a second: 1Gbit is a line rate, 118MB is
// what arrives.
func parseBandwidth(s string) (float64, error) {
	x, bits, err := input.Rate(s)
	if bits {
		x *= payload
	}
	return x, err
}

// slowestLink returns the slowest link in a file that ringrun doctor -json has written.
func slowestLink(file string) (plan.Link, error) {
	text, err := input.ReadFile(file)
	if err != nil {
		return plan.Link{}, fmt.Errorf("-links: %w", err)
	}
	var found struct{ Pairs []pair }
	if err := json.Unmarshal([]byte(text), &found); err != nil {
		return plan.Link{}, fmt.Errorf("-links %s: want what ringrun doctor -json prints: %w", file, err)
	}
	l, _ := slowest(found.Pairs)
	if l.Bandwidth == 0 {
		return l, fmt.Errorf("-links %s: no pair of hosts was measured in it: ringrun doctor -H a,b -json", file)
	}
	return l, nil
}

// slowest returns the least bandwidth and the greatest latency of all pairs, and the pair with that
// bandwidth: a ring is as fast as its slowest link.
func slowest(pairs []pair) (l plan.Link, at pair) {
	for _, p := range pairs {
		if len(p.Ways) == 0 || p.Ways[0].Bandwidth <= 0 {
			continue
		}
		w := p.Ways[0]
		if l.Bandwidth == 0 || w.Bandwidth < l.Bandwidth {
			l.Bandwidth, at = w.Bandwidth, p
		}
		l.Latency = max(l.Latency, w.RTT/2+hopWork)
	}
	return l, at
}
