package bridge

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"math"
	"reflect"
	"slices"

	"gorgonia.org/gorgonia"
)

// Solver wraps a solver for use inside loops over [Ring.Batches]. When this peer has given Step the last of its batches
// of a step, Step averages the gradients over all batches, and calls s.Step. A program may have any number of solvers.
//
// s must be one of Gorgonia's solvers, or have the methods of elastic.State, as those of package solver do. To change the
// learning rate, apply gorgonia.WithLearnRate to s: it has no effect on the wrapper. A step uses the options that s had
// for the first of its batches.
func (r *Ring) Solver(s gorgonia.Solver, opts ...Option) gorgonia.Solver {
	if known := r.state.solvers.wrapperOf(s); known != nil {
		return known
	}

	wrapper := &ringSolver{ring: r, createdIn: r.currentEpoch()}
	for _, opt := range opts {
		opt(&wrapper.options)
	}
	for _, a := range wrapper.averages {
		m := &metric{average: a, mean: math.NaN()}
		wrapper.metrics = append(wrapper.metrics, m)
		r.metrics[a.name] = m
	}
	if r.isAlone {
		return s
	}

	wrapper.inner = newInner(s)
	r.fail(wrapper.inner.err)
	r.fail(checkLostOption())
	return wrapper
}

type ringSolver struct {
	options
	ring    *Ring
	inner   inner
	metrics []*metric

	// role names the Step in which it was first used, and id also the call.
	role, id string
	// createdIn is the epoch in which the program has wrapped it.
	createdIn epochID
	// params are those of that Step. Gorgonia's solvers keep their state by the positions in this list.
	params []param
	// agreed are its float options in the last step. The body may have set others since, differently on each peer.
	agreed []float64
}

// Step hands the gradients of one batch to the probe or the step that is in progress.
func (s *ringSolver) Step(model []gorgonia.ValueGrad) error {
	if s.ring.err == nil {
		s.ring.fail(s.step(model))
	}
	return s.ring.err
}

func (s *ringSolver) step(model []gorgonia.ValueGrad) error {
	c := s.ring.call
	if c == nil {
		return refuse("Step was called outside of a loop over Batches: write the training loop as for b := range ring.Batches(n)")
	}
	nodes, err := nodesIn(model)
	if err != nil {
		return refusal{err}
	}

	c.isBeforeStep = false
	c.steps++
	return c.onStep(c.steps-1, s, nodes)
}

// adoptMetrics sets the metrics to their means in a ballot.
func (s *ringSolver) adoptMetrics(b ballot) {
	for i, m := range s.metrics {
		m.mean = b.metrics[i] / b.batches
		s.ring.group.Observe(m.name, m.mean)
	}
}

func (s *ringSolver) record() solverRecord {
	record := solverRecord{ID: s.id, Options: s.inner.options}
	for _, m := range s.metrics {
		record.Means = append(record.Means, math.Float64bits(m.mean))
	}
	return record
}

func (s *ringSolver) save(w io.Writer) error {
	defer s.inner.tuning.set(s.inner.tuning.values())
	s.inner.tuning.set(s.agreed)
	return s.inner.saveAlone(w, s.params)
}

// load reads what save has written, in a program whose solver had the given initial options. With keepOptions, an option
// for which this program has another initial value stays as it is.
func (s *ringSolver) load(saved []byte, options []string, keepOptions bool) error {
	in := &s.inner
	if in.native == nil {
		return in.loadAlone(bytes.NewReader(saved), s.params)
	}

	mine := in.native.Numbers()
	if err := in.loadAlone(bytes.NewReader(saved), s.params); err != nil {
		return err
	}
	if keepOptions {
		in.setOptions(mine, in.native.Numbers(), options)
	} else {
		in.options = options
	}
	s.agreed = in.tuning.values()
	return nil
}

// ringSolvers are the solvers in the state of a Ring, the one that was used last at the end.
type ringSolvers []*ringSolver

// solversPerRole limits the solvers that are kept for one Step of one loop. Some programs make one for every epoch.
const solversPerRole = 4

func (ss ringSolvers) wrapperOf(s gorgonia.Solver) *ringSolver {
	if reflect.ValueOf(s).Kind() != reflect.Pointer {
		return nil
	}
	for _, wrapper := range ss {
		if wrapper.inner.solver == s {
			return wrapper
		}
	}
	return nil
}

// use records that a probe has used a solver.
func (ss *ringSolvers) use(t probedTurn, role string, call int) error {
	s := t.solver
	switch at := slices.Index(*ss, s); {
	case at >= 0:
		*ss = slices.Delete(*ss, at, at+1)
	case s.id != "":
		return refuse("a solver is used again after others have replaced it in the same Step, so its state is no longer saved: "+
			"create a new one, or wrap up to %d before the first epoch", solversPerRole)
	default:
		s.role = role
		s.id = fmt.Sprintf("%s, call %d", role, call)
		if saved := s.ring.skippedTo(); saved != nil && s.createdIn != s.ring.currentEpoch() {
			s.id = cmp.Or(saved.Epoch.solverID(role, *ss), s.id)
		}
		s.params = slices.Clone(t.params)
	}

	s.agreed = s.inner.tuning.values()
	*ss = append(*ss, s)
	return nil
}

// retireOld removes the solvers that have been replaced too often. One that an epoch of Epochs has created goes as soon as
// a later epoch has replaced it, so that a newcomer needs only the last epoch.
func (ss *ringSolvers) retireOld() {
	newer := map[string]int{}
	for i, s := range slices.Backward(*ss) {
		newer[s.role]++
		isSuccessor := func(t *ringSolver) bool {
			return t.role == s.role && t.createdIn.Loop == s.createdIn.Loop && t.createdIn.Number > s.createdIn.Number
		}
		if newer[s.role] > solversPerRole || slices.ContainsFunc((*ss)[i+1:], isSuccessor) {
			*ss = slices.Delete(*ss, i, i+1)
		}
	}
}

// load gives the solvers their saved states, and removes the solvers that have none.
func (ss *ringSolvers) load(saved *savedState, keepOptions bool) error {
	var loaded ringSolvers
	for i, record := range saved.Solvers {
		at := slices.IndexFunc(*ss, func(s *ringSolver) bool { return s.id == record.ID })
		if at < 0 {
			return refuse("this program has not used a new solver in %s, as has happened %s. Create solvers whether or not Ring.Current is true", record.ID, elsewhere)
		}

		s := (*ss)[at]
		if err := s.load(saved.solvers[i], record.Options, keepOptions); err != nil {
			return refusal{err}
		}
		for i := range min(len(s.metrics), len(record.Means)) {
			s.metrics[i].mean = math.Float64frombits(record.Means[i])
		}
		loaded = append(loaded, s)
	}

	*ss = loaded
	return nil
}
