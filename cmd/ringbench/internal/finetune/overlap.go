package finetune

// This file computes the limit of overlapping: the step of a process that only computes, if each gradient enters the link
// as soon as it is ready, sending costs no processor time and no headers, and the update begins when the last gradient has
// arrived. Only a faster pass or update than torch's own can beat it.

// A readyGradient is the gradient of one parameter, at the moment when the backward pass has completed it.
type readyGradient struct {
	Time    float64 // in seconds since 1970
	Weights int
}

// withOverlap returns that limit for a step of so many seconds, or 0 if there is no link with a rate, or no gradient.
func (r *Run) withOverlap(seconds float64, gradients []readyGradient) float64 {
	if r.link.Rate == 0 || len(gradients) == 0 {
		return 0
	}

	var linkIsFree float64
	for _, gradient := range gradients {
		linkIsFree = max(linkIsFree, gradient.Time) + r.job.linkBytes(gradient.Weights)/r.link.Rate
	}

	arrived := linkIsFree + r.link.RTT.Seconds()/2
	passEnded := gradients[len(gradients)-1].Time
	return seconds + arrived - passEnded
}
