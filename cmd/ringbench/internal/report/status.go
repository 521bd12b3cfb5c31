package report

import (
	"bytes"
	"context"
	"encoding/json"
	"os/exec"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
)

// A launcher up to version 0.4.0 passes no counters on, so they are read from ringrun status. That does not show the work
// of a step, which is therefore taken to follow the batch policy.

// assumedUnit is the unit of such a measurement: the work in a step of one peer.
const assumedUnit = "steps"

// askStatus returns the totals of the peers that have made a step, or none if the run at addr does not answer.
func askStatus(ctx context.Context, launcher *exec.Cmd, addr, scaling string) (all []event.Totals) {
	ask := exec.CommandContext(ctx, launcher.Path, "status", "-json", addr)
	ask.Env = launcher.Env
	text, _ := ask.Output() // it fails while peers join or end, and the watcher reports missing steps

	decoder := json.NewDecoder(bytes.NewReader(text))
	for {
		var s elastic.Status
		if decoder.Decode(&s) != nil {
			return all
		}
		if s.Steps > 0 {
			all = append(all, totalsOf(s, scaling))
		}
	}
}

func totalsOf(s elastic.Status, scaling string) event.Totals {
	batch := 1.0
	if scaling == Weak {
		batch = float64(len(s.Peers))
	}

	return event.Totals{
		ID:        s.ID,
		Host:      s.Host,
		View:      s.Epoch,
		Size:      len(s.Peers),
		Steps:     s.Steps,
		Commits:   s.Steps,
		Trained:   batch * float64(s.Steps),
		Unit:      assumedUnit,
		Batch:     batch,
		Elapsed:   s.Uptime,
		Computing: s.Spent[elastic.Computing],
		Reducing:  s.Spent[elastic.Reducing],
		Applying:  s.Spent[elastic.Applying],
		Sent:      s.Sent,
		Why:       s.Why,
		Link:      (*event.Link)(s.Link),
	}
}
