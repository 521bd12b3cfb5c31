package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/internal/scratch"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/check/compare"
)

// evidence is all that may be wrong in a trial.
type evidence struct {
	gaps  []compare.Gap
	files []fileGap
	// ending says how the run's end differs, or is "".
	ending string
}

func (e evidence) isEmpty() bool { return len(e.gaps) == 0 && len(e.files) == 0 && e.ending == "" }

// judge returns the verdict on a trial. Where that is not plain, it makes further runs: first to rule out chance, and then
// rounding.
func (c *checker) judge(ctx context.Context, t trial) Trial {
	hasFailed := errors.As(t.run.err, new(failure))
	if t.run.err != nil && !hasFailed {
		return unknown(t.run, t.run.err.Error())
	}

	gaps := c.compare(t)
	if hasFailed {
		found := evidence{ending: describeError(t.run)}
		if t.isExact() && c.chance == nil {
			found.gaps = gaps.Suspects()
		}
		return c.different(t, found)
	}

	// Without suspects, the gaps of the steps show how much a file may round.
	suspects := evidence{gaps: gaps.Suspects(), ending: t.lengthDifference()}
	rounding := gaps
	if len(suspects.gaps) > 0 {
		rounding = nil
	}
	suspects.files = c.fileGaps(t, gaps, gaps.Tolerance(), rounding)

	if why := t.obstacle(); why != "" && !(t.isExact() && suspects.isEmpty()) {
		return unknown(t.run, why)
	}
	if suspects.isEmpty() {
		return same(t.run, gaps)
	}

	chance, err := c.chanceFor(ctx, t, gaps)
	switch {
	case err != nil:
		return unknown(t.run, err.Error())
	case chance != nil:
		return c.judgeByChance(t, gaps, chance)
	case t.isExact() && (gaps.HasEqualWeights() || gaps.Typical() > compare.MostRounding):
		return c.different(t, suspects)
	}
	return c.judgeByRepetition(ctx, t, gaps, suspects)
}

func (c *checker) fileGaps(t trial, gaps *compare.Comparison, tolerance float64, rounding *compare.Comparison) []fileGap {
	// The files of runs that were cut at different places differ anyway.
	if (t.run.isCut || t.base.isCut) && len(t.run.Steps) != len(t.base.Steps) {
		return nil
	}
	rule := fileRule{expectsBits: t.isExact() && gaps.HasEqualWeights(), tolerance: tolerance, rounding: rounding}
	return c.results.differences(t.base, t.run, rule)
}

// chanceFor returns a comparison of two runs that differ only in random numbers, if such numbers differ in the trial.
func (c *checker) chanceFor(ctx context.Context, t trial, gaps *compare.Comparison) (*compare.Comparison, error) {
	// The numbers of a Ring do not depend on the peers, and those of any other Go program are its own.
	hasSeeds := c.reference.first.state.IsOfScript
	if c.chance != nil || t.base.peers == t.run.peers || !hasSeeds || !slices.ContainsFunc(gaps.Suspects(), isWeight) {
		return c.chance, nil
	}

	other := c.execute(ctx, plan{
		name: "one peer, with other random numbers", peers: 1, variant: otherSeeds,
		isSimplified: t.base.isSimplified,
	})
	if other.err != nil {
		return nil, fmt.Errorf("with other random numbers %s", describeError(other))
	}
	chance := c.compare(trial{t.base, other})

	// Two peers may well draw the same numbers as one, as with micro_batch_size.
	const farLess = 30
	if !slices.ContainsFunc(chance.Suspects(), isWeight) || gaps.Largest() < chance.Typical()/farLess {
		return nil, nil
	}
	return chance, nil
}

func (c *checker) judgeByChance(t trial, gaps, chance *compare.Comparison) Trial {
	for _, from := range t.run.firstSteps() {
		if gaps.ExceedsChance(chance, from) {
			isAffected := func(g compare.Gap) bool { return isWeight(g) && g.Step >= from }
			return c.different(t, evidence{gaps: only(gaps.Suspects(), isAffected)})
		}
	}

	if chance.HasEqualWeights() {
		return unknown(t.run, "two undisturbed runs differ too")
	}
	verdict := unknown(t.run, fmt.Sprintf("the updates are %s off, and other random numbers alone make %s",
		percent(gaps.Typical()), percent(chance.Typical())))
	verdict.Advice = chanceAdvice
	if c.reference.first.state.IsOfRing {
		verdict.Advice = ringChanceAdvice
	}
	return verdict
}

// firstSteps returns the steps in which a process of the run begins to train.
func (r *run) firstSteps() []int {
	steps := []int{1}
	for _, stop := range r.stops {
		steps = append(steps, stop+1)
	}
	if r.kill > 0 {
		steps = append(steps, r.newcomersFirst())
	}
	return steps
}

// judgeByRepetition keeps the suspects that come again with slightly other weights.
func (c *checker) judgeByRepetition(ctx context.Context, t trial, gaps *compare.Comparison, suspects evidence) Trial {
	again := trial{c.withNudges(ctx, t.base), c.withNudges(ctx, t.run)}
	if err := cmp.Or(again.base.err, again.run.err); err != nil {
		return unknown(t.run, fmt.Sprintf("%s, and the repetition has failed: %v", suspects.describe(t.run), err))
	}
	gapsAgain := c.compare(again)
	if len(suspects.gaps) > 0 && suspects.gaps[0].Step > len(gapsAgain.Totals) {
		return unknown(t.run, suspects.describe(t.run)+", and the repetition has ended before that step")
	}
	repeated := gaps.Repeated(gapsAgain, c.reference.signs[autocastSign] && !t.isExact())

	// With two peers the statistics of batch norm are means over both. Evaluations, and all that they decide, follow them.
	faults := repeated.Faults
	statistics := only(faults, isStatistic)
	hasOtherStatistics := !t.isExact() && len(statistics) > 0
	if hasOtherStatistics {
		faults = only(faults, func(g compare.Gap) bool { return isWeight(g) && g.Step <= statistics[0].Step+1 })
	}
	if len(faults) > 0 && (len(repeated.Doubts) == 0 || t.isExact() || faults[0].Step < repeated.Doubts[0].Step) {
		return c.different(t, evidence{faults, suspects.files, suspects.ending})
	}
	if hasOtherStatistics {
		return unknown(t.run, fmt.Sprintf("the running statistics of batch norm depend on the peers, and so do evaluations: from step %d %s",
			statistics[0].Step, describeGap(mostTelling(statistics))))
	}

	rest := evidence{gaps: repeated.Doubts, ending: suspects.ending}
	filesAgain := c.fileGaps(again, gapsAgain, repeated.Tolerance, gapsAgain)
	for _, f := range c.fileGaps(t, gaps, repeated.Tolerance, gaps) {
		if slices.ContainsFunc(filesAgain, func(other fileGap) bool { return other.path == f.path }) {
			rest.files = append(rest.files, f)
		}
	}

	endsAlikeAgain := rest.ending != "" && again.lengthDifference() == ""
	switch {
	case !rest.isEmpty() && (endsAlikeAgain || (repeated.IsCoarse() && !t.isExact())):
		return unknown(t.run, rest.describe(t.run)+"; rounding may have tipped a decision")
	case !rest.isEmpty():
		return c.different(t, rest)
	case gaps.Typical() > compare.MostRounding:
		return unknown(t.run, fmt.Sprintf("the updates are %s off, but differently in a repetition", percent(gaps.Typical())))
	}

	verdict := same(t.run, gaps)
	if repeated.IsCoarse() {
		verdict.Detail += fmt.Sprintf("; rounding would hide a fault below %s of an update", percent(repeated.Tolerance))
	}
	return verdict
}

func same(r *run, gaps *compare.Comparison) Trial {
	verdict := Trial{Name: r.name, Verdict: Same}
	if !gaps.HasEqualWeights() {
		verdict.Detail = fmt.Sprintf("within %.0e", gaps.Within())
	}
	if changes := r.describeChanges(); changes != "" {
		verdict.Detail = strings.TrimPrefix(verdict.Detail+", with "+changes, ", ")
	}
	return verdict
}

func unknown(r *run, why string) Trial {
	t := Trial{Name: r.name, Verdict: Unknown, Detail: why, output: r.outputOfError()}
	if r.err != nil {
		t.Advice = scratch.Explain(why + strings.Join(t.output, "\n"))
	}
	return t
}

func (c *checker) different(t trial, e evidence) Trial {
	verdict := Trial{Name: t.run.name, Verdict: Different, Detail: e.describe(t.run), output: t.run.outputOfError()}
	if len(e.gaps) > 0 {
		verdict.Step = e.gaps[0].Step
		verdict.Tensor = mostTelling(e.gaps).Name
	} else if e.ending != "" {
		verdict.Step = min(len(t.run.Steps), len(t.base.Steps)) + 1
	}
	for _, f := range e.files {
		verdict.Files = append(verdict.Files, f.path)
	}
	verdict.Advice = cmp.Or(scratch.Explain(strings.Join(verdict.output, "\n")), c.adviceFor(t.run, verdict.Step))
	return verdict
}

func (r *run) outputOfError() []string {
	if r.err == nil || errors.Is(r.err, errFixedRanks) || errors.Is(r.err, errOtherRelease) {
		return nil
	}
	return r.output
}
