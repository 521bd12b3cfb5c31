package check

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/ringrun/ringrun/cmd/internal/scratch"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/check/compare"
)

// The names of the trials are in the JSON report, and must not change.
const (
	firstName    = "one peer"
	againName    = "one peer, again"
	twoPeersName = "two peers"
	killName     = "a kill and a newcomer"
	resumeName   = "a stop and a resume"
)

// A checker is one check of a program.
type checker struct {
	options
	space    *scratch.Space
	tape     *tape
	progress *progress

	// reference is the first run, and longestSilence the longest time for which it has not reported.
	reference      *run
	longestSilence time.Duration

	// chance compares the two undisturbed runs, if their updates differ. Otherwise varies has the entries that do.
	chance  *compare.Comparison
	varies  map[string]bool
	results *results
	// nudged has the repetitions with other weights that have been needed so far, by their originals.
	nudged map[*run]*run
}

// newChecker takes over space. The caller must call close.
func newChecker(space *scratch.Space, o options, p *progress) (_ *checker, err error) {
	c := &checker{options: o, space: space, progress: p, nudged: map[*run]*run{}}
	c.tape, err = newTape(filepath.Join(space.Dir(), "weights"))
	if err != nil {
		c.close()
		return nil, err
	}
	return c, nil
}

func (c *checker) close() {
	c.progress.clear()
	c.tape.file.Close()
	if err := c.space.Close(); err != nil {
		fmt.Fprintln(os.Stderr, "ringrun: remove the scratch copy:", err)
	}
}

// A trial is a run, and the run that it should equal.
type trial struct{ base, run *run }

// isExact reports whether both divide their batches alike, so that they round and draw alike.
func (t trial) isExact() bool {
	return t.base.peers == t.run.peers && t.run.variant == "" && !t.run.endsKillAlone()
}

// clockDelay changes a duration that a program has rounded to seconds.
const clockDelay = 2500 * time.Millisecond

var errTooShort = errors.New("it needs a training of at least 2 steps")

// check makes all runs, and judges them.
func (c *checker) check(ctx context.Context) *Report {
	first := c.execute(ctx, plan{name: firstName, peers: 1})
	if first.err == nil && len(first.Steps) == 0 {
		first.err = errors.New("the program has ended without a training step under ringrun")
	}
	if first.err != nil {
		return newReport(0, unknown(first, describeError(first)))
	}
	if first.isCut && len(first.files) == 0 && c.steps == 0 {
		first.shorten(sampleSteps)
	}
	c.reference = first
	c.progress.total = len(first.Steps)

	// A run with one peer comes first, which shows the tape what is unseeded. The undisturbed one comes last and is delayed,
	// so that dates and durations differ between that and the first.
	resumed := c.tryResume(ctx)
	two := c.execute(ctx, plan{name: twoPeersName, peers: 2})
	killed := c.tryKill(ctx, two)
	again := c.execute(ctx, plan{name: againName, peers: 1, delay: clockDelay})
	if again.err != nil { // then no difference can be blamed on peers or faults
		return newReport(0, unknown(again, describeError(again)))
	}

	c.results = findResults(first, again, resumed)
	verdicts := []Trial{c.judgeAgain(again)}
	divided := c.simplify(ctx, trial{first, two})
	verdicts = append(verdicts, c.judge(ctx, divided), c.judge(ctx, trial{two, killed}))
	resumption := c.judge(ctx, trial{first, resumed})
	verdicts = append(verdicts, resumption)

	report := newReport(len(first.Steps), verdicts...)
	report.NotCovered = c.notCovered(divided.base)
	report.notes = describeNotes(first, two, killed, resumed)
	if hasSameBits := resumption.Verdict == Same && resumption.Detail == ""; hasSameBits && first.isOfRing() {
		report.notes = append(report.notes, describePrinted(first, again, resumed)...)
	}
	report.coverage = c.coverage()
	return report
}

func (c *checker) tryResume(ctx context.Context) *run {
	p := plan{name: resumeName, peers: 1, stops: c.reference.chooseStops()}
	if p.stops == nil {
		return &run{plan: p, err: errTooShort}
	}
	return c.execute(ctx, p)
}

func (c *checker) tryKill(ctx context.Context, two *run) *run {
	p := plan{name: killName, peers: 2, kill: two.chooseKill()}
	switch {
	case two.err != nil:
		return &run{plan: p, err: errors.New("it needs the run with two peers")}
	case p.kill == 0:
		return &run{plan: p, err: errTooShort}
	case two.isOfRing() && p.kill == len(two.Steps):
		return &run{plan: p, err: errors.New("it needs a training of at least 3 steps, since the newcomer begins after the one with the kill")}
	}
	return c.execute(ctx, p)
}

// simplify returns the trial in which a right script agrees with two peers. If dropout or batch norm may prevent that, both
// runs are repeated with dropout switched off and with batch norm over single rows.
//
// The other trials keep the script as it is, so that an undeclared schedule for the rate of dropout still shows.
func (c *checker) simplify(ctx context.Context, t trial) trial {
	canTell := t.base.first.state.IsOfScript && t.run.err == nil && c.chance == nil && t.obstacle() == ""
	if !canTell || len(c.compare(t).Suspects()) == 0 {
		return t
	}

	one := c.execute(ctx, plan{name: firstName, peers: 1, isSimplified: true})
	two := plan{name: twoPeersName, peers: 2, isSimplified: true}
	switch {
	case one.err != nil: // the program may be right, and only unfit for these changes
		why := fmt.Errorf("without dropout and batch norm, %s", describeError(one))
		return trial{t.base, &run{plan: two, err: why, output: one.output}}
	case one.describeChanges() == "":
		return t
	}
	return trial{one, c.execute(ctx, two)}
}

// judgeAgain finds out what differs between runs without any cause.
func (c *checker) judgeAgain(again *run) Trial {
	t := trial{c.reference, again}
	gaps := c.compare(t)
	isOpaque := len(c.reference.first.state.Weights) == 0
	weights := only(gaps.Suspects(), func(g compare.Gap) bool { return g.Kind.IsWeight() || isOpaque })
	switch {
	case len(weights) > 0:
		c.chance = gaps
		return unknown(again, fmt.Sprintf("from step %d %s, so training depends on the clock or on random numbers without a seed",
			weights[0].Step, describeGap(mostTelling(weights))))
	case t.lengthDifference() != "":
		c.chance = gaps
		return unknown(again, t.lengthDifference())
	case !gaps.HasUpdates() && !isOpaque:
		return unknown(again, "no step has changed a weight")
	}

	c.varies = map[string]bool{}
	for _, g := range gaps.Suspects() {
		c.varies[g.Name] = true
	}
	return same(again, gaps)
}

// compare returns the gaps of a trial, without those that say nothing.
func (c *checker) compare(t trial) *compare.Comparison {
	return compare.Runs(&t.base.History, &t.run.History, func(g compare.Gap) bool {
		countsMicroBatches := t.run.isSimplified && isStatistic(g) && !g.IsFloat()
		return c.varies[g.Name] || countsMicroBatches || (g.Kind == compare.Opaque && !t.isExact())
	})
}

// lengthDifference returns "" if both runs have made as many steps.
func (t trial) lengthDifference() string {
	got, want := len(t.run.Steps), len(t.base.Steps)
	switch {
	case got < want && !t.run.isCut:
		return fmt.Sprintf("it ends after step %d, and the other run goes on", got)
	case got > want && !t.base.isCut:
		return fmt.Sprintf("it goes on after step %d, where the other run ends", want)
	}
	return ""
}

// obstacle returns why a trial cannot be judged, or "".
func (t trial) obstacle() string {
	switch first := t.base.first; {
	case !maps.Equal(t.base.sets, t.run.sets):
		return "the peers have named other data sets than in the other run"
	case first.FollowsPeers && t.run.peers > 1:
		return "with local steps, or a batch that grows, the peers are meant to change the training"
	case len(first.state.Weights) == 0 && t.run.peers > 1:
		return "only the program can read its state, so rounding cannot be told from a fault"
	}
	return ""
}

// withNudges returns the repetition of a run with slightly other weights.
func (c *checker) withNudges(ctx context.Context, r *run) *run {
	if c.nudged[r] == nil {
		p := r.plan
		p.name += ", with slightly other weights"
		p.nudges = true
		c.nudged[r] = c.execute(ctx, p)
	}
	return c.nudged[r]
}

func only(gaps []compare.Gap, isWanted func(compare.Gap) bool) []compare.Gap {
	return slices.DeleteFunc(slices.Clone(gaps), func(g compare.Gap) bool { return !isWanted(g) })
}

func isWeight(g compare.Gap) bool    { return g.Kind.IsWeight() }
func isStatistic(g compare.Gap) bool { return g.Kind == compare.Statistic }
