package adapter

import (
	"fmt"
	"math"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// A program may change a gradient between Ready and Pass. The change then applies to each pass, and not to the mean of the
// step. That makes no difference if it is linear, like a mask or a factor. Clipping is not, and it is refused once it is
// proven: gradients of different sizes keep coming out with the same size.

// A changeWatch compares the gradients at the end of a pass with what they were at Ready.
type changeWatch struct {
	// passes counts the passes that were only a part of their step.
	passes int

	// hasChanged is set once the program has changed a gradient. From then on every pass is measured.
	hasChanged bool

	// atReady has an entry for each parameter.
	atReady []snapshot

	// limits has an entry for each parameter, and total is for the norm of all gradients together.
	limits []struct{ norm, largest limit }
	total  limit
}

// A snapshot describes a gradient. It has a size only if changeWatch.hasChanged was set.
type snapshot struct {
	isTaken bool
	print   fingerprint
	hasSize bool
	size
}

// Until a change is seen, the first watchedPasses passes are checked, and then one in watchInterval.
const (
	watchedPasses = 20
	watchInterval = 128
)

// isDivided reports whether the current pass has only a part of the samples of an update.
func (a *Adapter) isDivided() bool {
	if a.Changed == nil || elastic.ClipperOf(a.Of) != nil {
		return false
	}
	if a.group.Accumulating() && a.rounds.outer == nil {
		return true
	}
	if a.rounds.outer != nil {
		return a.gradients.passes > 0 || a.rounds.group.OwnWeight() == 0
	}
	return a.gradients.passes > 0 || a.reducer.noSync || (a.Of != nil && a.Of.Size() > 1)
}

// watchGradient takes a snapshot of gradient i, which has just become ready, if this pass is checked.
func (a *Adapter) watchGradient(i int) {
	w := &a.changes
	isDue := w.passes < watchedPasses || w.passes%watchInterval == 0
	isTable := a.gradients.each[i].touched.told // reading all its rows would cost more than the step
	if !(w.hasChanged || (isDue && !isTable)) || !a.isDivided() {
		return
	}

	x, err := a.readyGradient(i)
	if err != nil {
		return // gradients.collect reports the error at the end of the pass
	}
	if w.atReady == nil {
		w.atReady = make([]snapshot, len(a.Params))
		w.limits = make([]struct{ norm, largest limit }, len(a.Params))
	}

	w.atReady[i] = snapshot{isTaken: true, print: fingerprintOf(x), hasSize: w.hasChanged}
	if w.hasChanged {
		w.atReady[i].size = sizeOf(x)
	}
}

func (a *Adapter) readyGradient(i int) (array.Array, error) {
	if a.gradients.each[i].bound {
		return a.Home(i), nil
	}
	x, _, err := a.framework.Gradient(i)
	return x, err
}

// checkChanges is called at the end of each pass, before its gradients are collected.
func (a *Adapter) checkChanges() error {
	w := &a.changes
	w.passes++
	defer clear(w.atReady)

	isMeasured := false
	for i, before := range w.atReady {
		if !before.isTaken {
			continue
		}
		x, err := a.readyGradient(i)
		if err != nil {
			return err
		}
		if fingerprintOf(x) != before.print {
			isMeasured = isMeasured || before.hasSize
			a.noteChange(i)
		}
	}

	if !isMeasured {
		return nil
	}
	return a.checkLimits()
}

// noteChange records that the program has changed gradient i after Ready.
func (a *Adapter) noteChange(i int) {
	if a.changes.hasChanged {
		return
	}
	a.changes.hasChanged = true

	// If the passes added up in place, each would get the changes of all later ones too.
	a.gradients.keepsPassesApart = true
	a.group.Warn(fmt.Sprintf("gradients were changed %s, starting with %q. The change applies to each pass, not to the mean of the step, "+
		"which is right only for a mask, a factor or weight decay. %s", a.Changed.When, a.Params[i].Name, a.Changed.Remedy))
}

// checkLimits refuses a program that clips.
func (a *Adapter) checkLimits() error {
	w := &a.changes
	var allBefore, allAfter size
	clipped := ""
	for i, before := range w.atReady {
		x, err := a.readyGradient(i)
		if err != nil {
			return err
		}

		after := sizeOf(x)
		if !before.hasSize { // a scalar is never ready, but counts in the norm of all gradients
			before.size = after
		}
		allBefore.add(before.size)
		allAfter.add(after)

		// A mask could leave the same elements in each pass.
		limits := &w.limits[i]
		if after.zeros == before.zeros && (limits.norm.holds(before.norm(), after.norm()) || limits.largest.holds(before.largest, after.largest)) {
			clipped = fmt.Sprintf("the gradient of %q is", a.Params[i].Name)
		}
	}
	if allAfter.zeros == allBefore.zeros && w.total.holds(allBefore.norm(), allAfter.norm()) {
		clipped = "the gradients are"
	}

	if clipped == "" {
		return nil
	}
	return a.refuse(fmt.Errorf("%s: %s changed %s, by clipping. That clips each pass and not the mean of the step, so the model would depend on the number of peers. %s",
		a.Who, clipped, a.Changed.When, a.Changed.Remedy))
}

// refuse ends the run on all peers.
func (a *Adapter) refuse(err error) error {
	if a.Of == nil {
		return err
	}
	return elastic.Refuse(a.Of, err)
}

// A size describes the elements of a gradient.
type size struct {
	squares, largest float64
	zeros            int
}

func sizeOf(x array.Array) (s size) {
	for i := range x.Len() {
		magnitude := math.Abs(x.At(i))
		s.squares += magnitude * magnitude
		s.largest = max(s.largest, magnitude)
		if magnitude == 0 {
			s.zeros++
		}
	}
	return s
}

func (s *size) add(other size) {
	s.squares += other.squares
	s.zeros += other.zeros
}

func (s size) norm() float64 { return math.Sqrt(s.squares) }

// A limit is a size to which the program may be clipping.
type limit struct {
	before, after float64
	// hits counts the passes in a row in which another size was reduced to this one.
	hits int
}

// Sizes are the same within sameSize, and differ beyond otherSize. A linear change meets both conditions by chance in at most
// about one pass in a hundred, so leastHits makes that negligible.
const (
	sameSize  = 2e-5
	otherSize = 1e-2
	leastHits = 6
)

// holds adds the sizes of one pass, and reports whether the limit is proven.
func (l *limit) holds(before, after float64) bool {
	switch {
	case !(after > 0 && after < before*(1-sameSize)):
	case math.Abs(after-l.after) > sameSize*after:
		*l = limit{before: before, after: after}
	case math.Abs(before-l.before) > otherSize*before:
		l.before = before
		l.hits++
	}
	return l.hits >= leastHits
}
