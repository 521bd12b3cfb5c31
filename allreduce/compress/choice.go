package compress

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
)

// Auto is the name of the Choice that finds the fastest codec or method by trying them.
const Auto = "auto"

// A Choice says by which codec or method the gradients of each step travel, alike on all peers: the
// one that the user has named, or for Auto the one that makes the shortest steps. Where that loses too
// much of the gradients, the Choice falls back to one that loses less.
//
// Each peer has one, and calls its methods at the same places among the collectives. Package
// elastic does so in each step: On, the sums, Look if it is Due, Summed, Keep.
type Choice struct {
	auto   bool
	routes []route // each loses more than those before it
	usual  int     // the route with which each view begins
	most   int     // the last route that does not lose too much
	say    func(string)

	comm, by   *allreduce.Comm // of the view, as it is and with the codec of the step
	now        int             // the route of the step
	next       int             // the route of the next step
	steps      int             // on this communicator
	began      time.Time       // when the step began
	codecTrial codecTrial
	errorGuard errorGuard
}

// A route is a codec, and perhaps a method, by which gradients can travel.
type route struct {
	name   string
	codec  allreduce.Codec
	method Method // nil: vectors travel by the codec alone
}

func (r route) lossy() bool { return r.method != nil || r.codec.Lossy() }

// fallbacks are the codecs to fall back to, each lossier than the one before.
var fallbacks = []allreduce.Codec{allreduce.Raw, codec.Half{}, codec.Int8{}}

// boldest is the method that Auto tries where even the last of fallbacks does not help enough: of all it
// raises the loss of a model the least, under solvers like Adam, too (docs/performance.md).
const boldest = "int4"

// NewChoice returns the Choice for a name: Auto, or one that Choose knows. When it changes the
// codec by itself, it calls say on rank 0.
func NewChoice(name string, say func(text string)) (*Choice, error) {
	ch := &Choice{auto: name == Auto, say: say}
	for _, c := range fallbacks {
		ch.routes = append(ch.routes, route{name: c.Name(), codec: c})
	}
	if ch.auto {
		m, err := ByName(boldest)
		if err != nil {
			return nil, err
		}
		ch.routes = append(ch.routes, route{boldest, allreduce.Raw, m})
	} else {
		c, m, err := Choose(name)
		if err != nil {
			return nil, err
		}
		loses := func(r route) bool { // no less than what is wanted
			return m == nil && (!c.Lossy() || least(r.codec) >= least(c))
		}
		ch.routes = append(slices.DeleteFunc(ch.routes, loses), route{name, c, m})
		ch.usual = len(ch.routes) - 1
	}
	ch.most = len(ch.routes) - 1
	ch.now, ch.next = ch.usual, ch.usual
	return ch, nil
}

// least returns how much a codec may lose of the greatest element of a block.
func least(c allreduce.Codec) float64 {
	l := codec.LossOf(c)
	return l.Own + l.Block
}

// Method returns the method of this step, nil if its gradients travel as any vector.
func (ch *Choice) Method() Method { return ch.routes[ch.now].method }

// Codec returns the codec with which the communicator of each view is to be opened.
func (ch *Choice) Codec() allreduce.Codec { return ch.routes[ch.usual].codec }

// Carries reports whether a method may leave something out; then whole steps are needed.
func (ch *Choice) Carries() bool {
	return slices.ContainsFunc(ch.routes, func(r route) bool { return r.method != nil })
}

// Exact reports whether gradients travel without loss, and always by the same route. Then steps that go
// on without a peer leave nothing behind that the others would have to know.
func (ch *Choice) Exact() bool { return len(ch.routes) == 1 && !ch.routes[0].lossy() }

// Name returns what a user calls the route of this step.
func (ch *Choice) Name() string { return ch.routes[ch.now].name }

// On returns the communicator for the gradients of this step: the same one until Keep. A new view
// begins with the same route on all peers, newcomers included.
func (ch *Choice) On(c *allreduce.Comm) *allreduce.Comm {
	if ch.comm != c {
		ch.comm, ch.by, ch.steps = c, nil, 0
		ch.now, ch.next = ch.usual, ch.usual
		ch.codecTrial, ch.errorGuard = codecTrial{}, errorGuard{next: lookAgain}
	}
	if ch.by == nil && ch.now == ch.usual {
		ch.by = c
	} else if ch.by == nil {
		ch.by = c.With(ch.routes[ch.now].codec)
	}
	return ch.by
}

// Due reports whether Look has to be called after the sums of this step.
func (ch *Choice) Due() bool {
	r := ch.routes[ch.now]
	return ch.watches() && r.method == nil && r.lossy()
}

// watches reports whether the guard looks in this step.
func (ch *Choice) watches() bool {
	return ch.comm != nil && ch.comm.Size() > 1 && ch.steps >= ch.errorGuard.next && !ch.codecTrial.running()
}

// Look compares some of the sums of a step with what they are without a codec.
func (ch *Choice) Look(ctx context.Context, s Step, tensors []Tensor) error {
	bad, err := ch.errorGuard.look(ctx, ch.comm, s, tensors)
	if bad {
		ch.fallBack()
	}
	return err
}

// fallBack falls back from the current route, which loses too much.
func (ch *Choice) fallBack() {
	ch.most = ch.now - 1
	ch.next = ch.most
	ch.errorGuard = errorGuard{next: ch.steps + lookAgain}
	ch.tell("%s loses too much of these gradients: from now on they travel by %s", ch.routes[ch.now].name, ch.routes[ch.next].name)
}

func (ch *Choice) tell(format string, args ...any) {
	if ch.say != nil && ch.comm.Rank() == 0 {
		ch.say(fmt.Sprintf(format, args...))
	}
}

// Summed ends the sums of a step, for which this peer has waited so long with nothing else to do. All
// peers then tell each other what they need to know for the next step.
func (ch *Choice) Summed(ctx context.Context, waited time.Duration) error {
	now := time.Now()
	took := now.Sub(ch.began)
	ch.began = now
	if ch.comm.Size() == 1 || len(ch.routes) == 1 {
		return nil
	}
	ch.steps++
	if ch.steps == 1 {
		return ch.agree(ctx)
	}
	if k, ok := ch.Method().(withResidual); ok && ch.watches() {
		bad, err := ch.errorGuard.weigh(ctx, ch.comm, k)
		if err != nil {
			return err
		}
		if bad {
			ch.fallBack()
		}
	}
	if !ch.auto {
		return nil
	}
	return ch.try(ctx, took, waited)
}

// agree tells peers that have joined which routes have lost too much, and begins the trial of Auto.
func (ch *Choice) agree(ctx context.Context) error {
	if ch.auto {
		// What was left out is too old when a method is tried again. Until the first step has been
		// summed here, a sum in the background may still use it, on the last ring.
		ch.Forget()
	}
	least := []int64{int64(-ch.most)}
	if err := ch.comm.AllReduce(ctx, allreduce.Of(least), allreduce.Max); err != nil {
		return err
	}
	ch.most = min(max(int(-least[0]), 0), len(ch.routes)-1)
	ch.next = min(ch.now, ch.most)
	if ch.auto && ch.comm.Choice(allreduce.Of(make([]float32, 1<<20))) != allreduce.Shared { // nothing is sent there
		ch.codecTrial.begin(len(ch.routes))
	}
	return nil
}

// Keep ends the step, and lets the next one go by another route if that is better. It returns true
// if a step must be whole for that: a method has left something out.
func (ch *Choice) Keep(whole bool) (ask bool) {
	if m := ch.Method(); m != nil {
		m.Keep()
		if ch.next != ch.now && !whole {
			return true
		}
	}
	if ch.next != ch.now {
		ch.now, ch.by = ch.next, nil
	}
	return false
}

// Missed ends a step that others have ended, see Method.
func (ch *Choice) Missed() {
	if m := ch.Method(); m != nil {
		m.Missed()
	}
}

// Forget drops what was left out, for a peer that gets the state of the others.
func (ch *Choice) Forget() {
	for _, r := range ch.routes {
		if r.method != nil {
			r.method.Forget()
		}
	}
}

// try records the times of a step, and advances the trial.
func (ch *Choice) try(ctx context.Context, took, waited time.Duration) error {
	t := &ch.codecTrial
	if t.add(ch.now, took, waited) {
		times := t.times()
		if err := ch.comm.AllReduce(ctx, allreduce.Of(times), allreduce.Max); err != nil {
			return err
		}
		if tried := t.running(); t.judge(times, ch.most) && tried {
			ch.errorGuard = errorGuard{next: ch.steps + lookAgain}
			if best := t.best; best > 0 {
				ch.tell("gradients travel by %s: a step takes %v, and %v by %s", ch.routes[best].name,
					seconds(times[2*best]), seconds(times[0]), ch.routes[0].name)
			}
		}
	}
	ch.next = min(t.route(), ch.most)
	return nil
}

// seconds converts to a Duration, rounded to three digits.
func seconds(s float64) time.Duration {
	d := time.Duration(s * float64(time.Second))
	for unit := time.Duration(1); ; unit *= 10 {
		if d < 1000*unit {
			return d.Round(unit)
		}
	}
}

// A codecTrial finds the route with the shortest steps, by trying each for a turn of some steps.
// It reads no clock, and decides only by times that all peers have alike.
type codecTrial struct {
	stage   stage
	turns   []int // the routes that are to be tried, the one in use first
	length  int   // steps of a turn
	made    int   // steps of this turn, or since the times were last compared
	samples [][]sample
	best    int
	usual   float64 // seconds of a step by the best route, after the trial
	slow    int     // comparisons in a row at which steps took much longer
}

type stage int

const (
	none    stage = iota // there is nothing to find out
	plain                // gradients travel as they are: are they worth a trial?
	codecs               // all but the last route
	bold                 // the last one
	settled              // the best one is in use
)

type sample struct{ took, waited float64 } // seconds: of a step, and for its sums alone

const (
	trialShare  = 0.05           // a trial begins if peers wait for sums this share of a step
	methodShare = 1 - methodGain // the method is tried if with the last codec they still wait this share
	codecGain   = 0.98           // a lossier codec must take less than this share of the time of a step
	methodGain  = 0.8            // and the method less than this: it does not overlap with the pass

	turnSteps = 4                      // steps of a turn; the first does not count, it began by another route
	turnTime  = 200 * time.Millisecond // a turn has more steps, up to turnMost, if it would be shorter
	turnMost  = 20

	paceSteps = 100 // after the trial, times are compared every so many steps
	slower    = 1.5 // steps count as slow if they take so many times as long as usual
	slowLooks = 2   // after so many slow comparisons in a row another trial begins
)

// begin starts a trial, with raw gradients.
func (t *codecTrial) begin(routes int) {
	*t = codecTrial{stage: plain, turns: []int{0}, length: turnSteps, samples: make([][]sample, routes)}
}

// running reports whether a route is being tried.
func (t *codecTrial) running() bool { return len(t.turns) > 0 }

// route returns the route of the next step.
func (t *codecTrial) route() int {
	if t.running() {
		return t.turns[0]
	}
	return t.best
}

// add records a step. It returns true when the peers have to compare their times.
func (t *codecTrial) add(route int, took, waited time.Duration) bool {
	if t.stage == none || route != t.route() { // a method has something left that it must send first
		return false
	}
	if t.made++; t.made > 1 {
		t.samples[route] = append(t.samples[route], sample{took.Seconds(), waited.Seconds()})
	}
	if !t.running() {
		return t.made > paceSteps
	}
	if t.made < t.length {
		return false
	}
	t.made = 0
	if len(t.turns) == 1 {
		return true
	}
	t.turns = t.turns[1:]
	return false
}

// times returns two numbers for each route: the seconds of a step, and of its wait for sums; 0 if it
// was not tried. They are lower quartiles, so that a peer that is late now and then does not count.
func (t *codecTrial) times() []float64 {
	times := make([]float64, 2*len(t.samples))
	for i, all := range t.samples {
		if len(all) == 0 {
			continue
		}
		var took, waited []float64
		for _, s := range all {
			took, waited = append(took, s.took), append(waited, s.waited)
		}
		slices.Sort(took)
		slices.Sort(waited)
		times[2*i], times[2*i+1] = took[(len(all)-1)/4], waited[(len(all)-1)/4]
	}
	return times
}

// judge moves to the next stage, given the times of all peers and the last route that is allowed.
// It returns true when the best route is known.
func (t *codecTrial) judge(times []float64, last int) bool {
	share := func(route int) float64 { return times[2*route+1] / times[2*route] }
	t.made = 0
	boldest := len(t.samples) - 1
	coded := min(boldest-1, last)
	switch t.stage {
	case plain:
		if share(0) < trialShare || last == 0 {
			break
		}
		t.stage, t.turns = codecs, nil
		if share(0) > methodShare { // what is sent is all that counts, and steps are slow
			t.turns = []int{coded, coded}
			return false
		}
		for route := range coded {
			t.turns = append(t.turns, route+1)
		}
		t.turns = append(append(t.turns, 0), t.turns...)
		t.length = int(min(max(turnTime.Seconds()/times[0], turnSteps), turnMost))
		return false
	case codecs:
		if last == boldest && share(coded) > methodShare {
			t.stage, t.turns = bold, []int{boldest}
			return false
		}
	case settled:
		t.samples[t.best] = nil
		if t.slow++; times[2*t.best] < slower*t.usual {
			t.slow = 0
		}
		if t.slow == slowLooks {
			t.begin(len(t.samples))
			return false
		}
		return true
	}
	t.stage, t.turns, t.best = settled, nil, 0
	for route := range last + 1 {
		less := codecGain
		if route == boldest {
			less = methodGain
		}
		if took := times[2*route]; took > 0 && took < less*times[2*t.best] {
			t.best = route
		}
	}
	t.usual = times[2*t.best]
	clear(t.samples)
	return true
}
