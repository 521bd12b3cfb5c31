package elastic

import (
	"os"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/elastic/internal/stats"
)

// This file counts the work that committed steps have done, for the Status and for ringbench report.

// A workCounter adds up the work of all peers in the steps that this peer has committed.
type workCounter struct {
	trained   atomic.Uint64
	inBatches atomic.Bool

	// The training goroutine owns the fields below.

	commits      uint64
	largestBatch float64
	// extraSteps is sampler.State.Own at the last commit.
	extraSteps uint64
	// reportedAt and reportedCommits are the time and the commits of the last report to the launcher.
	reportedAt      time.Time
	reportedCommits uint64
}

func (w *workCounter) unit() string {
	if w.inBatches.Load() {
		return event.Batches
	}
	return event.Samples
}

// countWork counts a committed step.
func (m *member) countWork(done sampler.Step) {
	w := &m.monitor.work

	var work, localSteps uint64
	if state := m.sampler.State; state != nil {
		localSteps = 1 + state.Own - min(w.extraSteps, state.Own)
		w.extraSteps = state.Own
		work = uint64(len(done.All))
	} else {
		// In a loop without Shards, each peer that contributes has the weight 1.
		w.inBatches.Store(true)
		localSteps = uint64(max(m.cfg.Local, 1))
		work = uint64(done.Weights.Total) * localSteps
	}

	w.commits++
	w.trained.Add(work)
	w.largestBatch = max(w.largestBatch, float64(work)/float64(localSteps))
}

// totalsInterval is the time between two reports of a measured run, once it has made many steps.
const totalsInterval = 100 * time.Millisecond

// reportTotals sends this peer's counters to the launcher, if they are due. They are also due whenever the steps have
// grown by an eighth, so that a run can be measured however soon it ends.
func (m *member) reportTotals(gen *generation) {
	w := &m.monitor.work
	if time.Since(w.reportedAt) < totalsInterval && w.commits < w.reportedCommits+w.reportedCommits/8 {
		return
	}
	w.reportedAt = time.Now()
	w.reportedCommits = w.commits

	callBatches := 0
	if m.sampler.Rule.LearnsBatch { // only a loop over Ring.Batches has this rule
		callBatches = m.sampler.State.Samples.Count
	}

	reading, traffic := m.monitor.Read(), gen.traffic()
	host, _ := os.Hostname() // it only serves to count the hosts
	m.emit(event.Event{Kind: event.Measured, Totals: &event.Totals{
		ID:        gen.view.Peers[gen.rank].ID,
		Host:      host,
		View:      gen.view.Epoch,
		Size:      len(gen.view.Peers),
		Steps:     m.sampler.Steps,
		Commits:   w.commits,
		Trained:   float64(w.trained.Load()),
		Unit:      w.unit(),
		Batch:     w.largestBatch,
		Elapsed:   w.reportedAt.Sub(processBegan).Seconds(),
		Computing: reading.Spent[stats.Computing].Seconds(),
		Reducing:  reading.Spent[stats.Reducing].Seconds(),
		Applying:  reading.Spent[stats.Applying].Seconds(),
		Sent:      traffic.Sent,
		Link:      (*event.Link)(m.statusLink(gen)),

		Overlapping: reading.Overlapping.Seconds(),
		SentWithin:  traffic.SentWithin,
		CallBatches: callBatches,
		Why:         m.monitor.Why(),
	}})
}
