package check

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/check/compare"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
)

// This file has the sentences of the report.

func (e evidence) describe(r *run) string {
	var parts []string
	if len(e.gaps) > 0 {
		first := mostTelling(e.gaps)
		parts = append(parts, fmt.Sprintf("from step %d%s: %s", first.Step, r.describeStep(first.Step), describeGap(first)))
		if weights := only(e.gaps, isWeight); len(weights) > 0 && !isWeight(first) {
			parts = append(parts, fmt.Sprintf("from step %d %s", weights[0].Step, describeGap(mostTelling(weights))))
		}
	}
	if e.ending != "" {
		parts = append(parts, e.ending)
	}

	files := e.files
	if len(parts) == 0 && len(files) > 0 {
		parts = append(parts, files[0].describe())
		files = files[1:]
	}
	var paths []string
	for _, f := range files {
		paths = append(paths, f.path)
	}
	if len(paths) > 0 {
		parts = append(parts, console.Few(paths)+console.Either(len(paths), " differs too", " differ too"))
	}
	return strings.Join(parts, "; ")
}

// mostTelling returns the gap of the first step that the report names.
func mostTelling(gaps []compare.Gap) compare.Gap {
	best := gaps[0]
	for _, g := range only(gaps, func(g compare.Gap) bool { return g.Step == gaps[0].Step }) {
		if (isWeight(g) && !isWeight(best)) || (isWeight(g) == isWeight(best) && isMoreTelling(g, best)) {
			best = g
		}
	}
	return best
}

// title is the name of a run while it is in progress.
func (p plan) title() string {
	if p.isSimplified {
		return p.name + ", simplified"
	}
	return p.name
}

// describeChanges says how a simplified run has differed from the script as it is, or returns "".
func (r *run) describeChanges() string {
	var changes []string
	for _, each := range []struct{ sign, change string }{
		{dropoutSign, "dropout switched off"},
		{batchNormSign, "batch norm over single rows"},
	} {
		if r.isSimplified && r.signs[each.sign] {
			changes = append(changes, each.change)
		}
	}
	return strings.Join(changes, ", ")
}

// describeNotes returns the notes of the workers. Of those that differ only in numbers, it keeps the first.
func describeNotes(runs ...*run) (all []string) {
	isSeen := map[string]bool{}
	for _, r := range runs {
		for _, text := range r.notes {
			if r.err != nil && strings.Contains(r.err.Error(), text) {
				continue // the trial's own line has it
			}
			if pattern := numbers.ReplaceAllString(text, ""); !isSeen[pattern] {
				isSeen[pattern] = true
				all = append(all, fmt.Sprintf("Note from %q: %s", r.name, text))
			}
		}
	}
	return all
}

// describeStep relates a step to the last fault before it.
func (r *run) describeStep(step int) string {
	switch {
	case step == r.newcomersFirst():
		return ", the newcomer's first"
	case step == r.kill:
		return ", the one with the kill"
	case r.kill > 0 && step > r.kill:
		return fmt.Sprintf(", after the kill in step %d", r.kill)
	}

	for _, stop := range slices.Backward(r.stops) {
		if step == stop+1 {
			return ", the first after a resume"
		}
		if step > stop {
			return fmt.Sprintf(", after a resume at step %d", stop+1)
		}
	}
	return ""
}

func describeGap(g compare.Gap) string {
	const longest = 40
	switch {
	case g.Got == nil:
		return g.Name + " is missing"
	case g.Want == nil:
		return g.Name + " exists only in this run"
	case g.Kind == compare.Scalar:
		return fmt.Sprintf("%s is %s instead of %s", g.Name, console.Cut(g.Got.Text, longest), console.Cut(g.Want.Text, longest))
	case g.Kind != compare.Opaque && !slices.Equal(g.Got.Shape, g.Want.Shape):
		return fmt.Sprintf("%s has the shape %v instead of %v", g.Name, g.Got.Shape, g.Want.Shape)
	case math.IsInf(g.Size, 0) || g.Whole == 0:
		return g.Name + " differs"
	case isWeight(g):
		return fmt.Sprintf("the update of %s is %s off", g.Name, percent(g.Size/g.Whole))
	}
	return fmt.Sprintf("%s is %s off", g.Name, percent(g.Size/g.Whole))
}

func (f fileGap) describe() string {
	if f.gap != nil {
		return fmt.Sprintf("in %s, %s", f.path, describeGap(*f.gap))
	}
	return f.path + " " + f.how
}

// percent formats a fraction with two significant digits.
func percent(fraction float64) string {
	rounded, _ := strconv.ParseFloat(fmt.Sprintf("%.2g", 100*fraction), 64) // it is a number
	return strconv.FormatFloat(rounded, 'f', -1, 64) + " %"
}

func describeError(r *run) string {
	if !errors.As(r.err, new(failure)) {
		return r.err.Error()
	}
	return fmt.Sprintf("a worker fails after %s: %v", console.Count(len(r.Steps), "step"), r.err)
}

const (
	chanceAdvice = "Random numbers in training, as of dropout or noise, can hide a fault. Switch them off for one check to be sure."

	ringChanceAdvice = "Random numbers in training can hide a fault. Those of Ring.Rand, and of Dropout and random nodes under ring.VM, " +
		"are the same in every run: draw the others from Ring.Rand, or leave them out for one check to be sure."
)

// adviceFor returns the usual causes of a difference in a run. step is the first that differs, or 0.
func (c *checker) adviceFor(r *run, step int) string {
	state := c.reference.first.state
	isInKill := r.endsKillAlone() && step == r.kill
	const (
		divided    = "Training depends on how a batch is divided. Usual causes: "
		undeclared = "Training depends on something that a new process does not get. Usual causes: "
	)

	switch {
	case state.IsOfRing && len(state.Weights) == 0:
		return "The program shows ringrun no weights: give its machine the option ring.VM. See docs/go/loops.md."
	case state.IsOfRing && (r.name == twoPeersName || isInKill):
		return divided + "the option UnsyncedBatchNorm, inputs that differ between the peers, or code that depends on the rank. See docs/go/loops.md."
	case state.IsOfRing:
		return undeclared + "a counter, a cursor, a decaying rate, an average, a best loss, a shuffle or a generator that was not given to Keep. See docs/go/loops.md."
	case r.name == twoPeersName && !state.IsOfScript:
		return divided + "a loss that is weighted wrongly, batch norm, a loss that compares rows, or the program's own random numbers. See docs/go/shards.md."
	case r.name == twoPeersName:
		return divided + "a decision or a count from one peer's rows; data without a seed; rows that affect each other " +
			"only in some batches. See docs/check.md."
	case state.IsOfScript:
		return undeclared + "a schedule, a counter, an average, a best loss or a generator inside a library's object, " +
			"or one that changes in code which runs twice for a batch. See docs/check.md."
	}
	return undeclared + "a learning rate, a counter, a best loss, a shuffle or a generator that was not given to Keep, " +
		"or that changes in code which runs twice for a batch. See docs/check.md."
}

// coverage says what has been compared.
func (c *checker) coverage() string {
	first := c.reference
	text := "all " + console.Count(len(first.Steps), "step")
	if first.isCut {
		text = "the first " + console.Count(len(first.Steps), "step")
	}
	if paths := slices.Sorted(maps.Keys(c.results.stable)); len(paths) > 0 {
		text += ", and " + console.Few(paths)
	}
	return "Compared " + text + "."
}

// notCovered lists what has not. one is the run that two peers were compared with.
func (c *checker) notCovered(one *run) (all []string) {
	first := c.reference
	add := func(isMissed bool, format string, args ...any) {
		if isMissed {
			all = append(all, fmt.Sprintf(format, args...))
		}
	}
	list := func(names []string, format string) {
		if len(names) > 0 {
			add(true, format, console.Few(names))
		}
	}

	add(first.isCut, "the steps after %d, and the files that the program writes at its end; -steps N runs longer", len(first.Steps))
	add(first.isCut && (len(first.epochEnds) == 0 || first.epochEnds[0] == len(first.Steps)), "the end of an epoch")
	add(first.firstTraining() < len(first.Steps), "faults after the first training, which ends with step %d", first.firstTraining())
	add(!first.sets[""], "the data of other sites")
	add(one.signs[dropoutSign], "one peer against two with dropout, which may draw other numbers")
	add(one.signs[batchNormSign], "one peer against two with batch norm: its running statistics, and so evaluations, may depend on the peers, "+
		"and the weights do if it normalises over each peer's part of a batch")
	add(first.signs[microBatchesSign], "micro-batches against whole batches: batch norm, and a loss that compares rows, see one micro-batch")

	var plainFiles []string
	for _, path := range slices.Sorted(maps.Keys(c.results.stable)) {
		r := c.results.stable[path]
		list(slices.Sorted(maps.Keys(r.varies)), "what differs from run to run in "+strings.ReplaceAll(path, "%", "%%")+": %s")
		if r.entries == nil {
			plainFiles = append(plainFiles, path)
		}
	}
	list(plainFiles, "one peer against two, in files that were compared as bytes: %s")
	list(slices.Concat(slices.Sorted(maps.Keys(c.varies)), c.results.unstable), "what differs from run to run: %s")
	list(c.results.logs, "logs: %s")
	return all
}
