package elastic

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/ending"
	"github.com/ringrun/ringrun/ring"
	"go.uber.org/zap"
)

// This file is the control traffic between steps. After a step, at most every few milliseconds, each peer
// writes a report, and one small all-reduce takes the maximum of each of its words. So all peers learn after
// the same step whether their hashes are equal, and whether to switch to the next view (list of peers).
// member.commit calls exchangeReports.

// A reportExchange is the state of that all-reduce in one generation. It starts after one step and is read
// after the next, so usually no peer waits for it.
type reportExchange struct {
	steps    int           // since the last exchange started
	interval int           // steps from one exchange to the next
	minPause time.Duration // see minPauseFor
	mine     report        // this peer's report in the last exchange
	words    summary       // the summary, and after it the words of the features
	work     *allreduce.Work
	arrived  bool // work has ended
}

// exchangeReports follows each committed step. It reads the reports that started earlier, starts the next
// ones if they are due, and may end the generation. A ring that breaks meanwhile is left to sync.
func (m *member) exchangeReports(ctx context.Context, gen *generation) error {
	t, before := &gen.reports, gen.participants
	if all, err := before.stepDone(ctx); !all || err != nil {
		return err
	}
	t.steps++
	if t.work != nil { // begun after an earlier step
		if heard, err := m.awaitReports(ctx, gen); !heard {
			return err
		}
		t.work, t.arrived, t.interval = nil, false, t.words.interval()
		if t.words.differ() {
			return m.gatherReports(ctx, gen)
		}
		words, err := []uint64(t.words[summaryWords:]), error(nil)
		for _, f := range m.features {
			f.afterCompare(gen, t.mine, nil)
			if words, err = f.readReports(ctx, gen, words); err != nil {
				return err
			}
		}
		if gen.participants != before { // some peers may not be in the next steps
			if all, err := gen.participants.stepDone(ctx); !all || err != nil {
				return err
			}
		}
	}
	if t.steps < t.interval && !m.sampler.WasWhole() { // always report after a whole step (flush.go): only then may the view change
		return nil
	}
	m.startReports(gen)
	if !t.mine.urgent() {
		return nil
	}
	if heard, err := m.awaitReports(ctx, gen); !heard {
		return err
	}
	m.switchView(gen)
	return nil
}

// startReports starts the all-reduce of the reports.
func (m *member) startReports(gen *generation) {
	t := &gen.reports
	t.steps, t.mine = 0, m.newReport(gen)
	var words []uint64
	for _, f := range m.features {
		words = f.fillReport(gen, &t.mine, words)
	}
	t.words = append(t.mine.summary(), words...)
	m.monitor.Trace.Aside(true)
	t.work = gen.comm.Start(allreduce.Of(t.words), allreduce.Max)
	m.monitor.Trace.Aside(false)
}

// awaitReports waits for that all-reduce. It returns false if the ring has broken.
func (m *member) awaitReports(ctx context.Context, gen *generation) (bool, error) {
	t := &gen.reports
	if t.arrived {
		return true, nil
	}
	err := m.monitor.Await(ctx, t.work)
	if retryable(ctx, err) || mismatched(ctx, gen, err) {
		return false, nil
	}
	t.arrived = err == nil
	return t.arrived, err
}

// gatherReports gathers the full report of each peer, after the summary has shown that their hashes differ.
func (m *member) gatherReports(ctx context.Context, gen *generation) error {
	blobs, err := gen.comm.Gather(ctx, gen.reports.mine.encode())
	if retryable(ctx, err) || mismatched(ctx, gen, err) {
		return nil
	}
	if err != nil {
		return err
	}
	all, err := parseReports(blobs)
	if err != nil {
		return err
	}
	m.compareReports(gen, gen.reports.mine, all)
	return nil
}

// compareReports reports whether the hashes of the peers differ. If so, member.share runs before the next
// step, and identifies the peers that have diverged.
func (m *member) compareReports(gen *generation, mine report, all reports) (differ bool) {
	differ = all.differ()
	if !differ {
		all = nil
	}
	for _, f := range m.features {
		f.afterCompare(gen, mine, all)
	}
	if differ {
		gen.log("peers differ", zap.Uint64("epoch", gen.view.Epoch), zap.Uint64("steps", m.sampler.Steps))
		gen.shared = false
	}
	return differ
}

// newReport returns this peer's report, before the features add to it.
func (m *member) newReport(gen *generation) report {
	m.mu.Lock()
	r := report{Ready: m.nextReady, Out: m.notInNext, KnowsLater: m.newest.Epoch > gen.view.Epoch}
	r.Leaving = m.drained.Err() != nil && (r.Out || !hasNewcomer(m.newest, gen.view)) // newcomers get the state first
	m.mu.Unlock()
	r.Steps, r.StepTime, r.MinPause = m.sampler.Steps, m.monitor.StepTime(), gen.reports.minPause
	return r
}

// switchView ends the generation if all peers are ready for the next one, or all leave. If peers hold data outside
// the state, such as residuals, it first schedules a whole step, which sends these.
func (m *member) switchView(gen *generation) {
	mine, all := gen.reports.mine, gen.reports.words
	switch {
	case (all.allLeave() || all.allReady()) && !m.sampler.Settled():
		m.sampler.Settle() // all peers have waited for these reports
		return
	case all.allLeave():
		m.ending.Leave(ending.Disbanded)
	case !all.allReady():
		if all.knowsLater() && !mine.KnowsLater && !mine.Out {
			m.node().Renew(gen.view.Epoch) // a peer that knows of a later view answers with it
		}
		return
	default:
		if mine.Out && mine.Leaving {
			m.ending.Leave(ending.Drained)
		}
		m.noteLeavers(gen)
	}
	gen.log("view ends after a step", zap.Uint64("epoch", gen.view.Epoch), zap.Uint64("steps", m.sampler.Steps))
	gen.retire()
}

// retryable reports whether a failed collective may succeed in the next generation.
func retryable(ctx context.Context, err error) bool {
	return ctx.Err() == nil && errors.Is(err, ring.ErrBroken) && !errors.Is(err, allreduce.ErrMismatch)
}

// mismatched reports whether err means that the peers called different collectives. The next generation finds
// out why; see settleMismatch.
func mismatched(ctx context.Context, gen *generation, err error) bool {
	return ctx.Err() == nil && errors.Is(err, allreduce.ErrMismatch) && errors.Is(gen.comm.Err(), allreduce.ErrMismatch)
}

func done(w *allreduce.Work) bool {
	select {
	case <-w.Done():
		return true
	default:
		return false
	}
}

// A report is what a peer sends to all others after a step. Usually only the summary of the reports is reduced.
// If the hashes differ, and at the end of the run, the reports are all-gathered in this format:
//
//	+-------+-------+---------+------------+-------+-------+
//	| flags | steps | reduced | state step | state | saved |
//	+-------+-------+---------+------------+-------+-------+
//	  1       8       8         8            8       8        bytes, little-endian
type report struct {
	Out        bool          // the next view is without this peer
	Leaving    bool          // it was asked to leave
	KnowsLater bool          // it knows of a later view that it is in
	Ready      uint64        // number of the next view if its ring is open here, else 0
	StepTime   time.Duration // of recent steps
	MinPause   time.Duration // see minPauseFor
	Steps      uint64        // committed
	Reduced    uint64        // hash of the all-reduce results since the previous report
	StateStep  uint64        // after this step…
	State      uint64        // …the state had this hash; both 0: it was not hashed
	Saved      uint64        // how often the result was saved, see Group.Save
}

const reportBytes = 1 + 5*8

func (r report) encode() []byte {
	b := make([]byte, 1, reportBytes)
	for i, f := range []bool{r.Out, r.Leaving, r.KnowsLater} {
		if f {
			b[0] |= 1 << i
		}
	}
	for _, x := range append(r.mustEqual(), r.Saved) {
		b = binary.LittleEndian.AppendUint64(b, x)
	}
	return b
}

// mustEqual returns the fields that must be equal on all peers.
func (r report) mustEqual() []uint64 { return []uint64{r.Steps, r.Reduced, r.StateStep, r.State} }

func parseReport(b []byte) (report, error) {
	if len(b) != reportBytes || b[0] >= 1<<3 {
		return report{}, fmt.Errorf("elastic: a report of %d bytes, %x", len(b), b[:min(len(b), 1)])
	}
	word := func(i int) uint64 { return binary.LittleEndian.Uint64(b[1+8*i:]) }
	flag := func(i int) bool { return b[0]>>i&1 == 1 }
	return report{
		Out: flag(0), Leaving: flag(1), KnowsLater: flag(2), Steps: word(0), Reduced: word(1), StateStep: word(2), State: word(3), Saved: word(4),
	}, nil
}

// urgent reports whether the sender waits for the other reports at once, because the view is to change.
func (r report) urgent() bool { return r.Out || r.Leaving || r.Ready > 0 }

// reports are the reports of all peers after the same step, by rank. All peers draw the same conclusions.
type reports []report

func parseReports(blobs [][]byte) (reports, error) {
	all := make(reports, len(blobs))
	for r, b := range blobs {
		var err error
		if all[r], err = parseReport(b); err != nil {
			return nil, fmt.Errorf("%w from rank %d", err, r)
		}
	}
	return all, nil
}

// knowsLater reports whether a peer knows of a later view.
func (all reports) knowsLater() bool {
	return slices.ContainsFunc(all, func(r report) bool { return r.KnowsLater || r.Out })
}

// differ reports whether the steps or hashes of the peers differ.
func (all reports) differ() bool {
	return slices.ContainsFunc(all, func(r report) bool { return !slices.Equal(r.mustEqual(), all[0].mustEqual()) })
}

// A summary is the maximum of each word over the reports of all peers. It takes one small all-reduce, however
// many peers there are.
type summary []uint64

// The words of a summary. The maximum of an inverted word gives the minimum.
const (
	wordStays      = iota // 1: not asked to leave, and in the next view
	wordKnowsLater        // 1: knows of a later view
	wordReady             // report.Ready, of peers that are in the next view
	wordReadyInverted
	wordHash // of report.mustEqual
	wordHashInverted
	wordStepTime // µs
	wordMinPause // µs
	summaryWords
)

// summary returns the summary of this report alone.
func (r report) summary() summary {
	all := make(summary, summaryWords)
	if !r.Leaving && !r.Out {
		all[wordStays] = 1
	}
	if r.KnowsLater || r.Out {
		all[wordKnowsLater] = 1
	}
	if !r.Out {
		all[wordReady], all[wordReadyInverted] = r.Ready, ^r.Ready
	}
	all[wordHash] = fold(0, r.mustEqual())
	all[wordHashInverted] = ^all[wordHash]
	all[wordStepTime], all[wordMinPause] = uint64(r.StepTime.Microseconds()), uint64(r.MinPause.Microseconds())
	return all
}

// allReady reports whether all peers that stay have opened the ring of the same next view.
func (s summary) allReady() bool { return s[wordReady] > 0 && s[wordReady] == ^s[wordReadyInverted] }

// changePending reports whether any peer expects another view.
func (s summary) changePending() bool { return s[wordReady] > 0 || s.knowsLater() || s.allLeave() }

// allLeave reports whether no peer stays.
func (s summary) allLeave() bool { return s[wordStays] == 0 }

// knowsLater reports whether a peer knows of a later view.
func (s summary) knowsLater() bool { return s[wordKnowsLater] > 0 }

// differ reports whether the steps or hashes of the peers differ.
func (s summary) differ() bool { return s[wordHash] != ^s[wordHashInverted] }

// Reports are exchanged about every reportTime, or less often where many peers share a processor; but at
// least every maxInterval steps.
const (
	reportTime        = 5 * time.Millisecond
	maxReportPause    = 100 * time.Millisecond
	peersPerProcessor = 4 // above which reports become rarer
	maxInterval       = 16
)

func (s summary) stepTime() time.Duration { return time.Duration(s[wordStepTime]) * time.Microsecond }

// interval returns after how many steps the next reports follow.
func (s summary) interval() int {
	pace := s.stepTime()
	if pace <= 0 {
		return 1
	}
	rest := min(max(time.Duration(s[wordMinPause])*time.Microsecond, reportTime), maxReportPause)
	return int(min(max((rest+pace-1)/pace, 1), maxInterval))
}

// minPauseFor returns the least time between reports for this peer's host. It grows with the number of peers
// per processor, since an exchange must schedule every one of them.
func minPauseFor(hosts []string, rank int) time.Duration {
	here := 0
	for _, h := range hosts {
		if h == hosts[rank] {
			here++
		}
	}
	return reportTime * time.Duration(here) / time.Duration(peersPerProcessor*ring.Processors())
}
