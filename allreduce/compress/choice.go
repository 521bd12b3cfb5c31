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

// A Choice selects the route of each step's gradients: a codec, or a compression Method. It is the
// route that the user has named, or for Auto the one that makes steps fastest. If that route loses too
// much of the gradients, the Choice falls back to a more exact one. All peers make the same choice.
//
// Each peer has a Choice, and calls its methods at the same points among the collectives. In each
// step package elastic calls On, sums the gradients, and calls Look if Due, then Summed and Keep.
type Choice struct {
	auto   bool
	routes []route // ordered from exact to lossiest
	usual  int     // the route with which each new communicator begins
	most   int     // the last route that does not lose too much
	say    func(string)

	comm, by   *allreduce.Comm // the communicator of the view, and the same with this step's codec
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
	method Method // nil: an all-reduce with the codec
}

func (r route) lossy() bool { return r.method != nil || r.codec.Lossy() }

// fallbacks are the codecs to fall back to, each lossier than the one before.
var fallbacks = []allreduce.Codec{allreduce.Raw, codec.Half{}, codec.Int8{}}

// autoMethod is the method that Auto tries if even the last of fallbacks is too slow. Of all methods it
// raises a model's loss the least, also with solvers like Adam (see TestTraining and ringbench codecs).
const autoMethod = "int4"

// NewChoice returns the Choice for a name: Auto, or one that Choose knows. When it changes the
// codec by itself, it calls say on rank 0.
func NewChoice(name string, say func(text string)) (*Choice, error) {
	ch := &Choice{auto: name == Auto, say: say}
	for _, c := range fallbacks {
		ch.routes = append(ch.routes, route{name: c.Name(), codec: c})
	}
	if ch.auto {
		m, err := ByName(autoMethod)
		if err != nil {
			return nil, err
		}
		ch.routes = append(ch.routes, route{autoMethod, allreduce.Raw, m})
	} else {
		c, m, err := Choose(name)
		if err != nil {
			return nil, err
		}
		loses := func(r route) bool { // at least as lossy as the named route
			return m == nil && (!c.Lossy() || maxLoss(r.codec) >= maxLoss(c))
		}
		ch.routes = append(slices.DeleteFunc(ch.routes, loses), route{name, c, m})
		ch.usual = len(ch.routes) - 1
	}
	ch.most = len(ch.routes) - 1
	ch.now, ch.next = ch.usual, ch.usual
	return ch, nil
}

// maxLoss returns a codec's error bound, relative to the greatest element of a block.
func maxLoss(c allreduce.Codec) float64 {
	l := codec.LossOf(c)
	return l.Own + l.Block
}

// Method returns the method of this step, or nil if the gradients are summed by a plain all-reduce.
func (ch *Choice) Method() Method { return ch.routes[ch.now].method }

// Codec returns the codec with which the communicator of each view is to be opened.
func (ch *Choice) Codec() allreduce.Codec { return ch.routes[ch.usual].codec }

// Carries reports whether any route carries residuals between steps, and so needs Step.Whole.
func (ch *Choice) Carries() bool {
	return slices.ContainsFunc(ch.routes, func(r route) bool { return r.method != nil })
}

// Exact reports whether there is only one route, and it is lossless. Then a peer that misses steps
// misses no state of the Choice.
func (ch *Choice) Exact() bool { return len(ch.routes) == 1 && !ch.routes[0].lossy() }

// Name returns the name of this step's route.
func (ch *Choice) Name() string { return ch.routes[ch.now].name }

// On returns c with the codec for this step's gradients, the same one until Keep. With a new c (a new
// view of the peers) all peers, including new ones, restart from the same route.
func (ch *Choice) On(c *allreduce.Comm) *allreduce.Comm {
	if ch.comm != c {
		ch.comm, ch.by, ch.steps = c, nil, 0
		ch.now, ch.next = ch.usual, ch.usual
		ch.codecTrial, ch.errorGuard = codecTrial{}, errorGuard{next: checkAgain}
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
	return ch.guardDue() && r.method == nil && r.lossy()
}

// guardDue reports whether the errorGuard checks this step.
func (ch *Choice) guardDue() bool {
	return ch.comm != nil && ch.comm.Size() > 1 && ch.steps >= ch.errorGuard.next && !ch.codecTrial.running()
}

// Look compares a sample of the step's sums with the exact sums, and falls back after repeated large errors.
func (ch *Choice) Look(ctx context.Context, s Step, tensors []Tensor) error {
	bad, err := ch.errorGuard.checkCodec(ctx, ch.comm, s, tensors)
	if bad {
		ch.fallBack()
	}
	return err
}

// fallBack rules out the current route, and schedules the next more exact one.
func (ch *Choice) fallBack() {
	ch.most = ch.now - 1
	ch.next = ch.most
	ch.errorGuard = errorGuard{next: ch.steps + checkAgain}
	ch.report("-codec %s loses too much of these gradients: from now on they travel by %s", ch.routes[ch.now].name, ch.routes[ch.next].name)
}

func (ch *Choice) report(format string, args ...any) {
	if ch.say != nil && ch.comm.Rank() == 0 {
		ch.say(fmt.Sprintf(format, args...))
	}
}

// Summed is called after the sums of a step; waited is how long this peer was blocked on them. It may
// run collectives in which the peers decide the route of the next step.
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
	if k, ok := ch.Method().(withResidual); ok && ch.guardDue() {
		bad, err := ch.errorGuard.checkResidual(ctx, ch.comm, k)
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

// agree tells peers that have joined which routes are ruled out, and begins the trial of Auto.
func (ch *Choice) agree(ctx context.Context) error {
	if ch.auto {
		// Residuals are stale when a method is tried again. They cannot be dropped before the first step
		// has been summed: a background sum on the previous ring may still be using them.
		ch.Forget()
	}
	least := []int64{int64(-ch.most)}
	if err := ch.comm.AllReduce(ctx, allreduce.Of(least), allreduce.Max); err != nil {
		return err
	}
	ch.most = min(max(int(-least[0]), 0), len(ch.routes)-1)
	ch.next = min(ch.now, ch.most)
	if ch.auto && ch.comm.Choice(allreduce.Of(make([]float32, 1<<20))) != allreduce.Shared { // shared memory needs no codec
		ch.codecTrial.begin(len(ch.routes))
	}
	return nil
}

// Keep commits the step, and switches to the next route if one is scheduled. It returns true if the
// switch must wait for a step with Step.Whole, which flushes the method's residuals.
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

// Missed commits a step that only the other peers have completed; see Method.
func (ch *Choice) Missed() {
	if m := ch.Method(); m != nil {
		m.Missed()
	}
}

// Forget drops the residuals, for a peer that receives the state of the others.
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
			ch.errorGuard = errorGuard{next: ch.steps + checkAgain}
			if best := t.best; best > 0 {
				ch.report("gradients travel by %s: a step takes %v, and %v by %s", ch.routes[best].name,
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

// A codecTrial finds the route with the fastest steps, by running each for a turn of several steps.
// It reads no clock, and decides only on times that are equal on all peers.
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
	none    stage = iota // no trial
	plain                // timing raw gradients, to see whether a trial pays
	codecs               // timing the codecs
	bold                 // timing the method, which is the last route
	settled              // the best route is in use
)

type sample struct{ took, waited float64 } // seconds: of the whole step, and blocked on its sums

const (
	trialShare  = 0.05           // a trial begins if peers wait for sums this fraction of a step
	methodShare = 1 - methodGain // the method is tried if with the last codec they still wait this share
	codecGain   = 0.98           // a lossier codec must take less than this share of the time of a step
	methodGain  = 0.8            // and the method less than this: it does not overlap with the backward pass

	turnSteps = 4                      // steps of a turn; the first is not timed, since it began on another route
	turnTime  = 200 * time.Millisecond // a turn has more steps, up to turnMost, if it would be shorter
	turnMost  = 20

	paceSteps  = 100 // after the trial, times are compared every so many steps
	slower     = 1.5 // steps count as slow if they take so many times as long as usual
	slowChecks = 2   // after so many slow comparisons in a row another trial begins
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
	if t.stage == none || route != t.route() { // a method must flush its residuals before the switch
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

// judge moves to the next stage, given the maximum times over all peers and the last allowed route.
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
		if share(0) > methodShare { // communication dominates: try only the lossiest codec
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
		if t.slow == slowChecks {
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
