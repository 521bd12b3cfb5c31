package loops

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic"
)

// mistakes has a part of the message with which each one is refused.
var mistakes = map[string]string{
	"Gorgonia's AdamW":               "use NewAdamW of ringrun's package solver",
	"no CopyNorms":                   "call bridge.CopyNorms",
	"EvalMode on the training graph": "use EvalMode only there",
	"gradients of a validation":      "has a gradient from passes outside of the loop",
	"PerStep without BatchSize":      "no longer joins batches",
	"a hidden node is read":          "name the node with gorgonia.Read",
	"no Solver":                      "pass it through Ring.Solver",
}

// isAlwaysRefused is true for the mistakes that need no launcher to be refused.
func isAlwaysRefused(h Habits) bool { return !h.Has("mistake", "none", "no Solver") }

// A verdict is the judgement on a trial.
type verdict struct {
	// problem is "" if the trial has kept the promise.
	problem string
	// refusals has the reason for each process that was rightly refused.
	refusals []string
}

// judge compares a trial with the result of the plain program.
func (r *trial) judge(o *oracle) (v verdict) {
	var results []Result
	for _, p := range r.all {
		refusal := r.refusalOf(p, p.isLate(o))
		if refusal != "" {
			// What it has printed in its last step is followed by the error, but a file would stay. A mistake ends the first call.
			v.refusals = append(v.refusals, refusal)
			maps.DeleteFunc(p.result, func(_ string, line Line) bool {
				return refusal == r.habits["mistake"] || (!line.IsFile && line.Step == p.lastStep)
			})
		} else if p.err != nil && !p.isExcused() {
			v.problem = fmt.Sprintf("%s: %v", p.id, p.err)
			return v
		}
		results = append(results, p.result)
	}

	if isAlwaysRefused(r.habits) {
		if (len(v.refusals) == 0 && !r.isLeftOut) || slices.ContainsFunc(r.launch.processes, func(p *process) bool { return p.err == nil }) {
			v.problem = "the mistake is not refused"
		}
		return v
	}

	var want Result
	for l := r.all[0].launch; l != nil; l = l.next {
		if want, v.problem = o.match(l.processes, len(r.all)); v.problem != "" {
			return v
		}
	}
	if v.problem = r.unexplainedWarning(); v.problem != "" {
		return v
	}

	// The run must reach its end, unless all processes that the faults have left to it were refused.
	hasFinished := slices.ContainsFunc(r.launch.processes, func(p *process) bool { return p.fate == "" && p.err == nil })
	if hasFinished || (len(v.refusals) == 0 && !r.isLeftOut) {
		v.problem = want.Missing(len(r.struck) > 0, results...)
	}
	return v
}

// isLate reports whether a process has begun after its run, or has missed steps.
func (p *process) isLate(o *oracle) bool {
	all := slices.DeleteFunc(slices.Clone(o.moments), func(m Moment) bool { return m.Place != BeforePass })
	hasGap := !slices.Equal(p.passes, all[:min(len(p.passes), len(all))])
	return p.isNewcomer || p.wasCut || p.launch.number > 0 || hasGap
}

// refusalOf returns the habit for which a process was refused, or "" if it has none that explains its error.
func (r *trial) refusalOf(p *process, isLate bool) string {
	h := r.habits
	says := func(text string) bool { return p.err != nil && strings.Contains(p.err.Error(), text) }

	switch {
	case isAlwaysRefused(h) && says(mistakes[h["mistake"]]), h.Has("mistake", "no Solver") && r.resumes() && says(mistakes["no Solver"]):
		return h["mistake"]
	case h.Has("machine", "plain") && (isLate || r.resumes()) && says("lacks the option Ring.VM"):
		return "no Ring.VM, with a checkpoint or a late process"
	case h.Has("mistake", "no Solver") && isLate && says("Ring.Keep"):
		return "no Solver"
	case h.Forgets() && isLate && says("Ring.Keep"):
		return "forgotten state"
	case h.followsFromPasses() && r.hasBrokenARing() && (says("Ring.Keep") || says("with Keep")):
		return "state that is not kept, after a repeated pass"
	}
	return ""
}

// followsFromPasses reports whether the program computes a variable from the results of its passes, and does not keep it. Peers
// that repeat a pass round it differently from those that had finished it, and only the state is made equal again.
func (h Habits) followsFromPasses() bool {
	return h.Has("recurrence", "in a forgotten slice") || h.Has("mistake", "no Solver")
}

func (r *trial) hasBrokenARing() bool {
	return slices.ContainsFunc(r.struck, func(k faultKind) bool { return k != newcomer && k != drain && !k.resumes() })
}

// isExcused reports whether a fault explains the error of a process.
func (p *process) isExcused() bool {
	isOwnFault := strings.HasPrefix(p.err.Error(), "bridge:") || strings.HasPrefix(p.err.Error(), "panic:")
	switch {
	case isOwnFault:
		return false
	case p.fate == kill, p.fate == cancellation, p.isUnwanted:
		return true
	case p.wasCut && errors.Is(p.err, elastic.ErrLeftOut) && !strings.Contains(p.err.Error(), "bridge:"):
		return true
	case p.fate == drain && errors.Is(p.err, elastic.ErrDrained):
		return true
	}
	isTooLate := errors.Is(p.err, elastic.ErrOver) || (!p.hasState && (strings.Contains(p.err.Error(), "has ended") || strings.Contains(p.err.Error(), "nobody is left")))
	return (p.isNewcomer || p.wasCut) && isTooLate
}

// unexplainedWarning returns a warning about the program, or about peers that have diverged, or "".
func (r *trial) unexplainedWarning() string {
	forgets := r.habits.Forgets() || r.habits.Has("mistake", "no Solver")

	for _, entry := range r.warnings.All() {
		has := func(text string) bool { return strings.Contains(entry.Message, text) }
		isOfRefusal := forgets && (has("The run continues without") || (r.habits.followsFromPasses() && r.hasBrokenARing()))

		// A copy of a random weight looks like a setting that differs, and the state rightly replaces both.
		isOfStart := r.habits.Has("start", "random") && (has("That is right for a frozen weight") || has("whose first values differ"))
		if (has("bridge:") || has("diverged")) && !isOfRefusal && !isOfStart {
			return entry.LoggerName + " warns: " + entry.Message
		}
	}
	return ""
}
