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

	"github.com/ringrun/ringrun/elastic/loop/state"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// This file reads version 1 of the state. Its releases divided a batch into several smaller ones, each with a run of the
// body, and knew the solvers by the calls of Step. After the kept variables it has the outer optimizer of local steps, and then
// the newer values of what the body has written to.

type oldHeader struct {
	Call    int `json:"call"`
	AdmitIn int `json:"admit_in"`

	// A step had PerStep batches. With Rows, which was the argument of BatchSize, they were the parts of one.
	Batches int `json:"batches"`
	Next    int `json:"next"`
	PerStep int `json:"per_step"`
	Rows    int `json:"rows"`
	// EndedIn is the batch in which the call has ended, which is not its last if the body has left the loop.
	EndedIn *int `json:"ended_in"`

	Epoch  *oldEpoch         `json:"epoch"`
	Totals map[string]uint64 `json:"totals"`

	Tensors     []string `json:"tensors"`
	ColumnMajor []int    `json:"column_major"`
	Solvers     []struct {
		Options []string `json:"options"`
	} `json:"solvers"`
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

	// A new process had to run the first Needed epochs, unless the solvers of this epoch were those of all.
	Needed   int               `json:"needed"`
	Uses     []json.RawMessage `json:"uses"`
	Shown    []json.RawMessage `json:"shown"`
	Shuffles bool              `json:"shuffles"`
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

	s := &savedState{ringPosition: h.position(), old: &oldState{Totals: h.Totals, Schedule: h.Schedule}}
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
		isAlike := func(a, b json.RawMessage) bool { return string(a) == string(b) }
		if !slices.EqualFunc(e.Uses, e.Shown, isAlike) {
			s.Loops[e.Loop-1].ReplaysUpTo = min(e.Needed, e.Number)
		}
	}
	for _, write := range h.Writes {
		if write.Label != "" {
			s.addOldWrite(d, write, d.EachPiece())
		}
	}
	return s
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

// adapt fills in what the state does not say, from what the program has shown by now.
func (*oldState) adapt(saved *savedState, s *ringState) {
	if !s.variables.hasWeights() {
		for i := range saved.variables {
			saved.variables[i].Created.InBody = true
		}
	}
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

// numberOldSolvers gives the solvers of such a state the numbers of this program's. The state lists them in the order of
// their last Steps. Among solvers of one type, those with equal options belong together, and otherwise the order decides.
func (ss *solvers) numberOldSolvers(saved []savedSolver) ([]savedSolver, error) {
	if len(saved) == 0 || saved[0].Number != 0 {
		return saved, nil
	}

	// A solver that the program has created later has replaced the earlier ones.
	free := slices.Clone(ss.all)
	slices.SortStableFunc(free, func(a, b *solver) int { return b.Created.Epoch.compare(a.Created.Epoch) })

	saved = slices.Clone(saved)
	for _, needsOptions := range []bool{true, false} {
		for i, record := range saved {
			at := slices.IndexFunc(free, func(s *solver) bool {
				return s.inner.TypeName() == record.typeName() && (!needsOptions || slices.Equal(s.Options, record.Options))
			})
			if record.Number == 0 && at >= 0 {
				saved[i].Created, saved[i].Number = free[at].Created, free[at].Number
				free = slices.Delete(free, at, at+1)
			}
		}
	}

	// The state also has up to three solvers that the program had replaced.
	last := saved[len(saved)-1]
	saved = slices.DeleteFunc(saved, func(s savedSolver) bool { return s.Number == 0 })
	if len(saved) == 0 {
		return nil, refuse("this program has given no %s to Ring.Solver before its loop, as has happened %s", cmp.Or(last.typeName(), "solver"), elsewhere)
	}
	return saved, nil
}

func (s savedSolver) typeName() string {
	d := state.NewDecoder(s.encoded.reader(), "bridge", graph.ErrState)
	d.Begin("", 1, "")
	return d.Name()
}
