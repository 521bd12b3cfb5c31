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

// A reportExchange is the state of the all-reduce of reports in one generation. The all-reduce starts after one
// step and is read after the next, so usually no peer waits for it.
type reportExchange struct {
	// steps counts the steps since the last exchange started.
	steps int
	// interval is the number of steps from one exchange to the next.
	interval int
	// minPause is the shortest time between two exchanges that suits this host; see minPauseFor.
	minPause time.Duration
	// mine is this peer's report in the last exchange.
	mine report
	// words is the buffer of the all-reduce: the summary, followed by the words that the features append.
	words summary
	// work is the all-reduce whose result has not been read yet, or nil.
	work *allreduce.Work
	// arrived is set once work has completed.
	arrived bool
}

// exchangeReports runs after each committed step. It reads the result of the previous exchange, starts the next
// one if it is due, and may end the generation. A ring that breaks meanwhile is not an error here: the next
// awaitGeneration handles it.
func (m *member) exchangeReports(ctx context.Context, gen *generation) error {
	exchange := &gen.reports

	// Reports follow only steps in which all peers took part.
	participants := gen.participants
	if all, err := participants.stepDone(ctx); !all || err != nil {
		return err
	}
	exchange.steps++

	// Read the exchange that started after an earlier step.
	if exchange.work != nil {
		if arrived, err := m.awaitReports(ctx, gen); !arrived {
			return err
		}
		exchange.work = nil
		exchange.arrived = false
		exchange.interval = exchange.words.interval()
		if exchange.words.differ() {
			return m.gatherReports(ctx, gen)
		}

		// The hashes are equal. Each feature takes its own words off the front of the rest.
		words := []uint64(exchange.words[summaryWords:])
		var err error
		for _, f := range m.features {
			f.afterCompare(gen, exchange.mine, nil)
			if words, err = f.readReports(ctx, gen, words); err != nil {
				return err
			}
		}

		// A feature may just have decided to leave some peers out of the next steps.
		if gen.participants != participants {
			if all, err := gen.participants.stepDone(ctx); !all || err != nil {
				return err
			}
		}
	}

	// Start the next exchange if it is due. It always is after a step that sent all residuals (a whole step, see
	// flush.go), since only then may the view change.
	if exchange.steps < exchange.interval && !m.sampler.WasWhole() {
		return nil
	}
	m.startReports(gen)
	if !exchange.mine.urgent() {
		return nil
	}

	// This peer expects the view to change, so it needs the result before it begins another step.
	if arrived, err := m.awaitReports(ctx, gen); !arrived {
		return err
	}
	m.switchView(gen)
	return nil
}

// startReports builds this peer's report, and starts the all-reduce of all reports without waiting for it.
func (m *member) startReports(gen *generation) {
	exchange := &gen.reports
	exchange.steps = 0
	exchange.mine = m.newReport(gen)

	var words []uint64
	for _, f := range m.features {
		words = f.fillReport(gen, &exchange.mine, words)
	}
	exchange.words = append(exchange.mine.summary(), words...)

	// Aside keeps the trace from counting this all-reduce as a bucket of gradients.
	m.monitor.Trace.Aside(true)
	exchange.work = gen.comm.Start(allreduce.Of(exchange.words), allreduce.Max)
	m.monitor.Trace.Aside(false)
}

// awaitReports waits for the all-reduce that startReports has started, and reports whether it succeeded. It
// returns false without an error if the ring has broken.
func (m *member) awaitReports(ctx context.Context, gen *generation) (bool, error) {
	exchange := &gen.reports
	if exchange.arrived {
		return true, nil
	}

	err := m.monitor.Await(ctx, exchange.work)
	if retryable(ctx, err) || mismatched(ctx, gen, err) {
		return false, nil
	}
	exchange.arrived = err == nil
	return exchange.arrived, err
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

// compareReports reports whether the hashes of the peers differ. If so, member.syncState runs before the next
// step, and identifies the peers that have diverged.
func (m *member) compareReports(gen *generation, mine report, all reports) (differ bool) {
	differ = all.differ()
	if !differ {
		all = nil // for afterCompare, nil means that all hashes are equal
	}
	for _, f := range m.features {
		f.afterCompare(gen, mine, all)
	}

	if differ {
		gen.log("peers differ", zap.Uint64("epoch", gen.view.Epoch), zap.Uint64("steps", m.sampler.Steps))
		gen.stateSynced = false
	}
	return differ
}

// newReport returns this peer's report, before the features add to it.
func (m *member) newReport(gen *generation) report {
	m.mu.Lock()
	r := report{Ready: m.nextReady, Out: m.notInNext, KnowsLater: m.newest.Epoch > gen.view.Epoch}
	r.Leaving = m.drained.Err() != nil && (r.Out || !hasNewcomer(m.newest, gen.view)) // newcomers get the state first
	m.mu.Unlock()

	r.Steps = m.sampler.Steps
	r.StepTime = m.monitor.StepTime()
	r.MinPause = gen.reports.minPause
	return r
}

// switchView ends the generation if all peers are ready for the next one, or all leave. If peers hold data outside
// the state, such as residuals, it first schedules a whole step, which sends these.
func (m *member) switchView(gen *generation) {
	mine := gen.reports.mine
	all := gen.reports.words

	switch {
	case (all.allLeave() || all.allReady()) && !m.sampler.Settled():
		m.sampler.Settle() // all peers have waited for these reports
		return
	case all.allLeave():
		m.ending.Leave(ending.Disbanded)
	case !all.allReady():
		// Keep training on this ring until the next one is open on all peers.
		if all.knowsLater() && !mine.KnowsLater && !mine.Out {
			m.node().Renew(gen.view.Epoch) // a peer that knows of a later view answers with it
		}
		return
	default:
		// All peers that stay have opened the next ring.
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

// done reports whether a collective has ended, without waiting for it.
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
	// Out is set if the next view does not include the sender.
	Out bool
	// Leaving is set if the sender was asked to leave.
	Leaving bool
	// KnowsLater is set if the sender knows of a later view that includes it.
	KnowsLater bool
	// Ready is the number of the next view if the sender has opened its ring, and otherwise 0.
	Ready uint64
	// StepTime is the duration of the sender's recent steps.
	StepTime time.Duration
	// MinPause is the shortest time between reports that suits the sender's host; see minPauseFor.
	MinPause time.Duration
	// Steps is the number of committed steps.
	Steps uint64
	// Reduced is a hash of the all-reduce results since the previous report.
	Reduced uint64
	// StateStep is the step after which the state was hashed, or 0 if it was not hashed since the previous report.
	StateStep uint64
	// State is the hash of the state after StateStep, or 0.
	State uint64
	// Saved counts how often the result of the run was written; see Group.Save.
	Saved uint64
}

const reportBytes = 1 + 5*8

// encode returns the report in its wire format, which omits Ready, StepTime and MinPause.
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

// parseReport is the inverse of report.encode.
func parseReport(b []byte) (report, error) {
	if len(b) != reportBytes || b[0] >= 1<<3 {
		return report{}, fmt.Errorf("elastic: malformed step report (%d bytes, flags %x)", len(b), b[:min(len(b), 1)])
	}

	word := func(i int) uint64 { return binary.LittleEndian.Uint64(b[1+8*i:]) }
	flag := func(i int) bool { return b[0]>>i&1 == 1 }
	return report{
		Out:        flag(0),
		Leaving:    flag(1),
		KnowsLater: flag(2),
		Steps:      word(0),
		Reduced:    word(1),
		StateStep:  word(2),
		State:      word(3),
		Saved:      word(4),
	}, nil
}

// urgent reports whether the sender waits for the other reports at once, because the view is to change.
func (r report) urgent() bool { return r.Out || r.Leaving || r.Ready > 0 }

// reports are the reports of all peers after the same step, by rank. All peers draw the same conclusions.
type reports []report

// parseReports decodes the gathered reports, one for each rank.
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

// summary returns this report as a vector of words, which is this peer's input to the all-reduce.
func (r report) summary() summary {
	all := make(summary, summaryWords)
	if !r.Leaving && !r.Out {
		all[wordStays] = 1
	}
	if r.KnowsLater || r.Out {
		all[wordKnowsLater] = 1
	}

	// These values are also sent inverted, which yields their minimum. All peers have the same value if the minimum
	// equals the maximum.
	if !r.Out {
		all[wordReady] = r.Ready
		all[wordReadyInverted] = ^r.Ready
	}
	all[wordHash] = fold(0, r.mustEqual())
	all[wordHashInverted] = ^all[wordHash]

	all[wordStepTime] = uint64(r.StepTime.Microseconds())
	all[wordMinPause] = uint64(r.MinPause.Microseconds())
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

// Reports are exchanged about every reportTime, or less often where many peers share a CPU; but at
// least every maxInterval steps.
const (
	reportTime     = 5 * time.Millisecond
	maxReportPause = 100 * time.Millisecond
	peersPerCPU    = 4 // above which reports become rarer
	maxInterval    = 16
)

// stepTime returns the longest step time that any peer has reported.
func (s summary) stepTime() time.Duration { return time.Duration(s[wordStepTime]) * time.Microsecond }

// interval returns after how many steps the next reports follow.
func (s summary) interval() int {
	stepTime := s.stepTime()
	if stepTime <= 0 {
		return 1
	}

	// Convert the pause between reports to a number of steps, rounding up.
	pause := min(max(time.Duration(s[wordMinPause])*time.Microsecond, reportTime), maxReportPause)
	return int(min(max((pause+stepTime-1)/stepTime, 1), maxInterval))
}

// minPauseFor returns the shortest time between reports for the host of a rank. hosts names the host of each rank.
// The time grows with the number of peers per CPU, since an exchange must schedule every one of them.
func minPauseFor(hosts []string, rank int) time.Duration {
	peersOnHost := 0
	for _, h := range hosts {
		if h == hosts[rank] {
			peersOnHost++
		}
	}
	return reportTime * time.Duration(peersOnHost) / time.Duration(peersPerCPU*ring.Processors())
}
