// Package bound decides which peers contribute far more to a step than the others, and by what they are to be
// scaled down. It is only arithmetic; elastic.Bound connects it to a group.
//
// In each step every peer writes a report into its own slot of a vector that is summed exactly. The verdict
// is a function of that vector, in integers, so all peers reach it alike, on any processor, and need no common
// history. A peer is compared with the upper median of the others, by two rules:
//
//	at once       its norm exceeds 16 times their largest norm ever
//	persistently  its norm exceeds 4 times their largest recent norm (a strike), in 4 steps in a row
//
// Both compare with peaks, not with the norms of the step: with few samples a peer, a rare class or a hard sample
// gives a norm thousands of times the usual one, and such gradients are those that matter. The others have had
// their own before, and they do not come in a row.
//
// A contribution that breaks a rule is scaled to the others' norm, and the step is summed again. After 4 strikes
// a peer is held: it scales before it sends, by the norm of the step before, until it has calmed down.
//
// A peer that breaks a rule need not be broken. Near the optimum the gradients add up to zero, so one peer among n
// whose data are unlike the others' has n-1 times their norm in every step. The owner's peers can therefore be
// exempt: they are judged by the same rules, but only reported, and never scaled.
//
// Peers are believed. The rules find a peer that is broken, not one that lies about its norm.
package bound

import (
	"math"
	"slices"
)

// A level is the logarithm of a norm, in 14 bits. The levels of finite norms other than 0 lie between none and huge.
type level int

const (
	octave       = 32 // levels in a factor of two
	none   level = 0
	one    level = 1 << 13
	huge   level = 1<<14 - 1

	atOnce = 4 * octave // a factor of 16
	strike = 2 * octave // a factor of 4
	decay  = 1          // of the recent peak in a step: a factor of 0.98

	maxStrikes = 4
	calmSteps  = 5  // in a row within a strike of the others' norm, which release a peer
	warmSteps  = 50 // after which a peak that was not begun with the run is known

	safeNorm = 0x1p64 // no sum of contributions below it overflows a float32
)

func levelOf(norm float64) level {
	if !(norm > 0) {
		return none
	}
	return level(min(max(float64(one)+math.Round(octave*math.Log2(norm)), 1), float64(huge)))
}

// over returns the ratio of two norms.
func (l level) over(m level) float64 {
	if l == huge {
		return math.Inf(1)
	}
	return math.Exp2(float64(l-m) / octave)
}

// A Slot is one peer's part of the vector.
type Slot [SlotLen]float32

// SlotLen is the number of elements that the vector has for each peer.
const SlotLen = 2

// A report is what a peer tells the others in a step. It travels as two integers of 24 bits in float32, which adding
// the zeros of the other peers does not round:
//
//	+----------+----------+------------+------------+----------+-----------+-----------+
//	| norm, 14 | peak, 14 | recent, 14 | strikes, 3 | guest, 1 | scaled, 1 | unsafe, 1 |   bits, the lowest first
//	+----------+----------+------------+------------+----------+-----------+-----------+
type report struct {
	norm    level // before any scaling; none: this peer tells nothing
	peak    level // including this step; none: not known yet
	recent  level // the peak that decays, likewise
	strikes int   // in a row, before this step
	guest   bool
	scaled  bool // what was sent is scaled down already
	unsafe  bool // it may make the sum infinite or NaN
}

func (r report) encode() Slot {
	word := uint64(r.norm) | uint64(r.peak)<<14 | uint64(r.recent)<<28 | uint64(r.strikes)<<42
	for i, flag := range [...]bool{r.guest, r.scaled, r.unsafe} {
		if flag {
			word |= 1 << (45 + i)
		}
	}
	return Slot{float32(word % (1 << 24)), float32(word >> 24)}
}

func decode(s Slot) report {
	if !(min(s[0], s[1]) >= 0 && max(s[0], s[1]) < 1<<24) { // the conversion would depend on the processor
		return report{unsafe: true}
	}
	word := uint64(s[0]) | uint64(s[1])<<24
	return report{
		norm: level(word) & huge, peak: level(word>>14) & huge, recent: level(word>>28) & huge, strikes: int(word >> 42 & 7),
		guest: word>>45&1 > 0, scaled: word>>46&1 > 0, unsafe: word>>47&1 > 0,
	}
}

// counts reports whether other peers are compared with this one.
func (r report) counts() bool { return r.norm != none && r.norm != huge }

// A Contribution is what a peer has for a step.
type Contribution struct {
	Norm  float64 // NaN if an element is not finite
	Share float64 // its weight, as a multiple of an even share; 0: it has no samples
	Guest bool
	First bool // the step is the first of the run, so no peak has been missed

	// Exempt is set on a peer that is never scaled; see Verdict.OwnersExempt.
	Exempt bool
}

// A History is what is remembered of a peer's steps. The zero value is that of a peer that has taken none.
type History struct {
	peak, recent level
	steps        int   // in peak, up to warmSteps
	strikes      int   // maxStrikes: it is held
	calm         int   // steps in a row, while it is held
	others       level // their norm in the last step
}

// Held reports whether this peer, unless it is exempt, may have to scale its next contribution before it sends any
// of it.
func (h History) Held() bool { return h.strikes == maxStrikes }

// Report returns this peer's slot of the vector, and the factor for its contribution. A factor of 0 stands for
// zeros, whatever the contribution is.
func (h History) Report(c Contribution) (s Slot, by float64) {
	r := report{strikes: h.strikes, guest: c.Guest, unsafe: !(c.Norm < safeNorm)}
	held := h.Held() && !c.Exempt
	switch broken := c.Guest && math.IsNaN(c.Norm); {
	case c.Share == 0 && (broken || held): // 0/0 is no fault of a peer without samples
		return r.encode(), 0
	case broken:
		r.norm = huge
	case c.Share > 0:
		// A sum of samples grows like their number if they agree, and like its root if not. So this errs low.
		r.norm = levelOf(c.Norm / max(c.Share, math.Sqrt(c.Share)))
	}
	if r.counts() {
		r.recent = max(r.norm, h.recent-decay)
		if c.First || h.steps == warmSteps {
			r.peak = max(r.norm, h.peak)
		}
	}
	if r.scaled = held && r.norm > h.others; r.scaled {
		return r.encode(), factor(r.norm, h.others)
	}
	return r.encode(), 1
}

// factor returns what scales a norm to that of the others.
func factor(norm, others level) float64 {
	if others == none {
		return 0
	}
	return min(1/norm.over(others), 1)
}

// After returns the history of the peer of a rank after a step.
func (h History) After(v *Verdict, rank int) History {
	r := v.reports[rank]
	if r.norm == none {
		return h
	}
	o := v.othersOf(r)

	// The peak and the strikes of the report repeat those of the peer's own History. They correct the copy of
	// another peer, which may have missed steps.
	h.strikes = min(r.strikes, maxStrikes)
	if r.counts() {
		h.peak, h.recent, h.steps = max(h.peak, r.peak, r.norm), r.recent, min(h.steps+1, warmSteps)
	}
	if r.peak != none {
		h.steps = warmSteps
	} else if o.peak != none { // a newcomer
		h.peak, h.recent, h.steps = max(h.peak, o.peak), max(h.recent, o.recent), warmSteps
	}
	if o.norm != none {
		h.others = o.norm
	}
	switch {
	case r.norm == huge && r.exceeds(o):
		h.strikes, h.calm = maxStrikes, 0
	case !h.Held() && r.strikesAgainst(o):
		h.strikes++
	case !h.Held():
		h.strikes = 0
	case r.norm > h.others+strike:
		h.calm = 0
	default:
		if h.calm++; h.calm >= calmSteps {
			h.strikes, h.calm = 0, 0
		}
	}
	return h
}

// A Verdict is what follows from the reports of a step. Its memory is reused.
type Verdict struct {
	// OwnersExempt is an input of Judge, and the same on all peers. If it is set, only guests are scaled.
	OwnersExempt bool

	Bounded  []Excess // the contributions that are scaled down, by ascending rank
	Again    bool     // one of these was sent as it is, so the step must be summed again
	Outliers []Excess // the contributions that break a rule but are exempt, by ascending rank
	Finite   bool     // an exact sum of the contributions is certain to be finite

	reports     []report
	all, owners levels
}

// An Excess is a contribution that breaks a rule.
type Excess struct {
	Rank  int
	Times float64 // its norm over that of the others; infinite if it is not finite
}

// Judge sets v from the sum of the vectors, in which a peer that was not in the step has zeros.
func (v *Verdict) Judge(sum []float32) {
	v.Bounded, v.Again, v.Finite, v.reports = v.Bounded[:0], false, true, v.reports[:0]
	v.Outliers = v.Outliers[:0]
	for ; len(sum) > 0; sum = sum[SlotLen:] {
		v.reports = append(v.reports, decode(Slot(sum)))
	}
	v.all.collect(v.reports, true)
	v.owners.collect(v.reports, false)
	for rank, r := range v.reports {
		v.Finite = v.Finite && !r.unsafe && !r.guest
		o := v.othersOf(r)
		if r.scaled && o.norm == none {
			o.norm = r.norm // nothing to compare with
		}
		if !r.scaled && !r.exceeds(o) {
			continue
		}

		excess := Excess{rank, r.norm.over(o.norm)}
		if v.exempt(r) {
			v.Outliers = append(v.Outliers, excess)
			continue
		}
		v.Bounded = append(v.Bounded, excess)
		v.Again = v.Again || !r.scaled
	}
}

func (v *Verdict) exempt(r report) bool { return v.OwnersExempt && !r.guest }

// By returns the factor with which the peer of a rank sends again, given that with which it has sent.
func (v *Verdict) By(rank int, sent float64) float64 {
	r := v.reports[rank]
	if o := v.othersOf(r); !r.scaled && !v.exempt(r) && r.exceeds(o) {
		return factor(r.norm, o.norm)
	}
	return sent
}

// exceeds reports whether a peer breaks a rule.
func (r report) exceeds(o others) bool {
	if r.guest && o.peak == none {
		o.peak = o.recent // a guest's spike is worth less than the model of a run that has just resumed
	}
	switch {
	case r.norm == huge:
		return r.guest || o.norm != none
	case o.peak != none && r.norm > o.peak+atOnce:
		return true
	}
	return r.strikesAgainst(o) && r.strikes+1 >= maxStrikes
}

func (r report) strikesAgainst(o others) bool { return o.recent != none && r.norm > o.recent+strike }

// others holds the upper medians of the peers with which one is compared; none if there are too few.
type others struct{ norm, peak, recent level }

// othersOf compares a peer with the owner's other peers if there are enough, since one guest may bring a majority.
// Of two peers that differ either may be wrong, so one other peer is enough only against a guest, or a peer that
// is held.
func (v *Verdict) othersOf(r report) others {
	own, enough := r, 2
	if r.strikes == maxStrikes {
		enough = 1
	}
	if !r.counts() {
		own = report{}
	}
	switch {
	case r.guest && len(v.owners.norms) > 0:
		return v.owners.without(report{})
	case !r.guest && countWithout(v.owners.norms, own.norm) >= enough:
		return v.owners.without(own)
	case countWithout(v.all.norms, own.norm) >= enough:
		return v.all.without(own)
	}
	return others{}
}

// levels holds the levels that some peers have reported, each kind in ascending order.
type levels struct{ norms, peaks, recents []level }

func (l *levels) collect(all []report, guests bool) {
	l.norms, l.peaks, l.recents = l.norms[:0], l.peaks[:0], l.recents[:0]
	for _, r := range all {
		if !r.counts() || r.guest && !guests {
			continue
		}
		l.norms, l.recents = append(l.norms, r.norm), append(l.recents, r.recent)
		if r.peak != none {
			l.peaks = append(l.peaks, r.peak)
		}
	}
	slices.Sort(l.norms)
	slices.Sort(l.peaks)
	slices.Sort(l.recents)
}

func (l *levels) without(r report) others {
	return others{medianWithout(l.norms, r.norm), medianWithout(l.peaks, r.peak), medianWithout(l.recents, r.recent)}
}

// medianWithout returns the upper median of sorted levels without own, which is one of them or none.
func medianWithout(sorted []level, own level) level {
	n := countWithout(sorted, own)
	switch {
	case n <= 0:
		return none
	case own != none && own <= sorted[n/2]:
		return sorted[n/2+1]
	}
	return sorted[n/2]
}

func countWithout(sorted []level, own level) int {
	if own == none {
		return len(sorted)
	}
	return len(sorted) - 1
}
