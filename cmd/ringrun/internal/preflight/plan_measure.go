package preflight

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership/input"
)

// Measured inputs for ringrun plan. -from takes two snapshots of the counters of a live run, and derives the
// compute time and the model size from their differences. -links reads the output of ringrun doctor -json.

// observed is the measured step time of a live run, beside the prediction for it.
type observed struct {
	Peers     int           `json:"peers"`
	Steps     uint64        `json:"steps"`
	Step      time.Duration `json:"step_ns"`
	Predicted time.Duration `json:"predicted_ns"` // 0 if there is no prediction

	linkUnknown bool // the peers have links, but no valid measurement of them
}

// observeTime is how long a run is watched.
const observeTime = 3 * time.Second

func (o *observed) print(w io.Writer) {
	if o.Predicted == 0 {
		fmt.Fprintf(w, "the run of %s takes %v a step (%d steps seen)\n", console.Count(o.Peers, "peer"), formatDuration(o.Step), o.Steps)
		return
	}
	fmt.Fprintf(w, "the run of %s takes %v a step (%d steps seen); the prediction is %v, %+.0f %%\n",
		console.Count(o.Peers, "peer"), formatDuration(o.Step), o.Steps, formatDuration(o.Predicted), 100*(o.Predicted.Seconds()/o.Step.Seconds()-1))
}

// observe fills in the Setup from the live run at addr: the compute time, the model size, and the link.
func (p *Forecast) observe(ctx context.Context, c *cli.Command, addr string) error {
	a, err := runs.NewClient(ctx, c, addr)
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

// compare fills in the Setup from two snapshots of the same peers, taken took apart.
func (p *Forecast) compare(before, after []runs.Answer, took time.Duration) error {
	if len(before) != len(after) {
		return fmt.Errorf("-from: the number of peers changed from %d to %d during the measurement", len(before), len(after))
	}
	n := len(after)
	var compute, update, sent, gathered []float64
	var steps uint64
	for i, last := range after {
		first := before[i]
		if first.Err != nil || last.Err != nil || first.ID != last.ID || first.Epoch != last.Epoch || last.Steps <= first.Steps {
			return fmt.Errorf("-from: %s made no step in %v, or the view has changed: try again", last.Peer.ID, took)
		}
		steps = last.Steps - first.Steps
		per := func(of elastic.Phase) float64 { return (last.Spent[of] - first.Spent[of]) / float64(steps) }
		compute, update = append(compute, per(elastic.Computing)), append(update, per(elastic.Applying))
		factors := float64(last.Gathered - first.Gathered)
		gathered = append(gathered, factors/float64(steps))
		sent = append(sent, (float64(last.Sent-first.Sent)-factors)/float64(steps))
	}
	s := &p.Setup
	s.Peers, s.Codec = n, after[0].Codec
	s.Compute, s.Update = ofSeconds(slices.Max(compute)), ofSeconds(slices.Max(update))
	if n > 1 {
		// In a ring all-reduce each peer sends 2(n-1)/n of the encoded bytes; share is the codec's compression.
		share := cmp.Or(plan.Share(s.Codec), 1)
		s.Tables = tablesOf(before, after, steps)
		dense := max(0, slices.Max(sent)-float64(n-1)*s.Tables.Bytes(s.Width))
		s.Params = s.Tables.Params + int(dense*float64(n)/(2*float64(n-1))/float64(s.Width)/share)

		// In a gather each peer sends all parts but one.
		total := 0.0
		for _, bytes := range gathered {
			total += bytes
		}
		s.Factors = int(total / float64(n-1))
	}
	p.Run = &observed{Peers: n, Steps: steps, Step: took / time.Duration(steps)}
	switch link := after[0].Link; {
	case link == nil:
		s.Slots = max(s.Slots, n) // they share memory
	case link.Bandwidth >= input.MaxRate:
		// A large vector took no longer than a small one, so the peers have timed their waits for a processor.
		p.Run.linkUnknown = true
		return nil
	default:
		s.Link = plan.Link{Latency: ofSeconds(link.Latency), Bandwidth: link.Bandwidth}
	}
	now := *s
	now.Jitter = 0 // the measured times include it
	if r, err := now.Predict(); err == nil {
		p.Run.Predicted = r.Step
	}
	return nil
}

// tablesOf returns the embeddings whose rows have travelled in the steps between two snapshots.
func tablesOf(before, after []runs.Answer, steps uint64) (t plan.Tables) {
	var sent uint64
	for i, last := range after {
		if r := last.Rows; r != nil {
			sent += r.Total - cmp.Or(before[i].Rows, new(elastic.StatusRows)).Total
			t.Params, t.Length = int(r.Of*r.Width), int(r.Width)
		}
	}
	if t.Touched = int(sent / steps / uint64(len(after))); t.Touched == 0 {
		return plan.Tables{}
	}
	return t
}

func ofSeconds(x float64) time.Duration { return time.Duration(x * float64(time.Second)) }

// slowestLink returns the slowest link in a file that ringrun doctor -json has written.
func slowestLink(file string) (plan.Link, error) {
	text, err := input.ReadFile(file)
	if err != nil {
		return plan.Link{}, fmt.Errorf("-links: %w", err)
	}
	var found struct{ Pairs []pair }
	if err := json.Unmarshal([]byte(text), &found); err != nil {
		return plan.Link{}, fmt.Errorf("-links %s: expected the output of ringrun doctor -json: %w", file, err)
	}
	l := linksOf(found.Pairs).Limit()
	if l.Bandwidth == 0 {
		return l, fmt.Errorf("-links %s: the file has no measurement between two hosts: create it with ringrun doctor -H a,b -json", file)
	}
	return l, nil
}
