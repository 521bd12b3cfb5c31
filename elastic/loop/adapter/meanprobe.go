package adapter

import (
	"math"

	"github.com/ringrun/ringrun/allreduce"
)

// A meanProbe detects a loop whose gradients are means over the samples of a pass where they should be sums. The size of its
// steps would depend on the number of peers. So each of the first steps is split into two passes, the second with a quarter
// of the samples (see elastic.CutPasses), and the probe compares squared norms:
//
//	                                         sums          means
//	the second pass, divided by the first    1/9 to 1/3    1 to 3
//	both passes, divided by the first        4/3 to 16/9   4
//
// The first row tells the two apart much sooner. But the passes of sums cancel if a batch has nearly all samples, and then
// have equal norms. The second row rules that out.
type meanProbe struct {
	first        float64 // the squared norm of the first pass
	second, both series  // the logarithms of the two rows

	isKnown     bool // the verdict has been reached
	isSuspected bool // meansLikely has been returned
}

// A probeResult is what a meanProbe has found out in one pass.
type probeResult int

const (
	nothingNew probeResult = iota
	meansLikely
	meansCertain
)

// A finding needs so many steps, and a mean that is so many standard errors from halfway. Sums can pass the first bar by
// chance, but practically never the second.
const (
	likelySteps     = 8
	likelyStdErrors = 3.0

	certainSteps     = 24
	certainStdErrors = 5.0
)

// These lie halfway between the logarithms for sums and for means.
var (
	secondHalfway = math.Log(1./3*1) / 2
	bothHalfway   = math.Log(16./9*4) / 2
)

// detect measures the gradient after a pass. It returns each finding once.
func (p *meanProbe) detect(gs *gradients, cut func() bool) probeResult {
	if p.isKnown || !cut() {
		return nothingNew
	}
	sum, first := gs.squaredNorm(), p.first
	p.first = sum
	if gs.passes != 1 || !(first > 0 && sum >= 0) || math.IsInf(sum, 0) {
		return nothingNew
	}

	second := 0.0
	for i := range gs.each {
		second += allreduce.SquaredNorm(vectorOf(gs.each[i].grad))
	}

	// Gradients that nearly cancel give outliers.
	p.second.add(math.Log(min(max(second/first, 1./256), 16)))
	p.both.add(math.Log(min(max(sum/first, 1./256), 16)))

	stdErrors := p.second.stdErrorsAbove(secondHalfway)
	switch {
	case p.second.n < likelySteps:
	case stdErrors < -likelyStdErrors:
		p.isKnown = true
	case p.both.mean < bothHalfway:
	case p.second.n >= certainSteps && stdErrors > certainStdErrors:
		p.isKnown = true
		return meansCertain
	case stdErrors > likelyStdErrors && !p.isSuspected:
		p.isSuspected = true
		return meansLikely
	}
	return nothingNew
}

// A series has the mean and the variance of some numbers, by Welford's method.
type series struct{ n, mean, squares float64 }

func (s *series) add(x float64) {
	s.n++
	away := x - s.mean
	s.mean += away / s.n
	s.squares += away * (x - s.mean)
}

func (s *series) stdErrorsAbove(x float64) float64 {
	return (s.mean - x) / math.Sqrt(s.squares/(s.n-1)/s.n)
}
