package report

import (
	"fmt"
	"slices"
	"strings"
)

// A bottleneck is a part of a step that takes longer than it would with perfect scaling.
type bottleneck int

const (
	slowPasses bottleneck = iota
	beforePass
	afterPass
	update
	betweenEpochs
	communicating
	waiting
	noBottleneck
)

// goodEfficiency is the efficiency from which a study names no bottleneck.
const goodEfficiency = 0.9

// bottleneckOf returns the part of the step of the last row that loses the most time.
func bottleneckOf(rows []Row) bottleneck {
	one, last := rows[0], rows[len(rows)-1]
	if last.Efficiency >= goodEfficiency {
		return noBottleneck
	}

	workOfAPeer := last.workOfAPeer(one.Measurement)
	lost := []float64{
		slowPasses:    last.passesMS() - one.passesMS()*workOfAPeer,
		beforePass:    last.BeforePassMS - one.BeforePassMS*workOfAPeer,
		afterPass:     last.AfterPassMS - one.AfterPassMS*workOfAPeer,
		update:        last.ApplyingMS - one.ApplyingMS*workOfAPeer,
		betweenEpochs: last.BetweenEpochsMS - one.BetweenEpochsMS*workOfAPeer,
		communicating: last.CommunicatingMS,
		waiting:       last.WaitingMS,
	}
	return bottleneck(slices.Index(lost, slices.Max(lost)))
}

// finding says how many peers and hosts are the fastest, and what holds more back: the largest number, and any smaller one
// that gains nothing for another reason.
func (s *Study) finding(rows []Row) string {
	text := s.headline(rows)

	for i := 1; i < len(rows)-1; i++ {
		cause := s.cause(rows[:i+1])
		isAnother := cause != "" && bottleneckOf(rows[:i+1]) != bottleneckOf(rows)
		if isAnother && !byRate.isClearlyFaster(rows[i], rows[i-1]) {
			text += fmt.Sprintf(" %s gain nothing over %s, because %s.", rows[i].describe(), rows[i-1].describe(), cause)
		}
	}

	if cause := s.cause(rows); cause != "" {
		text += fmt.Sprintf(" With %s, the main bottleneck is that %s.", rows[len(rows)-1].describe(), cause)
	}

	// On fewer peers, work that is not divided may matter more than that bottleneck.
	if len(rows) > 1 {
		best := fastest(rows[1:])
		if kind := mostRepeated(rows[0], best); kind != noBottleneck && !strings.Contains(text, parts[kind].work) {
			text += fmt.Sprintf(" With %s, %s.", best.describe(), best.repeatedCause(kind))
		}
	}
	return text
}

// headline names the fastest of the rows and the remedies.
func (s *Study) headline(rows []Row) string {
	best, last := fastest(rows), rows[len(rows)-1]
	ofRows := fmt.Sprintf("%s are the fastest, %.2f times as fast as one.", best.describe(), best.Speedup)
	if enough, _ := byRate.choose(rows); enough.Peers < best.Peers {
		ofRows = fmt.Sprintf("%s have a speedup of %.2f, and %s of %.2f, which is the same within the noise.",
			best.describe(), best.Speedup, enough.describe(), enough.Speedup)
	} else if best.Peers == 1 {
		ofRows = "No number of peers is faster than one."
	}

	outcomes := s.outcomes(rows)
	if len(outcomes) == 0 {
		return ofRows
	}

	remedy := outcomes[0]
	if !remedy.helps {
		return fmt.Sprintf("%s The best option, %s, gives %s a speedup of %.2f.", ofRows, remedy, last.describe(), remedy.speedup)
	}
	return fmt.Sprintf("%s with %s are the fastest, %.2f times as fast as one, but %s. Without a further option, the best speedup is %.2f, with %s.",
		last.describe(), remedy, remedy.speedup, remedy.price, best.Speedup, best.describe())
}

// cause describes the bottleneck of the last row, or returns "" if it has none.
func (s *Study) cause(rows []Row) string {
	one, last := rows[0], rows[len(rows)-1]
	kind := bottleneckOf(rows)
	if kind == noBottleneck {
		return ""
	}
	if last.hasReserve && (kind == waiting || kind == communicating) {
		return "a host has too few CPUs or a batch too few parts, so some peers are idle in reserve"
	}

	// A peer without a CPU is late in every part of a step. Only the speed of the links can rule that out, or work that
	// took much of that time on one peer too.
	if last.wasDisturbed() && !s.linksExplain(rows) && kind != mostRepeated(one, last) {
		return last.slowedCause()
	}
	if (kind == slowPasses || kind == waiting) && last.Slowed != "" && one.Slowed == "" {
		return last.slowedCause()
	}

	switch kind {
	case slowPasses:
		return s.slowPassesCause(one, last)
	case beforePass, afterPass, update, betweenEpochs:
		return last.repeatedCause(kind)
	case waiting:
		return last.waitingCause()
	}

	text := "peers wait for the all-reduce for " + last.share(last.CommunicatingMS)
	if links := s.Survey.Among(last.On); len(links) > 0 {
		text += ": their slowest link " + links.Describe()
	}
	return text
}

func (s *Study) slowPassesCause(one, last Row) string {
	if reasons := last.course.Undivided; len(reasons) > 0 {
		return fmt.Sprintf("a part of the graph is not divided (%s)", strings.Join(reasons[:min(len(reasons), mostReasons)], "; "))
	}
	if s.threadsExplain(one, last) {
		return fmt.Sprintf("the peers of a host share the CPUs that one peer already uses for its %d threads", one.Threads)
	}
	return "passes are slower than their batch size explains: peers compete for CPUs or memory, or their batches are too small"
}

// mostReasons limits the undivided operations that a finding names.
const mostReasons = 3

func (r Row) waitingCause() string {
	text := "peers wait for each other for " + r.share(r.WaitingMS)

	// With parts that do not divide evenly, the peers wait for one that has a part more.
	if pieces := r.course.Parts; pieces > 0 {
		most := (pieces + r.Peers - 1) / r.Peers
		idleShare := 1 - float64(pieces)/float64(most*r.Peers)
		if 2*idleShare*r.StepMS >= r.WaitingMS && idleShare > 1-goodEfficiency {
			return fmt.Sprintf("%s: a step has only %d parts that cannot be divided further, so one of %d peers still computes %d; smaller parts or a larger batch would help",
				text, pieces, r.Peers, most)
		}
	}
	return text + ": their hosts or batches are unequal"
}

// share formats a time as a part of the step.
func (r Row) share(ms float64) string { return fmt.Sprintf("%.0f %% of a step", 100*ms/r.StepMS) }

// linksExplain reports whether the last row is held back by communicating, and the links account for half of that.
func (s *Study) linksExplain(rows []Row) bool {
	last := rows[len(rows)-1]
	p, err := s.setupOf(last.Measurement, rows[0].Measurement).Predict()
	return err == nil && bottleneckOf(rows) == communicating && 2*p.Exposed >= duration(last.CommunicatingMS)
}

func (r Row) slowedCause() string { return fmt.Sprintf("a peer was slowed down (%s)", r.Slowed) }

// describe returns the number of peers, and that of their hosts if the study has named any.
func (r Row) describe() string {
	switch {
	case r.Peers == 1:
		return "one peer"
	case r.Hosts > 1:
		return fmt.Sprintf("%d peers on %d hosts", r.Peers, r.Hosts)
	case len(r.On) > 0:
		return fmt.Sprintf("%d peers on one host", r.Peers)
	}
	return fmt.Sprintf("%d peers", r.Peers)
}
