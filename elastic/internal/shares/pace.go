package shares

import "cmp"

// A speed is what a unit takes a peer.
type speed struct {
	last []int64 // looks since shares have changed, the newest first, at most memory
	was  int64   // what was known before; 0: nothing
}

const (
	minSamples = 5 // looks, until something is known
	maxSamples = 8 * minSamples
)

// chance is by how many percent of their mean deviation the mean of the last 5, 10, 20 and 40 looks may
// be off.
var chance = [...]int64{170, 120, 85, 60}

func (p *speed) see(took int64) {
	p.last = append([]int64{took}, p.last[:min(len(p.last), maxSamples-1)]...)
}

// usual returns the mean; 0: nothing is known.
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

// near returns what a unit takes this peer for certain: the usual, unless the last looks, few or many,
// are off by more than chance.
func (p *speed) near(usual int64) int64 {
	if len(p.last) < minSamples {
		return cmp.Or(p.was, usual)
	}
	for i, n := 0, minSamples; n <= len(p.last); i, n = i+1, 2*n {
		m, d := spread(p.last[:n])
		switch off := d * chance[i] / 100; {
		case m-off > usual:
			return m - off
		case m+off < usual:
			return m + off
		}
	}
	return usual
}
