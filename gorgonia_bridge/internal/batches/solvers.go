package batches

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"reflect"
	"runtime"
	"slices"
	"unsafe"
	"weak"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
	ours "github.com/ringrun/ringrun/gorgonia_bridge/solver"
)

// AddSolver implements bridge.Ring.Solver, which returns its argument. The Ring takes no part in a Step.
func (r *Ring) AddSolver(s gorgonia.Solver, o graph.SolverOptions) {
	for _, average := range o.Averages {
		r.averages[average.Name] = average
	}
	if err := graph.CheckSolver(s); err != nil && r.plain == nil {
		r.Fail(refusal{err})
	}
	if r.plain == nil {
		r.adams.add(s)
	}
	if r.isAlone {
		return
	}

	r.hasSolver = true
	if o.Buckets != (adapter.Buckets{}) {
		r.buckets = o.Buckets
	}
	r.state.variables.addFrozen(o.Frozen)
	if s != nil {
		r.Fail(r.state.solvers.add(s, r.origin()))
	}
}

// solvers are those that the program has given to Ring.Solver, and still has.
type solvers struct {
	all []*solver
	// created counts the solvers of each origin.
	created map[origin]int
	// hasNew is set if one was added since the start of the last call.
	hasNew bool
}

// A solverRecord is what the state has about a solver besides its own state.
type solverRecord struct {
	// It was the Number-th that the program has created there, from 1 on. Number is 0 in the states of version 1.
	Created origin `json:"created,omitzero"`
	Number  int    `json:"number,omitempty"`
	// Step is where the body has created it. Created is the same for all such solvers.
	Step origin `json:"step,omitzero"`

	// Options are those with which one of Gorgonia's solvers was created.
	Options []string  `json:"options,omitempty"`
	Marks   rateMarks `json:"marks,omitzero"`
}

type solver struct {
	solverRecord
	inner graph.Inner

	// compared are the options that all peers were last known to have.
	compared []float64
	// progress is the result of countProgress at the start of the call.
	progress uint64
	// watch is set while a resumed run has yet to change the options for the first time; see forgotten.go.
	watch rateWatch
}

// A savedSolver is a solver in a state. It has either bytes, or a function that writes them.
type savedSolver struct {
	solverRecord
	encoded pieces
	write   func(io.Writer) error
}

// maxInBody limits the solvers that the body may create, since a new process replays the step of each.
const maxInBody = 8

func (ss *solvers) add(s gorgonia.Solver, at origin) error {
	isPointer := reflect.ValueOf(s).Kind() == reflect.Pointer
	if at.isSolo || (isPointer && slices.ContainsFunc(ss.all, func(known *solver) bool { return known.inner.Solver == s })) {
		return nil
	}

	inner := graph.NewInner(s)
	if inner.Err != nil {
		return refusal{inner.Err}
	}
	var step origin
	if at.InBody {
		step, at = at, origin{InBody: true}
	}
	ss.created[at]++
	if at.InBody && ss.created[at] > maxInBody {
		return refuse("the body of the loop over Batches has created more than %d solvers: create the solver before that loop, and change its rate with gorgonia.WithLearnRate", maxInBody)
	}

	added := &solver{solverRecord: solverRecord{Created: at, Number: ss.created[at], Step: step, Options: inner.Options}, inner: inner}
	added.compared = inner.Tuning.Values()
	ss.all = append(ss.all, added)
	ss.hasNew = true
	return nil
}

func (s *solver) is(saved savedSolver) bool {
	return saved.Created == s.Created && saved.Number == s.Number
}

// forgetDropped removes the solvers that the program has replaced, as some do in each epoch. Only the garbage collector
// knows which these are, and its answer is the same on all peers.
func (ss *solvers) forgetDropped() {
	hasNew := ss.hasNew
	ss.hasNew = false
	if !hasNew || len(ss.all) < 2 {
		return
	}

	// A Ring holds a solver only through its Inner, which is made anew if the solver survives.
	type loose struct {
		pointer weak.Pointer[byte]
		to      reflect.Type
	}
	released := map[*solver]loose{}
	for _, s := range ss.all {
		if v := reflect.ValueOf(s.inner.Solver); v.Kind() == reflect.Pointer && v.Type().Elem().Size() > 0 && !s.Created.InBody {
			released[s] = loose{weak.Make((*byte)(v.UnsafePointer())), v.Type().Elem()}
			s.inner = graph.Inner{}
		}
	}
	runtime.GC()

	ss.all = slices.DeleteFunc(ss.all, func(s *solver) bool {
		l, isReleased := released[s]
		if pointer := l.pointer.Value(); pointer != nil {
			s.inner = graph.NewInner(reflect.NewAt(l.to, unsafe.Pointer(pointer)).Interface().(gorgonia.Solver))
			s.inner.Options = s.Options
			return false
		}
		return isReleased
	})
}

// capture returns the solvers for a state. With isLasting they stay valid while the program goes on, as long as it takes no
// step with them; see savedSolver.encode.
func (ss *solvers) capture(isLasting bool) (all []savedSolver, err error) {
	for _, s := range ss.all {
		saved := savedSolver{solverRecord: s.solverRecord, write: s.inner.Saver()}

		// The options of the program's own solver are somewhere in its state, and may change at any time.
		if _, isOurs := s.inner.Solver.(*ours.Solver); isLasting && s.inner.Native == nil && !isOurs {
			if err := saved.encode(); err != nil {
				return nil, err
			}
		}
		all = append(all, saved)
	}
	return all, nil
}

// encode makes a saved solver independent of the program's.
func (s *savedSolver) encode() error {
	if s.write == nil {
		return nil
	}

	var b bytes.Buffer
	err := s.write(&b)
	s.encoded, s.write = pieces{b.Bytes()}, nil
	return err
}

func (s savedSolver) writeTo(w io.Writer) error {
	if s.write != nil {
		return s.write(w)
	}
	return s.encoded.writeTo(w)
}

// install gives the solvers their saved states. For keepsOptions see solver.load.
func (ss *solvers) install(saved []savedSolver, old *oldState, keepsOptions bool) error {
	saved, err := ss.numberOldSolvers(saved)
	if err != nil {
		return err
	}

	for i, record := range saved {
		at := slices.IndexFunc(ss.all, func(s *solver) bool { return s.is(record) })
		switch {
		case at >= 0:
			if err := ss.all[at].load(record, keepsOptions); err != nil {
				return err
			}
			if i == len(saved)-1 {
				old.applySchedule(ss.all[at], record)
			}
		case record.Number > ss.created[record.Created]: // otherwise the program has created it, and dropped it again
			return refuse("this program has given fewer solvers to Ring.Solver than there are %s. Create solvers whether or not Ring.Current is true", elsewhere)
		}
	}
	return nil
}

// load gives a solver its saved state. With keepsOptions, an option with which this program has created it stays, if the
// program of the checkpoint had another.
func (s *solver) load(saved savedSolver, keepsOptions bool) error {
	in := &s.inner
	if in.Native == nil {
		return s.restore(saved)
	}

	own := in.Native.Numbers()
	if err := s.restore(saved); err != nil {
		return err
	}
	s.Marks = saved.Marks
	s.watch.isOn = false
	switch {
	case !keepsOptions:
		s.Options, in.Options = saved.Options, saved.Options
	case !slices.Equal(s.Options, saved.Options): // the run has another schedule from now on
		in.SetOptions(own, in.Native.Numbers(), saved.Options)
		s.Marks = rateMarks{}
	}
	return nil
}

func (s *solver) restore(saved savedSolver) error {
	if err := s.inner.Restore(saved.encoded.reader(), blas.Engine{}); err != nil {
		return refusal{err}
	}
	return nil
}

// optionsHash is 0 for a solver whose options the Ring cannot read.
func (s *solver) optionsHash() (hash uint64) {
	for _, option := range s.inner.Tuning.Values() {
		hash = mix(hash, math.Float64bits(option))
	}
	return hash
}

// id names the solver alike on all peers.
func (s *solver) id() string { return fmt.Sprint(s.Created.Epoch, s.Created.InBody, s.Number) }

// changedOptions describes the solvers whose options differ from those that the peers have last had in common. A process
// need not know the others: it may have left out the code that creates them.
func (ss *solvers) changedOptions() map[string]string {
	var changed map[string]string
	for _, s := range ss.all {
		if options := s.inner.Tuning.Values(); !slices.Equal(options, s.compared) {
			if changed == nil {
				changed = map[string]string{}
			}
			changed[s.id()] = fmt.Sprint(s.inner.Tuning.Names, options)
		}
	}
	return changed
}

// countProgress returns a number that changes when a solver takes a step, as far as that shows in it.
func (s *solver) countProgress() (progress uint64) {
	if stepped, ok := s.inner.Solver.(interface{ Steps() int }); ok {
		return uint64(stepped.Steps())
	}
	if n := s.inner.Native; n != nil && n.Pairs != nil {
		for _, moments := range *n.Pairs {
			if moments != nil {
				progress = mix(progress, sampleOf(memoryOf(moments[0]), 1, 0))
			}
		}
	}
	return progress
}
