package batches

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"

	"github.com/zeebo/xxh3"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic/loop/state"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// This file reads version 1 of the state. Its releases divided a batch into several smaller ones, each with a run of the
// body, and knew the solvers by the calls of Step. After the kept variables it has the outer optimizer of local steps, and then
// the newer values of what the body has written to.

type oldHeader struct {
	Call    int `json:"call"`
	AdmitIn int `json:"admit_in"`
	// Loop begins with the number of its source line, as in "loop 2, tensors 0 1". Ordinal counts the calls of that loop.
	Loop    string `json:"loop"`
	Ordinal int    `json:"ordinal"`

	// A step had PerStep batches. With Rows, which was the argument of BatchSize, they were the parts of one.
	Batches int `json:"batches"`
	Next    int `json:"next"`
	PerStep int `json:"per_step"`
	Rows    int `json:"rows"`
	// EndedIn is the batch in which the call has ended, which is not its last if the body has left the loop.
	EndedIn *int `json:"ended_in"`

	Epoch  *oldEpoch         `json:"epoch"`
	Totals map[string]uint64 `json:"totals"`
	// Inputs has the variables that this call has given other values than those of the tensors.
	Inputs map[string]uint32 `json:"inputs"`

	Tensors     []string               `json:"tensors"`
	ColumnMajor []int                  `json:"column_major"`
	Solvers     []oldSolver            `json:"solvers"`
	Variables   []string               `json:"variables"`
	FirstValues map[string]keptNumbers `json:"first_values"`
	Schedule    *oldSchedule           `json:"schedule"`
	Writes      []oldWrite             `json:"writes"`
}

type oldEpoch struct {
	epochID
	Start struct {
		epochStart
		Variables map[string][]byte `json:"variables"`
	} `json:"start"`

	// A new process had to run the first Needed epochs, unless the solvers of this epoch were known to be those of all.
	Needed   int      `json:"needed"`
	Uses     []oldUse `json:"uses"`
	Shown    []oldUse `json:"shown"`
	HasGap   bool     `json:"has_gap"`
	Shuffles bool     `json:"shuffles"`
	// Inputs has the keys of such variables in the whole epoch, also under RandomInputs.
	Inputs []string `json:"inputs"`
}

// An oldUse is a Step with one solver. Solver is its ID, or "" in the epoch that has created it.
type oldUse struct {
	Role   string `json:"role"`
	Solver string `json:"solver"`
}

type oldSolver struct {
	// ID names its first Step, as in "Step 1 of loop 1, tensors 0 1, call 3". The part before the call is its role.
	ID      string   `json:"id"`
	Options []string `json:"options"`
	// Means has the bits of its metrics, without their names.
	Means []uint64 `json:"means"`
}

// An oldSchedule has the options and the steps of the last solver, which were newer than its moments with local steps.
type oldSchedule struct {
	Options []uint64 `json:"options,omitempty"`
	Steps   int      `json:"steps"`
}

type oldWrite struct {
	// Label is set if the state has a value, and Tensor if that replaces the one of a tensor.
	Label     string `json:"label"`
	Tensor    *int   `json:"tensor"`
	IsRebound bool   `json:"rebound"`
}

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

func decodeVersion1(d *state.Decoder) *savedState {
	var h oldHeader
	if err := json.Unmarshal(d.Pieces(), &h); err != nil {
		d.Fail("its header: %v", err)
	}
	if h.PerStep < 1 || h.Call < 0 || (h.Epoch != nil && (h.Epoch.Loop < 1 || h.Epoch.Loop > h.Call || h.Epoch.Loop > maxOldLoops)) {
		d.Fail("it has %d batches in a step of call %d", h.PerStep, h.Call)
		return nil
	}

	s := &savedState{ringPosition: h.position(), old: h.oldState()}
	for i, label := range h.Tensors {
		v := oldVariable(d, label, d.EachPiece())
		v.IsColumnMajor = slices.Contains(h.ColumnMajor, i)
		s.variables = append(s.variables, v)
	}
	for _, solver := range h.Solvers {
		s.solvers = append(s.solvers, savedSolver{solverRecord: solverRecord{Options: solver.Options}, encoded: d.EachPiece()})
	}
	for _, name := range h.Variables {
		s.kept = append(s.kept, savedKept{keptID: keptID{Name: name}, First: h.FirstValues[name], encoded: d.Pieces()})
	}
	if h.Schedule != nil {
		s.outer.encoded = d.EachPiece()
	}

	// Until here the kept variables are those from the start of the call, and so of the epoch, unless the header has others.
	if e := h.Epoch; e != nil {
		s.keptAtEpoch = slices.Clone(s.kept)
		for _, name := range slices.Sorted(maps.Keys(e.Start.Variables)) {
			s.keptAtEpoch = append(s.keptAtEpoch, savedKept{keptID: keptID{Name: name}, encoded: e.Start.Variables[name]})
		}
		if e.HasGap || !slices.Equal(e.Uses, e.Shown) {
			s.Loops[e.Loop-1].ReplaysUpTo = min(e.Needed, e.Number)
		}
	}
	for _, write := range h.Writes {
		if write.Label != "" {
			s.addOldWrite(d, write, d.EachPiece())
		}
	}

	s.variables = slices.DeleteFunc(s.variables, h.isOutdated)
	for i, v := range s.variables {
		if s.IsRenumbered && !v.IsNeeded && v.elements.len() <= 8 {
			s.variables[i].Key = undecidedKey + v.Key
		}
	}
	return s
}

// undecidedKey begins the key of a single number that may follow from BatchSize. So it has no owner, and the program keeps
// its own value until adaptVariables compares the two.
const undecidedKey = "perhaps "

// isOutdated reports whether a saved variable is a setting that the program has changed since. The state has its first value.
func (h *oldHeader) isOutdated(v savedVariable) bool {
	if v.IsNeeded {
		return false
	}

	key := strings.TrimPrefix(v.label, "the variable ")
	key = key[:max(0, strings.LastIndex(key, " of "))]
	_, isInput := h.Inputs["the input "+key]
	return isInput || (h.Epoch != nil && slices.Contains(h.Epoch.Inputs, key))
}

// maxOldLoops bounds the memory that a damaged header can ask for.
const maxOldLoops = 1 << 16

func (h *oldHeader) position() ringPosition {
	parts := 1
	if h.Rows > 0 {
		parts = h.PerStep
	}
	p := ringPosition{Call: h.Call, AdmitIn: h.AdmitIn, Batches: h.Batches / parts, Next: h.Next / parts, IsRenumbered: parts > 1}

	// The state does not say whether that break has ended the training too. Its batch shows it, when the body runs again.
	if at := h.EndedIn; at != nil && *at/parts < p.Batches-1 {
		p.Break = &breakRecord{Next: *at / parts, EndsEpochs: true, EndsRun: true}
	}

	// Such a state does not say how long the earlier loops were, but none had more epochs than the run has made calls.
	if e := h.Epoch; e != nil {
		p.Epoch, p.Start = e.epochID, e.Start.epochStart
		p.Loops = slices.Repeat([]loopRecord{{ReplaysUpTo: e.Start.Calls}}, e.Loop)
		p.Loops[e.Loop-1] = loopRecord{Shuffles: e.Shuffles}
	}
	return p
}

func (h *oldHeader) oldState() *oldState {
	o := &oldState{Totals: h.Totals, Schedule: h.Schedule, PerStep: h.PerStep, Ordinal: h.Ordinal}
	_, _ = fmt.Sscanf(h.Loop, "loop %d", &o.Site) // a program never reaches the line 0
	for i, solver := range h.Solvers {
		hasSameRole := func(other oldSolver) bool { return other.role() == solver.role() }
		o.Solvers = append(o.Solvers, oldHistory{Seniority: h.seniorityOf(solver), HasSuccessor: slices.ContainsFunc(h.Solvers[i+1:], hasSameRole)})
		if len(solver.Means) == 1 {
			o.Metric = &solver.Means[0]
		}
	}
	return o
}

func (s oldSolver) role() string {
	role, _, _ := strings.Cut(s.ID, ", call ")
	return role
}

// seniorityOf orders the solvers by their first Steps, except that those which an epoch has created come last. Loops and
// tensors are numbered in the order in which the run has met them.
func (h *oldHeader) seniorityOf(s oldSolver) []int {
	ofEpoch := 0
	if h.Epoch != nil && slices.Contains(h.Epoch.Uses, oldUse{Role: s.role()}) {
		ofEpoch = 1
	}

	// What an ID lacks stays 0, and the order of the state then decides.
	var step, loop, tensor, call int
	_, _ = fmt.Sscanf(s.ID, "Step %d of loop %d, tensors %d", &step, &loop, &tensor)
	_, _ = fmt.Sscanf(strings.TrimPrefix(s.ID, s.role()), ", call %d", &call)
	return []int{ofEpoch, loop, tensor, call, step}
}

var (
	oldTensorLabel    = regexp.MustCompile(`^the (weight|variable) (".*"|of shape) (\([\d, ]*\))( in graph \d+)? of (\w+)$`)
	oldStatisticLabel = regexp.MustCompile(`^(a running (?:mean|variance)) of float(32|64)$`)
	oldUnnamed        = regexp.MustCompile(`^"unnamed\d+"$`)
)

func oldVariable(d *state.Decoder, label string, elements pieces) savedVariable {
	v := savedVariable{label: label, elements: elements}
	if match := oldStatisticLabel.FindStringSubmatch(label); match != nil {
		size := map[string]int{"32": 4, "64": 8}[match[2]]
		v.Key, v.Role, v.IsNeeded = statisticKey(match[1], elements.len()/size, "float"+match[2]), statisticRole, true
		return v
	}

	match := oldTensorLabel.FindStringSubmatch(label)
	if match == nil {
		d.Fail("it has a tensor of an unknown kind: %q", label)
		return v
	}
	name := match[2]
	if match[1] == "weight" && oldUnnamed.MatchString(name) {
		name = graph.Nameless
	}

	v.Key = fmt.Sprintf("%s %s of %s", name, match[3], match[5])
	if match[1] == "weight" {
		v.Role, v.IsTrained, v.IsNeeded = weightRole, true, true
		return v
	}

	hash := xxh3.New()
	_ = elements.writeTo(hash) // a hash accepts everything
	v.Role, v.First = otherRole, hash.Sum64()
	return v
}

func (s *savedState) addOldWrite(d *state.Decoder, write oldWrite, elements pieces) {
	isKept := func(k savedKept) bool { return write.Label == fmt.Sprintf("the kept variable %q", k.Name) }
	if at := slices.IndexFunc(s.kept, isKept); at >= 0 {
		s.kept[at].encoded = elements.join()
		return
	}
	if !oldTensorLabel.MatchString(write.Label) { // the options of a solver, which that has too
		return
	}

	at := len(s.variables)
	if write.Tensor != nil && *write.Tensor >= 0 && *write.Tensor < at {
		at = *write.Tensor
		s.variables[at].elements = elements
	} else {
		s.variables = append(s.variables, oldVariable(d, write.Label, elements))
		if strings.Contains(write.Label, " in graph ") {
			s.variables[at].Role = copyRole
		}
	}

	v := &s.variables[at]
	v.IsLent = write.IsRebound
	v.IsNeeded = true
	v.First = 0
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

	// A body that has left its loop here too shows by itself what else that ends.
	if saved.Break != nil && r.call.hasLeft {
		saved.Break.EndsEpochs, saved.Break.EndsRun = false, false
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
