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

// A reportExchange is how the peers of a generation report to each other. All begin and hear the
// reports at the same steps.
type reportExchange struct {
	steps    int           // since the last reports were begun
	interval int           // from one exchange to the next
	minPause time.Duration // see restFor
	mine     report        // of those that were begun last
	words    summary       // of all, and after it what the features say
	work     *allreduce.Work
	arrived  bool // work has ended
}

// exchangeReports is what follows each committed step: the peers tell each other what
// they must know before the next one, and may change to another generation, all
// after the same step. A ring that breaks meanwhile is left to sync.
func (m *member) exchangeReports(ctx context.Context, gen *generation) error {
	t, who := &gen.reports, gen.participants
	if all, err := who.stepDone(ctx); !all || err != nil {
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
		if gen.participants != who { // some peers may not be in the next steps
			if all, err := gen.participants.stepDone(ctx); !all || err != nil {
				return err
			}
		}
	}
	if t.steps < t.interval && !m.sampler.Flush.Done { // after a step that left nothing out the view may change
		return nil
	}
	m.startReports(gen)
	if !t.mine.urgent() {
		return nil
	}
	if heard, err := m.awaitReports(ctx, gen); !heard {
		return err
	}
	m.moveOn(gen)
	return nil
}

// startReports begins the exchange of reports.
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

// awaitReports waits for the reports that were begun last. It returns false when the ring has
// broken.
func (m *member) awaitReports(ctx context.Context, gen *generation) (bool, error) {
	t := &gen.reports
	if t.arrived {
		return true, nil
	}
	err := m.monitor.Await(ctx, t.work)
	if retry(ctx, err) || mismatched(ctx, gen, err) {
		return false, nil
	}
	t.arrived = err == nil
	return t.arrived, err
}

// gatherReports lets the peers, which hold different bits, say who has which, and share
// their state anew.
func (m *member) gatherReports(ctx context.Context, gen *generation) error {
	blobs, err := gen.comm.Gather(ctx, gen.reports.mine.encode())
	if retry(ctx, err) || mismatched(ctx, gen, err) {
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

// compareReports returns whether the peers were found to differ. Then they share
// their state anew before the next step, and see who does.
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

// newReport returns what this peer says, before the features add to it.
func (m *member) newReport(gen *generation) report {
	m.mu.Lock()
	r := report{Ready: m.nextReady, Out: m.notInNext, KnowsLater: m.newest.Epoch > gen.view.Epoch}
	r.Leaving = m.drained.Err() != nil && (r.Out || !hasNewcomer(m.newest, gen.view)) // newcomers get the state first
	m.mu.Unlock()
	r.Steps, r.StepTime, r.MinPause = m.sampler.Steps, m.monitor.StepTime(), gen.reports.minPause
	return r
}

// moveOn changes to the next generation if all are ready. If they carry something, the
// next step is whole, and they change after that.
func (m *member) moveOn(gen *generation) {
	mine, all := gen.reports.mine, gen.reports.words
	switch {
	case (all.allLeave() || all.allReady()) && !m.sampler.Settled():
		m.sampler.Settle() // all peers have waited for these reports
		return
	case all.allLeave():
		m.ending.Leave(ending.Disbanded)
	case !all.allReady():
		if all.knowsLater() && !mine.KnowsLater && !mine.Out {
			m.node().Renew(gen.view.Epoch) // whoever knows of a later view answers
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

// retry reports whether a failed collective may succeed in the next generation.
func retry(ctx context.Context, err error) bool {
	return ctx.Err() == nil && errors.Is(err, ring.ErrBroken) && !errors.Is(err, allreduce.ErrMismatch)
}

// mismatched reports whether err says that the peers of a generation wanted different
// things: then the next one finds out why.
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

// A report is what each peer tells all others when a step has ended. Most often they need
// not know who says what: then the reports are reduced to their summary. Where they differ,
// and at the end of the run, they travel as they are:
//
//	+-------+-------+---------+------------+-------+-------+
//	| flags | steps | reduced | state step | state | saved |
//	+-------+-------+---------+------------+-------+-------+
//	  1       8       8         8            8       8        bytes, little-endian
type report struct {
	Out        bool          // the next view is without this peer
	Leaving    bool          // it was asked to leave
	KnowsLater bool          // of a later view with this peer
	Ready      uint64        // number of the next view, whose ring stands here; 0: none
	StepTime   time.Duration // what a step takes here
	MinPause   time.Duration // how far apart reports should be, as they cost time
	Steps      uint64        // committed
	Reduced    uint64        // hash of what was reduced since the report before
	StateStep  uint64        // after this step…
	State      uint64        // …the state had this hash; both 0: not looked at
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

// mustEqual is what must be equal on all peers.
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

// urgent reports whether its sender has to know at once what the others say.
func (r report) urgent() bool { return r.Out || r.Leaving || r.Ready > 0 }

// reports are those of all peers of a generation after the same step, by rank. So
// what follows from them is the same on all peers.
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

// knowsLater reports whether somebody knows of a later view.
func (all reports) knowsLater() bool {
	return slices.ContainsFunc(all, func(r report) bool { return r.KnowsLater || r.Out })
}

// differ reports whether the peers hold different bits.
func (all reports) differ() bool {
	return slices.ContainsFunc(all, func(r report) bool { return !slices.Equal(r.mustEqual(), all[0].mustEqual()) })
}

// A summary is what the reports of all peers come to: the largest of each word. It is one
// small all-reduce, however many peers there are.
type summary []uint64

// The words of a summary. Those that are turned have all bits inverted, so that the largest
// is of the smallest.
const (
	wordStays      = iota // 1: not asked to leave, and in the next view
	wordKnowsLater        // 1: knows of a later view
	wordReady             // of those who are in the next view
	wordReadyInverted
	wordHash // a hash
	wordHashInverted
	wordStepTime // µs
	wordMinPause // µs
	summaryWords
)

// summary returns that of one report.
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

// allReady reports whether the generation ends here: all who stay have the ring of
// the same next view.
func (s summary) allReady() bool { return s[wordReady] > 0 && s[wordReady] == ^s[wordReadyInverted] }

// changePending reports whether somebody wants another view, or has its ring.
func (s summary) changePending() bool { return s[wordReady] > 0 || s.knowsLater() || s.allLeave() }

// allLeave reports whether nobody stays.
func (s summary) allLeave() bool { return s[wordStays] == 0 }

// knowsLater reports whether somebody knows of a later view.
func (s summary) knowsLater() bool { return s[wordKnowsLater] > 0 }

// differ reports whether the peers hold different bits.
func (s summary) differ() bool { return s[wordHash] != ^s[wordHashInverted] }

// How often reports are worth their price: about every reportTime, or more where many peers
// share a processor; at least every maxGap steps, at most every step.
const (
	reportTime        = 5 * time.Millisecond
	maxReportPause    = 100 * time.Millisecond
	peersPerProcessor = 4 // peers on a processor
	maxInterval       = 16
)

// stepTime is what a step takes.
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

// minPauseFor is how far apart reports should be for this peer's host: each takes every peer
// there a turn on a processor.
func minPauseFor(hosts []string, rank int) time.Duration {
	here := 0
	for _, h := range hosts {
		if h == hosts[rank] {
			here++
		}
	}
	return reportTime * time.Duration(here) / time.Duration(peersPerProcessor*ring.Processors())
}
