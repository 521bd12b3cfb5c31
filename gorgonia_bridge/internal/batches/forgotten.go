package batches

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"

	"github.com/ringrun/ringrun/elastic"
)

// A resumed program may lack a counter or a cursor that it has not given to Keep. Unlike a newcomer, it has no peer to be
// compared with. So a checkpoint gets a note with the inputs and the rates of the step after it, which the resumed run must repeat.
//
// A stopped run begins that step only for the note; see lookAhead.
//
// A finished run has no such step, and a crash may come before it. But a forgotten variable has its first value again, so what
// follows from it starts over. The state therefore has marks of how the inputs and the rates began, and of whether they have ever done that.

// A resumption describes the checkpoint from which the run has just resumed.
type resumption struct {
	// Next is nil if the checkpoint has no note.
	Next *stepNote `json:"next,omitempty"`
	// HasOtherOptions is set if the command has other numbers in its options, and so perhaps another schedule.
	HasOtherOptions bool `json:"other_options,omitempty"`
}

// A stepNote describes the step after a checkpoint.
type stepNote struct {
	Place string `json:"place"`
	// Inputs has the hashes of those of its first pass.
	Inputs map[string]uint64 `json:"inputs,omitempty"`
	// AtPass has the options at that pass, and Options those at the end of the step.
	AtPass  notedOptions `json:"at_pass,omitempty"`
	Options notedOptions `json:"options,omitempty"`
}

// notedOptions has the bits of the options of each solver.
type notedOptions map[string][]uint64

func (s *step) describePlace() string {
	r := s.call.ring
	return fmt.Sprint(r.state.Epoch, r.calls, s.batch)
}

// expected returns the note on this step, or nil.
func (s *step) expected() *stepNote {
	if resumed := s.call.ring.state.Resumption; resumed != nil && resumed.Next != nil && resumed.Next.Place == s.describePlace() {
		return resumed.Next
	}
	return nil
}

// isFirstOfGroup is false for the later steps of a round, at which no state is taken.
func (s *step) isFirstOfGroup() bool { return s.batch == s.call.ring.state.Next }

// lookAhead is called when this peer has been stopped within a call. If it writes a checkpoint, it then runs the body for the
// next batch by itself, without Once and Save. Under MustJoin the process exits at the first pass, so this costs no time.
func (c *call) lookAhead() {
	r := c.ring
	if !c.hasStepped || c.hasLeft || r.state.pending != nil || r.state.Next == c.batches || r.RandomInputs || !r.lockstep.WritesCheckpoints() {
		return
	}

	_ = r.leave(elastic.ErrDrained) // Ring.end gets the same result
	if r.lockstep.AwaitsNote() {
		c.looksAhead = true
		r.Fail((&step{call: c, batch: r.state.Next}).run())
	}
}

// noteInputs is called before the first pass of a step.
func (s *step) noteInputs(m *machine, hashes []uint64) error {
	c := s.call
	r := c.ring
	if r.RandomInputs || !s.isFirstOfGroup() {
		return nil
	}

	s.inputs = make(map[string]uint64, len(hashes))
	for i, in := range m.others {
		s.inputs[in.key] = hashes[i]
	}
	marks := c.marks()
	if r.admission.hasResumed {
		r.admission.hasResumed = false
		if err := s.checkInputs(m); err != nil {
			return err
		}
	}

	if note := s.expected(); note != nil {
		if err := s.checkOptions(note.AtPass); err != nil {
			return err
		}
	}
	if r.lockstep.AwaitsNote() {
		s.optionsAtPass = r.state.solvers.noted()
	}

	// A resumed run has yet to pass the last check of its rates.
	if r.state.Resumption == nil && r.lockstep.AwaitsNote() {
		r.lockstep.Annotate(s.encodeNote(nil))
	}
	if c.looksAhead && r.exits {
		r.end(elastic.ErrDrained)
	}

	// Inputs are usually the first variables of a graph, and frozen weights the many later ones.
	for _, in := range m.others[:min(len(m.others), maxMarks)] {
		hash := s.inputs[in.key]
		if known, isKnown := marks[in.key]; isKnown {
			marks[in.key] = known.with(hash, r.calls, s.batch)
		} else if marks != nil && len(marks) < maxMarks {
			marks[in.key] = inputMarks{First: hash, AtCall: hash, Call: r.calls, Batch: s.batch}
		}
	}
	return nil
}

func (s *step) checkInputs(m *machine) error {
	var noted map[string]uint64
	if note := s.expected(); note != nil {
		noted = note.Inputs
	}
	for _, in := range m.others {
		var objection string
		if hash, isNoted := noted[in.key]; isNoted {
			if hash != s.inputs[in.key] {
				objection = "is not what it was in this step of the earlier run"
			}
		} else {
			objection = s.objectionOfMarks(m, in)
		}

		if objection != "" {
			return refuse("the run cannot resume: for batch %d in call %d of Batches (%s), the input %s %s. %s. It also needs the same data in the same order. "+
				"If the inputs are meant to be so, join with bridge.RandomInputs(); -checkpoint-anew starts from scratch",
				s.batch, s.call.ring.calls, s.call.site, in.key, objection, keepAdvice)
		}
	}
	return nil
}

// rateMarks describe the options of one of Gorgonia's solvers over the run, by their hashes.
type rateMarks struct {
	// Initial is the one at the end of the first step, and Second the first other one, or 0.
	Initial uint64 `json:"initial"`
	Second  uint64 `json:"second,omitempty"`
	// Returns is set once the options have changed back to one of these.
	Returns bool `json:"returns,omitempty"`

	// Last is the latest, and AtCall the one at the start of the last call.
	Last   uint64 `json:"last"`
	AtCall uint64 `json:"at_call"`
}

// startsOver reports whether options would be the first to return to how the training began.
func (m rateMarks) startsOver(hash uint64) bool {
	return m.Second != 0 && !m.Returns && hash != m.Last && (hash == m.Initial || hash == m.Second)
}

// A rateWatch follows the options of a solver in a resumed run.
type rateWatch struct {
	// isOn is set until they first change.
	isOn bool
	// atSkip has them from when the process has left out the earlier epochs, until it has reached the state's call.
	atSkip []float64
}

// noteSkip moves the options by their last bit. So it shows which of them the top of the epoch sets, also to their first values.
func (ss *solvers) noteSkip() {
	for _, s := range ss.all {
		s.watch.atSkip = s.inner.Tuning.Values()
		moved := s.inner.Tuning.Values()
		for i := range moved {
			moved[i] = beside(moved[i])
		}
		s.inner.Tuning.Set(moved)
	}
}

func beside(x float64) float64 { return math.Nextafter(x, math.Inf(1)) }

// endSkip undoes that, and reports whether the program has set an option meanwhile.
func (s *solver) endSkip() (isSet bool) {
	options := s.inner.Tuning.Values()
	for i, before := range s.watch.atSkip {
		if options[i] == beside(before) {
			options[i] = before
		} else {
			isSet = true
		}
	}
	s.inner.Tuning.Set(options)
	s.watch.atSkip = nil
	return isSet
}

func (ss *solvers) watchOptions() {
	for _, s := range ss.all {
		s.watch.isOn = s.Marks.Initial != 0
	}
}

// noteOptions is called at the start of a call, and after each step.
func (ss *solvers) noteOptions(beginsCall bool) error {
	if err := ss.checkStartOver(); err != nil {
		return err
	}

	for _, s := range ss.all {
		hash := s.optionsHash()
		m := &s.Marks
		if m.Initial == 0 && !beginsCall { // the options before that may be those which a warm-up reaches later
			m.Initial, m.Last = hash, hash
		}

		if m.Initial != 0 && hash != m.Last {
			s.watch.isOn = false
			m.Returns = m.Returns || (m.Second != 0 && (hash == m.Initial || hash == m.Second))
			m.Second = cmp.Or(m.Second, hash)
			m.Last = hash
		}
		if beginsCall {
			m.AtCall = hash
		}
	}
	return nil
}

func (ss *solvers) checkStartOver() error {
	for _, s := range ss.all {
		if s.watch.isOn && s.Marks.startsOver(s.optionsHash()) {
			return s.refuseRate("has gone back to how the training began")
		}
	}
	return nil
}

// checkOptionsAtCall is called before a new process installs its state, which hides what the top of its epoch has set.
func (ss *solvers) checkOptionsAtCall(saved []savedSolver) error {
	for _, s := range ss.all {
		isSetHere := s.endSkip()
		at := slices.IndexFunc(saved, s.is)
		if at < 0 || !slices.Equal(s.Options, saved[at].Options) {
			continue
		}

		hash, run := s.optionsHash(), saved[at].Marks
		if isSetHere && hash != run.AtCall && run.startsOver(hash) {
			return s.refuseRate("has gone back to how the training began")
		}
	}
	return nil
}

// checkResumption is called after each run of the body.
func (s *step) checkResumption() error {
	r := s.call.ring
	solvers := &r.state.solvers

	if note := s.expected(); note != nil {
		if err := s.checkOptions(note.Options); err != nil {
			return err
		}
	}
	if err := solvers.noteOptions(false); err != nil {
		return err
	}

	if s.isFirstOfGroup() && r.lockstep.AwaitsNote() {
		r.lockstep.Annotate(s.encodeNote(solvers.noted()))
	}
	return nil
}

// checkOptions compares the options of a resumed run with those that the earlier one had at this place.
func (s *step) checkOptions(noted notedOptions) error {
	state := &s.call.ring.state
	for _, solver := range state.solvers.all {
		options, isNoted := noted[solver.id()]
		switch {
		case !isNoted || !solver.watch.isOn:
		case slices.EqualFunc(solver.inner.Tuning.Values(), options, isNear):
			solver.watch.isOn = solver.optionsHash() == solver.Marks.Last
		case !state.Resumption.HasOtherOptions:
			return solver.refuseRate("is not what it was in this step of the earlier run")
		}
	}
	return nil
}

func (ss *solvers) noted() notedOptions {
	noted := notedOptions{}
	for _, s := range ss.all {
		for _, option := range s.inner.Tuning.Values() {
			noted[s.id()] = append(noted[s.id()], math.Float64bits(option))
		}
	}
	return noted
}

// isNear allows for an option that follows from the loss, which another number of peers rounds differently.
func isNear(option float64, bits uint64) bool {
	noted := math.Float64frombits(bits)
	return math.Float64bits(option) == bits || math.Abs(option-noted) <= 1e-5*math.Abs(noted)
}

func (s *step) encodeNote(atEnd notedOptions) []byte {
	note := stepNote{Place: s.describePlace(), Inputs: s.inputs, AtPass: s.optionsAtPass, Options: atEnd}

	// A run that resumes before a model is created may draw other weights for it, from which inputs follow.
	if (s.batch == 0 && s.call.hasNewModel) || s.call.ring.state.variables.hasNewWeights {
		note.Inputs = nil
	}
	encoded, _ := json.Marshal(note) // it has only strings and integers
	return encoded
}

func (s *solver) refuseRate(objection string) error {
	return refuse("the run cannot resume: the schedule of a solver, whose learning rate is now %v, %s. %s; or compute the rate from the epoch and the batch. "+
		"If the schedule is meant to change, create the solver with another rate; -checkpoint-anew starts from scratch", s.inner.Tuning.Rate(), objection, keepAdvice)
}
