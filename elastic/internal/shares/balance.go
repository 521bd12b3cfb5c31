package shares

import "slices"

// What a peer takes for its part of a step does not all follow from the samples in it. On a busy host it
// waits for a processor, as long for one sample as for a hundred: then each share seems right, whatever
// it is, and chance would carry them off. Three rules keep them where the evidence is:
//
//   - What may be chance is none. See speed.near.
//   - Uneven shares are tried nearer to even ones after a while, and what a unit takes there is all that
//     counts. Peers that are slower show it at once, and get the shares before back.
//   - Nobody has less than half of an even share before such trials have shown that it is right.
const (
	minGainPart = 8  // an eighth of what the slowest peer computes is worth a change: graphs are built anew for other shares
	minStepPart = 10 // and from even shares a tenth of the whole step

	trial    = 16  // looks, until uneven shares are tried nearer to even ones; four times as many when they have proved right
	maxTrial = 128 // most

	fullWeight = 100 // weight of the fastest
)

// A Balance gives each peer work for about the same time. The zero Balance has even shares.
type Balance struct {
	weights []int   // nil: even
	speeds  []speed // of the peers
	looks   int     // since shares have changed
	next    int     // of these, until the next trial
	trust   int     // the same where shares need not be more uneven
	tried   bool    // the last change was a trial
	proved  int     // trials, one after another, that have shown the shares before them to be right
}

// Weights returns those of so many peers, for Cut.
func (b *Balance) Weights(peers int) []int {
	if len(b.weights) != peers {
		return Even(peers)
	}
	return b.weights
}

// Uneven returns the weights, nil if they are even.
func (b *Balance) Uneven() []int { return b.weights }

// Set takes weights that were recorded, or given; nil: even ones.
func (b *Balance) Set(weights []int) { b.weights = slices.Clone(weights) }

// Begin begins with what is known of each peer, by rank: what a unit takes it, 0 if nothing
// is. It keeps the weights there are if nobody knows anything, as after a restart.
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

// Update takes what a unit of work took each peer lately, 0 if it had none, how many units a step
// has, and what a step takes in all, in the same unit of time. It reports whether weights have
// changed.
func (b *Balance) Update(units int, took []int64, step int64) bool {
	b.looks++
	if !b.Learn(units, took) {
		return false
	}
	known := b.UnitTimes()
	if b.weights != nil && b.looks >= b.next {
		return b.try(units)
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
		return b.weights != nil && b.faster(known) && b.try(units)
	}
	if b.tried && b.looks <= 2*minSamples { // the shares before were right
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

// bound lets nobody have less than about half of an even share, and half of that for each trial that has
// proved it right.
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

// faster reports whether a peer has become so since shares have changed. What it takes tells little of
// how it would do with more: part of that is the same for any number of samples.
func (b *Balance) faster(known []int64) bool {
	for i, p := range b.speeds {
		if known[i] < p.was-p.was/minGainPart {
			return true
		}
	}
	return false
}

// try gives peers that have less than an even share clearly more.
func (b *Balance) try(units int) bool {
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

// change takes weights, or even ones where these are nearly as good.
func (b *Balance) change(units int, w []int, trial bool) bool {
	was, known := b.weights, b.UnitTimes()
	even, best := longest(units, Even(len(w)), known), longest(units, w, known)
	if b.weights = w; even-best <= even/(2*minGainPart) {
		b.weights = nil
	}
	b.looks, b.tried = 0, trial
	for i := range b.speeds {
		b.speeds[i] = speed{was: known[i]}
	}
	return !slices.Equal(was, b.weights)
}

// UnitTimes returns what a unit takes each peer, as far as that is certain.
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

// Learn notes how fast peers are, and reports whether that is known of all that have units.
func (b *Balance) Learn(units int, took []int64) (known bool) {
	if len(b.speeds) != len(took) {
		b.speeds = make([]speed, len(took))
	}
	known = true
	for i, has := range Cut(units, b.Weights(len(took))) {
		if took[i] > 0 {
			b.speeds[i].see(took[i])
		}
		known = known && (has == 0 || len(b.speeds[i].last) >= minSamples)
	}
	return known
}

// typical returns what a unit takes most peers; 0: nobody knows.
func typical(took []int64) int64 {
	known := slices.DeleteFunc(slices.Clone(took), func(t int64) bool { return t <= 0 })
	if len(known) == 0 {
		return 0
	}
	slices.Sort(known)
	return known[len(known)/2]
}

// weigh returns weights for peers that take so long for a unit.
func weigh(took []int64) []int {
	fastest, w := slices.Min(took), make([]int, len(took))
	for i, t := range took {
		w[i] = int(max((2*fullWeight*fastest+t)/(2*t), 1))
	}
	return w
}

// longest returns what the last peer takes for its part of a step.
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
