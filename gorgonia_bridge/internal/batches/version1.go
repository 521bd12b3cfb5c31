package batches

import (
	"encoding/json"
	"fmt"
	"maps"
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
