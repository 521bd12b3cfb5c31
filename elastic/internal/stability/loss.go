// Package stability recognises training that diverges, from its loss and from the updates of its rounds.
//
// Its types have a fixed size and exported fields, so that encoding/binary can save them. All peers must reach the
// same verdict from the same input. So each product that is added to something is either exact or explicitly rounded,
// which keeps a fused multiply-add from changing the result.
//
// The thresholds are empirical. After changing one, run the command in cmd/internal/grid.
package stability

import "math"

// A Loss follows the course of a training loss. The zero value has seen none.
type Loss struct {
	First, Last float64

	// Mean is the moving average, and Best its lowest value so far.
	Mean, Best float64

	// Jitter is the usual difference between two consecutive values.
	Jitter float64

	// Count is the number of values.
	Count uint64

	// Signed is set once a value was negative. Ratios of such a loss have no meaning.
	Signed bool
}

const (
	leastRise     = 1.5 // the ratio of Mean to Best below which the loss has not risen
	noiseMargin   = 2.5 // a rise of fewer times Jitter is noise
	jitterValues  = 32  // Jitter is the mean of about this many differences
	leastProgress = 0.5 // as a fraction of First; a setback is measured against at least this much
)

// Add records a value. It ignores zero and values that are not finite, which stand for a missing loss.
func (l *Loss) Add(value float64) {
	l.Signed = l.Signed || value < 0
	if !(value > 0) || math.IsInf(value, 0) {
		return
	}
	if l.Count == 0 {
		l.First, l.Mean, l.Best = value, value, value
	} else {
		l.Jitter += (math.Abs(value-l.Last) - l.Jitter) / float64(min(l.Count, jitterValues))
	}

	// A single bad batch must not look like divergence, so a jump counts in full only from its second value on.
	l.Mean = moved(l.Mean, min(value, 2*max(l.Mean, l.Last)))
	l.Best = min(l.Best, l.Mean)
	l.Last = value
	l.Count++
}

// Known reports whether there is a loss to judge by.
func (l *Loss) Known() bool { return l.Count > 0 && !l.Signed }

// Setback returns the fraction of its progress that the loss has given back: 1 if it is where it began. It returns 0
// for a rise that may be noise.
func (l *Loss) Setback() float64 {
	rise := l.Mean - l.Best
	if !l.Known() || l.Mean < leastRise*l.Best || rise < noiseMargin*l.Jitter {
		return 0
	}
	return rise / max(l.First-l.Best, leastProgress*l.First)
}

// Collapsed reports whether the loss has tripled, and has given back most of its progress.
func (l *Loss) Collapsed() bool { return l.Mean > 3*l.Best && l.Setback() > 0.75 }

// hasFallen reports whether the loss has been a third below its first value.
func (l *Loss) hasFallen() bool { return 3*l.Best < 2*l.First }

// stumbles reports whether the loss has fallen, and then risen a little. That may be noise, so it only supports other
// evidence.
func (l *Loss) stumbles() bool { return l.hasFallen() && l.Mean-l.Best > l.First/100 }

// moved returns a moving average after one more value.
func moved(average, value float64) float64 { return average + (value-average)/4 }
