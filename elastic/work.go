package elastic

import (
	"cmp"
	"os"
	"runtime"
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

	// described is the last argument of Guide.Describe, and totals are those of the last commit of a measured run.
	described event.Course
	totals    event.Totals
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
// grown by an eighth, so that a run can be measured however soon it ends. epoch is that of the committed step.
func (m *member) reportTotals(gen *generation, epoch int) {
	w := &m.monitor.work
	now, reading := time.Now(), m.monitor.Read()
	t := event.Totals{
		ID:          gen.view.Peers[gen.rank].ID,
		View:        gen.view.Epoch,
		Size:        len(gen.view.Peers),
		Steps:       m.sampler.Steps,
		Commits:     w.commits,
		Trained:     float64(w.trained.Load()),
		Unit:        w.unit(),
		Batch:       w.largestBatch,
		Elapsed:     now.Sub(processBegan).Seconds(),
		Computing:   reading.Spent[stats.Computing].Seconds(),
		Reducing:    reading.Spent[stats.Reducing].Seconds(),
		Applying:    reading.Spent[stats.Applying].Seconds(),
		Overlapping: reading.Overlapping.Seconds(),
		Course:      m.course(epoch),
	}

	isReportable := t.Follow(w.totals)
	w.totals = t
	isDue := now.Sub(w.reportedAt) >= totalsInterval || w.commits >= w.reportedCommits+w.reportedCommits/8
	if !isReportable || !isDue {
		return
	}
	w.reportedAt = now
	w.reportedCommits = w.commits

	traffic := gen.traffic()
	t.Sent, t.SentWithin = traffic.Sent, traffic.SentWithin
	t.Link = (*event.Link)(m.statusLink(gen))
	t.Why = m.monitor.Why()
	t.Host, _ = os.Hostname() // it only serves to count the hosts
	t.Course.Threads = cmp.Or(t.Course.Threads, runtime.GOMAXPROCS(0))
	if m.sampler.Rule.LearnsBatch { // only a loop over Ring.Batches has this rule
		t.CallBatches = m.sampler.State.Samples.Count
	}
	m.emit(event.Event{Kind: event.Measured, Totals: &t})
}

// course completes what an adapter has described with what the sampler knows.
func (m *member) course(epoch int) event.Course {
	w, state := &m.monitor.work, m.sampler.State
	c := w.described
	if state == nil || m.sampler.Rule.LearnsBatch { // the epochs of a loop over Ring.Batches may have several calls
		return c
	}

	c.Epoch = epoch
	c.PerEpoch = float64(max(state.Count(), 0))
	c.Parts = int(w.largestBatch) / state.Samples.Shard

	// The limits hold for each call of Shards, and nothing shows how many calls a program will make after its second.
	if !m.sampler.Rule.Guided && m.sampler.Calls == 1 {
		c.MaxEpochs, c.MaxSteps = state.Samples.Epochs, int(state.Samples.Steps)
	}
	return c
}
