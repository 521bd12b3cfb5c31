package report

import (
	"fmt"
	"slices"
)

// A bottleneck is a part of a step that takes longer than it would with perfect scaling.
type bottleneck int

const (
	slowPasses bottleneck = iota
	update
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

	workOfAPeer := last.PerStep / one.PerStep / float64(last.Peers)
	lost := []float64{
		slowPasses:    last.ComputingMS - one.ComputingMS*workOfAPeer,
		update:        last.ApplyingMS - one.ApplyingMS*workOfAPeer,
		communicating: last.CommunicatingMS,
		waiting:       last.WaitingMS,
	}
	return bottleneck(slices.Index(lost, slices.Max(lost)))
}

// finding says how many peers and hosts are the fastest, and what holds the largest number back.
func (s *Study) finding(rows []Row) string {
	text := s.headline(rows)

	last := rows[len(rows)-1]
	cause := s.cause(rows)
	if cause != "" {
		text += fmt.Sprintf(" With %s, the main bottleneck is that %s.", last.describe(), cause)
	}

	// The headline must not sound more certain than the notes.
	if cause != last.slowedCause() && slices.ContainsFunc(s.All, Measurement.wasDisturbed) {
		text += " Peers were slowed down in some runs, so this is uncertain."
	}
	return text
}

// headline names the fastest of the rows and the remedies.
func (s *Study) headline(rows []Row) string {
	best, last := fastest(rows), rows[len(rows)-1]
	ofRows := fmt.Sprintf("%s are the fastest, %.2f times as fast as one.", best.describe(), best.Speedup)
	if best.Peers == 1 {
		ofRows = "One peer is the fastest."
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
	last := rows[len(rows)-1]
	kind := bottleneckOf(rows)

	// A peer without a CPU is late in every part of a step. Only the speed of the links can rule that out.
	if kind != noBottleneck && last.wasDisturbed() && !s.linksExplain(rows) {
		return last.slowedCause()
	}
	if (kind == slowPasses || kind == waiting) && last.Slowed != "" && rows[0].Slowed == "" {
		return last.slowedCause()
	}

	switch kind {
	case slowPasses:
		if last.isWrapped {
			return "only RunAll is divided, and every peer runs the rest of the loop, such as preparing the batch and Step: " +
				"a larger batch or a faster solver would help, unless peers compete for CPUs or memory"
		}
		return "passes are slower than their batch size explains: peers compete for CPUs or memory, or their batches are too small"
	case update:
		return "every peer updates all weights: a larger batch would help"
	case waiting:
		return fmt.Sprintf("peers wait for each other for %.0f %% of a step: their hosts or batches are unequal, or some are idle in reserve",
			100*last.WaitingMS/last.StepMS)
	case communicating:
		text := fmt.Sprintf("peers wait for the all-reduce for %.0f %% of a step", 100*last.CommunicatingMS/last.StepMS)
		if links := s.Survey.Among(last.On); len(links) > 0 {
			text += ": their slowest link " + links.Describe()
		}
		return text
	}
	return ""
}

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
