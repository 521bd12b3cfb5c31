// Package shares decides how much of a step each peer gets: a share by its speed (Balance), nothing while it is
// late (Detector, Timeout), or nothing while its host lacks processors (Reserve). It reads no clock, so peers that
// feed it the same measurements get the same result. Work is counted in units, the groups of samples that are
// not split between peers, and times are in ns.
package shares

import (
	"cmp"
	"slices"
	"time"
)

// A peer's time for its part does not depend on the samples alone. On a busy host it waits for a processor,
// equally long for one sample and for a hundred; then any share seems right, and noise would make shares drift. So
// Balance ignores differences that may be noise (speed.near); now and then it tries shares nearer to even,
// and goes back only if the slow peers show again that they are slow; and it gives no peer less than half of
// an even share until such trials have confirmed it. Updates come every 0.4 s, so the first trial is after about
// 6 s, and later ones are up to about 50 s apart.
const (
	minGainPart = 8  // shares change only to save 1/8 of the longest part: graphs are rebuilt for new shares
	minStepPart = 10 // even shares are given up only to save 1/10 of the step

	trial    = 16  // updates until uneven shares are tried nearer to even; four times as many after each confirmation
	maxTrial = 128 // upper limit for that

	fullWeight = 100 // weight of the fastest peer
)

// A Balance gives each peer work for about the same time. The zero Balance has even shares.
type Balance struct {
	weights []int   // nil: even
	speeds  []speed // by rank
	updates int     // updates since the shares changed
	next    int     // updates until the next trial
	trust   int     // the value for next when bound has not limited the shares
	tried   bool    // the last change was a trial
	proved  int     // trials in a row that confirmed the shares before them
}

// Weights returns the weight of each peer, for Cut.
func (b *Balance) Weights(peers int) []int {
	if len(b.weights) != peers {
		return Even(peers)
	}
	return b.weights
}

// Uneven returns the weights, nil if they are even.
func (b *Balance) Uneven() []int { return b.weights }

// Set sets weights that were saved or configured; nil means even.
func (b *Balance) Set(weights []int) { b.weights = slices.Clone(weights) }

// Begin starts with the time of a unit on each peer, 0 where unknown. If none is known, as after a restart,
// it keeps the weights.
func (b *Balance) Begin(units int, took []int64) {
	usual := typical(took)
	if usual == 0 {
		b.speeds = nil
		if len(b.weights) != len(took) {
			b.weights = nil
		}
		return
	}
	all := slices.Clone(took)
	*b = Balance{speeds: make([]speed, len(took))}
	for i, t := range all {
		if t <= 0 {
			all[i] = usual
		}
		b.speeds[i].was = all[i]
	}
	if now, best := longest(units, Even(len(all)), all), weigh(all); now-longest(units, best, all) > now/minGainPart {
		b.bound(best)
		b.weights, b.next = best, trial
	}
}

// Update takes the units in a step, the recent time of a unit on each peer (0 if it had none), and the time
// of a whole step. It reports whether the weights have changed.
func (b *Balance) Update(units int, took []int64, step int64) bool {
	b.updates++
	if !b.Learn(units, took) {
		return false
	}
	known := b.UnitTimes()
	if b.weights != nil && b.updates >= b.next {
		return b.startTrial(units)
	}
	now := longest(units, b.Weights(len(took)), known)
	if even := Even(len(took)); b.weights != nil && longest(units, even, known) <= now+now/(2*minGainPart) {
		return b.change(units, even, false)
	}
	gain, least := now-longest(units, weigh(known), known), now/minGainPart
	if b.tried {
		least /= 2
	}
	if gain <= least || b.weights == nil && gain <= step/minStepPart {
		return b.weights != nil && b.faster(known) && b.startTrial(units)
	}
	if b.tried && b.updates <= 2*minSamples { // the trial has confirmed the previous shares
		b.trust = min(4*max(b.trust, trial), maxTrial)
		b.proved++
	} else {
		b.trust = trial
		b.proved = 0
	}
	w := weigh(known)
	if b.next = b.trust; b.bound(w) {
		b.next = minSamples
	}
	return b.change(units, w, false)
}

// bound raises weights to about half of an even share; each confirming trial halves that limit. It reports
// whether it raised any.
func (b *Balance) bound(w []int) (less bool) {
	for range 4 {
		sum := 0
		for _, x := range w {
			sum += x
		}
		for i, x := range w {
			if least := (sum * 11 / 20 / len(w)) >> max(b.proved-1, 0); x < least {
				w[i], less = least, true
			}
		}
	}
	return less
}

// faster reports whether a peer has become faster since the shares changed. Only a trial shows how it does
// with more samples, since part of its time is fixed.
func (b *Balance) faster(known []int64) bool {
	for i, p := range b.speeds {
		if known[i] < p.was-p.was/minGainPart {
			return true
		}
	}
	return false
}

// startTrial starts a trial: it gives clearly more to the peers that have less than an even share.
func (b *Balance) startTrial(units int) bool {
	even, w := 0, slices.Clone(b.weights)
	for _, x := range w {
		even += x
	}
	even /= len(w)
	for i, x := range w {
		if x < even {
			w[i] = min(max(x+x/4, (3*x+even)/4), even)
		}
	}
	b.next = trial
	return b.change(units, w, true)
}

// change sets the weights to w, or to even ones if these are nearly as good, and restarts the measurements.
func (b *Balance) change(units int, w []int, trial bool) bool {
	was, known := b.weights, b.UnitTimes()
	even, best := longest(units, Even(len(w)), known), longest(units, w, known)
	if b.weights = w; even-best <= even/(2*minGainPart) {
		b.weights = nil
	}
	b.updates, b.tried = 0, trial
	for i := range b.speeds {
		b.speeds[i] = speed{was: known[i]}
	}
	return !slices.Equal(was, b.weights)
}

// UnitTimes returns each peer's time per unit. Differences from the median that may be noise are removed.
func (b *Balance) UnitTimes() []int64 {
	all := make([]int64, len(b.speeds))
	for i := range all {
		all[i] = b.speeds[i].mean()
	}
	usual := typical(all)
	for i := range all {
		all[i] = b.speeds[i].near(usual)
	}
	return all
}

// Learn records the time of a unit on each peer, and reports whether it is known for all peers that have
// work.
func (b *Balance) Learn(units int, took []int64) (known bool) {
	if len(b.speeds) != len(took) {
		b.speeds = make([]speed, len(took))
	}
	known = true
	for i, has := range Cut(units, b.Weights(len(took))) {
		if took[i] > 0 {
			b.speeds[i].add(took[i])
		}
		known = known && (has == 0 || len(b.speeds[i].last) >= minSamples)
	}
	return known
}

// typical returns the median of the known times; 0: none is known.
func typical(took []int64) int64 {
	known := slices.DeleteFunc(slices.Clone(took), func(t int64) bool { return t <= 0 })
	if len(known) == 0 {
		return 0
	}
	slices.Sort(known)
	return known[len(known)/2]
}

// weigh returns weights that are inversely proportional to the times per unit.
func weigh(took []int64) []int {
	fastest, w := slices.Min(took), make([]int, len(took))
	for i, t := range took {
		w[i] = int(max((2*fullWeight*fastest+t)/(2*t), 1))
	}
	return w
}

// longest returns the time that the slowest peer needs for its part of a step.
func longest(units int, weights []int, took []int64) (t int64) {
	for i, n := range Cut(units, weights) {
		t = max(t, int64(n)*took[i])
	}
	return t
}

// Gain returns how many times as long the slowest peer would compute with even shares.
func (b *Balance) Gain(units int) float64 {
	if b.weights == nil || len(b.speeds) != len(b.weights) {
		return 1
	}
	known := b.UnitTimes()
	return float64(longest(units, Even(len(known)), known)) / float64(max(longest(units, b.weights, known), 1))
}

// A speed holds the measured times per unit of one peer.
type speed struct {
	last []int64 // since the shares changed, the newest first
	was  int64   // the estimate before that; 0: none
}

const (
	minSamples = 5 // until a speed counts as known
	maxSamples = 8 * minSamples
)

// noiseMargin is the uncertainty of the mean of the last 5, 10, 20 and 40 measurements, in percent of their mean
// absolute deviation.
var noiseMargin = [...]int64{170, 120, 85, 60}

func (p *speed) add(took int64) {
	p.last = append([]int64{took}, p.last[:min(len(p.last), maxSamples-1)]...)
}

// mean returns 0 if nothing is known.
func (p *speed) mean() int64 {
	if len(p.last) < minSamples {
		return p.was
	}
	m, _ := spread(p.last)
	return m
}

func spread(all []int64) (mean, deviation int64) {
	for _, t := range all {
		mean += t
	}
	mean /= int64(len(all))
	for _, t := range all {
		deviation += max(t-mean, mean-t)
	}
	return mean, deviation / int64(len(all))
}

// near returns the time nearest to usual that the measurements allow: usual itself, unless the mean of the last
// 5, 10, 20 or 40 differs from it by more than the noise margin.
func (p *speed) near(usual int64) int64 {
	if len(p.last) < minSamples {
		return cmp.Or(p.was, usual)
	}
	for i, n := 0, minSamples; n <= len(p.last); i, n = i+1, 2*n {
		m, d := spread(p.last[:n])
		switch off := d * noiseMargin[i] / 100; {
		case m-off > usual:
			return m - off
		case m+off < usual:
			return m + off
		}
	}
	return usual
}

// Cut divides n units among peers whose speeds are proportional to the weights, so that the last one is done
// as early as whole units allow. A weight of 0 gets none, unless all are 0.
func Cut(n int, weights []int) []int {
	all := int64(0)
	for _, w := range weights {
		all += int64(w)
	}
	if all == 0 {
		return Cut(n, Even(len(weights)))
	}
	units, left := make([]int, len(weights)), n
	for i, w := range weights {
		units[i] = int(int64(n) * int64(w) / all)
		left -= units[i]
	}
	for range left {
		next := -1
		for i, w := range weights {
			if w > 0 && (next < 0 || sooner(units[i], w, units[next], weights[next])) {
				next = i
			}
		}
		units[next]++
	}
	return units
}

// sooner reports whether one peer would finish one more unit before another peer would. At a tie, fewer units
// win.
func sooner(units, weight, others, theirs int) bool {
	a, b := int64(units+1)*int64(theirs), int64(others+1)*int64(weight)
	return a < b || a == b && units < others
}

// Even returns equal weights.
func Even(peers int) []int {
	w := make([]int, peers)
	for i := range w {
		w[i] = 1
	}
	return w
}

const (
	behindTime = 20 * time.Second // the run must be slower for this long before that is reported
	behindPart = 4                // and slower by at least 1/4
)

// An Alone detects that the peers together are slower than the fastest of them would be alone.
type Alone struct {
	lasts time.Duration // for how long the measurements have contradicted the field slow
	slow  bool          // the last result
}

// Update takes the time since the last call, the time of a step, and what it would take the fastest peer
// alone. It returns true once each time that the run has become slower.
func (a *Alone) Update(passed, step, alone time.Duration) bool {
	if slow := step > alone+alone/behindPart; slow == a.slow || alone <= 0 {
		a.lasts = 0
		return false
	}
	if a.lasts += passed; a.lasts < behindTime {
		return false
	}
	a.lasts, a.slow = 0, !a.slow
	return a.slow
}
