package batches

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/zeebo/xxh3"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic/loop/state"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// This file fits a state of version 1 to the program that installs it.

// An oldState has what can be converted only when the state is installed.
type oldState struct {
	// Totals has the bits of what the call has added to each total so far.
	Totals   map[string]uint64 `json:"totals,omitempty"`
	Schedule *oldSchedule      `json:"schedule,omitempty"`

	// The call was the Ordinal-th of a loop in the Site-th source line with Batches.
	Site    int `json:"site"`
	Ordinal int `json:"ordinal"`

	// A step had PerStep batches. With IsRenumbered they were the parts of one.
	PerStep int `json:"per_step"`
	// Solvers has an element for each solver of the state.
	Solvers []oldHistory `json:"solvers"`
	// Metric has the bits of the only one, or is nil.
	Metric *uint64 `json:"metric,omitempty"`
}

// An oldHistory is what a state shows of the life of a solver.
type oldHistory struct {
	// Seniority is the lower, the earlier the program seems to have created it.
	Seniority []int `json:"seniority"`
	// HasSuccessor is set if another solver has taken the same Step since.
	HasSuccessor bool `json:"has_successor,omitempty"`
}

// isAtLaterLoop is call.isAt for a state outside of Epochs whose run has had other loops. This process has made more calls than
// that run if it has not noticed an early stop.
func (o *oldState) isAtLaterLoop(c *call, calls int) bool {
	r := c.ring
	if r.epoch != nil || r.calls < calls {
		return false
	}

	// The state has also counted the lines within Epochs.
	site := slices.Index(r.loops.sites, c.site) + 1
	if site != o.Site && r.epochLoops == 0 {
		return false
	}

	atSite := 0
	for loop, count := range r.loops.calls {
		if strings.HasPrefix(loop, fmt.Sprintf("loop %d,", site)) {
			atSite += count
		}
	}
	return atSite >= o.Ordinal
}

// adapt fills in what the state does not say, from what the program has shown by now.
func (o *oldState) adapt(saved *savedState, s *ringState) {
	r := s.ring
	o.adaptVariables(saved, &s.variables)
	isGuess := o.matchSolvers(saved.solvers, s.solvers.all)
	if names := slices.Collect(maps.Keys(r.averages)); len(names) == 1 && o.Metric != nil {
		saved.Metrics = map[string]uint64{names[0]: *o.Metric}
	}

	const older = "the checkpoint is of version 0.7.0 or earlier"
	if isGuess {
		r.warnOfProgram(older + ", and does not say which of several equal solvers is which. They are taken to be given to Ring.Solver in the order " +
			"of their first Steps. If they are not, stop the run, change that order, and resume from the same checkpoint")
	}
	if o.PerStep > 1 && !saved.IsRenumbered {
		r.warnOfProgram(older+", and each of its steps has averaged %[1]d batches. Now the peers divide each batch, and the program's every Step "+
			"is an update. To train on as before, call Step once for %[1]d batches, and divide the gradients by %[1]d", o.PerStep)
	}
	if saved.IsRenumbered && len(o.Totals) > 0 && saved.Next > 0 {
		r.warnOfProgram(older+", whose body ran %[1]d times for each batch. In this call of Batches, a total that adds up means or counts batches "+
			"has %[1]d terms for each of the first %[2]d", o.PerStep, saved.Next)
	}
	if saved.Break != nil && !r.call.hasLeft {
		r.warnOfProgram(older+", and does not say whether the break in batch %d came before its Step. The body runs again for that batch, "+
			"so a break after Step makes one more update", saved.Break.Next)
	}
}

func (o *oldState) adaptVariables(saved *savedState, vs *variables) {
	isInBody := !vs.hasWeights()
	vs.mu.Lock()
	defer vs.mu.Unlock()

	for i, v := range saved.variables {
		saved.variables[i].Key = strings.TrimPrefix(v.Key, undecidedKey)
	}
	for at, owner := range vs.ownersOf(saved.variables, false) {
		v := &saved.variables[at]
		v.Created.InBody = isInBody
		if owner == nil {
			continue
		}

		if op := owner.norm.Value(); op != nil {
			v.IsFixed = !*graph.TrainingFlag(op)
		}
		if saved.IsRenumbered && !v.IsNeeded && o.followsBatchSize(*v, owner) {
			own := slices.Clone(bytesOf(owner.value()))
			v.elements, v.First = pieces{own}, xxh3.Hash(own)
		}
	}
}

// followsBatchSize reports whether a variable is a number that the program derives from the result of BatchSize, such as the
// divisor of a summed loss. Its saved value then suits only a part of a batch.
func (o *oldState) followsBatchSize(saved savedVariable, owner *variable) bool {
	size := int(owner.dtype.Size())
	own, theirs := bytesOf(owner.value()), saved.elements.join()
	isFloat := owner.dtype == tensor.Float32 || owner.dtype == tensor.Float64
	if !isFloat || len(own) != size || len(theirs) != size {
		return false
	}

	a, b := math.Abs(array.Over(own, size).At(0)), math.Abs(array.Over(theirs, size).At(0))
	return math.Abs(max(a, b)/min(a, b)/float64(o.PerStep)-1) < 1e-6
}

func (o *oldState) addTotals(k *keptVariables) {
	for name, bits := range o.Totals {
		if v := k.all[keptID{Name: name, IsTotal: true}]; v != nil {
			total, _ := numberAt(v.given)
			total.set(total.get() + math.Float64frombits(bits))
		}
	}
}

// applySchedule is called with the solver that was used last.
func (o *oldState) applySchedule(s *solver, saved savedSolver) {
	if o == nil || o.Schedule == nil {
		return
	}

	if stepped, ok := s.inner.Solver.(interface{ SetSteps(int) }); ok {
		stepped.SetSteps(o.Schedule.Steps)
	}
	if options := s.inner.Tuning.Values(); len(options) == len(o.Schedule.Options) && slices.Equal(s.Options, saved.Options) {
		for i, bits := range o.Schedule.Options {
			options[i] = math.Float64frombits(bits)
		}
		s.inner.Tuning.Set(options)
	}
}

// matchSolvers gives saved solvers the numbers of the program's. Those of one type and with equal options belong together, and
// then those of one type. isGuess is set if only the order has decided between some.
func (o *oldState) matchSolvers(saved []savedSolver, own []*solver) (isGuess bool) {
	if len(o.Solvers) != len(saved) {
		return false
	}

	free := slices.Clone(own)
	for _, needsOptions := range []bool{true, false} {
		kindOf := func(typeName string, options []string) string {
			if !needsOptions {
				return typeName
			}
			return fmt.Sprint(typeName, options)
		}

		places := map[string][]int{}
		for at, s := range saved {
			if kind := kindOf(s.typeName(), s.Options); s.Number == 0 {
				places[kind] = append(places[kind], at)
			}
		}
		for kind, theirs := range places {
			ours := slices.DeleteFunc(slices.Clone(free), func(s *solver) bool { return kindOf(s.inner.TypeName(), s.Options) != kind })
			for i := 1; i < len(ours); i++ {
				isGuess = isGuess || ours[i].Created == ours[i-1].Created
			}

			count := min(len(theirs), len(ours))
			theirs, ours = o.likeliestSaved(theirs, count), likeliestOwn(ours, count)
			for i, at := range theirs {
				saved[at].Created, saved[at].Number = ours[i].Created, ours[i].Number
			}
			free = slices.DeleteFunc(free, func(s *solver) bool { return slices.Contains(ours, s) })
		}
	}
	return isGuess
}

// likeliestSaved selects the saved solvers that the program still has, and orders them by their creation. The state lists them
// in the order of their last Steps, and also has some that the program has replaced or dropped.
func (o *oldState) likeliestSaved(places []int, count int) []int {
	var replaced, others []int
	for _, at := range places {
		if o.Solvers[at].HasSuccessor {
			replaced = append(replaced, at)
		} else {
			others = append(others, at)
		}
	}

	places = slices.Concat(replaced, others)[len(places)-count:]
	slices.SortStableFunc(places, func(a, b int) int { return slices.Compare(o.Solvers[a].Seniority, o.Solvers[b].Seniority) })
	return places
}

// likeliestOwn selects those of the program's solvers that have taken a step, in their order. A solver of a later epoch has
// replaced the earlier ones, and the last of one place are not in use yet.
func likeliestOwn(own []*solver, count int) []*solver {
	latestFirst := slices.Clone(own)
	slices.SortStableFunc(latestFirst, func(a, b *solver) int { return b.Created.Epoch.compare(a.Created.Epoch) })
	return slices.DeleteFunc(own, func(s *solver) bool { return slices.Contains(latestFirst[count:], s) })
}

// numberOldSolvers leaves out the saved solvers to which matchSolvers has given no number, unless the last Step has used one.
func (*solvers) numberOldSolvers(saved []savedSolver) ([]savedSolver, error) {
	isUnmatched := func(s savedSolver) bool { return s.Number == 0 }
	if len(saved) > 0 && isUnmatched(saved[len(saved)-1]) {
		name := cmp.Or(saved[len(saved)-1].typeName(), "solver")
		return nil, refuse("this program has given no %s to Ring.Solver before its loop, as has happened %s", name, elsewhere)
	}
	return slices.DeleteFunc(slices.Clone(saved), isUnmatched), nil
}

func (s savedSolver) typeName() string {
	d := state.NewDecoder(s.encoded.reader(), "bridge", graph.ErrState)
	d.Begin("", 1, "")
	return d.Name()
}
