package report

import (
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/elastic/event"
)

// A program that cuts its own batches, such as a script for torchrun, shows only how many it trains. If each peer has one
// in every step, the peers may each keep the batch size of a single peer, or they may divide that batch. The speedups of
// these two readings differ by the number of peers.

// shrunkPass is the share of one peer's computing below which the peers may have smaller batches.
const shrunkPass = 0.8

// bestEfficiency is the most that noise and caches explain.
const bestEfficiency = 1.1

// cutsOwnBatches reports whether the size of the program's batches is unknown.
func (m Measurement) cutsOwnBatches() bool { return m.Unit == event.Batches && !m.isWrapped }

// readOwnBatches states the condition of a section of weak scaling, if the program cuts its own batches. If the passes
// shrink with more peers, that condition is in doubt, and the section gives no speedup outside of its finding.
func (s *Study) readOwnBatches(weak *section) {
	if len(weak.Rows) < 2 || !weak.Rows[0].cutsOwnBatches() {
		return
	}

	one, kept := weak.Rows[0], weak.Rows
	divided := asDivided(kept)
	last := len(kept) - 1
	shrunk := slices.IndexFunc(kept, func(r Row) bool { return r.ComputingMS < shrunkPass*one.ComputingMS })
	if shrunk < 0 {
		weak.Finding += fmt.Sprintf(" This holds if each peer keeps its batch size. If the program divides one batch among the peers, "+
			"the speedup with %s is only %.2f.", kept[last].describe(), divided[last].Speedup)
		return
	}

	finding := fmt.Sprintf("the speedup is unknown. The program cuts its own batches, and with %s each computes for only %.0f %% of "+
		"the time of one. If it divides one batch among the peers: %s",
		kept[shrunk].describe(), 100*kept[shrunk].ComputingMS/one.ComputingMS, s.finding(divided))
	if !slices.ContainsFunc(kept, func(r Row) bool { return r.Efficiency > bestEfficiency }) {
		finding += fmt.Sprintf(" If each peer keeps its batch size instead, the speedup with %s is %.2f.", kept[last].describe(), kept[last].Speedup)
	}
	*weak = section{Name: "Scaling", Meaning: "the program cuts its own batches", Finding: finding, Rows: divided, IsUnknown: true}
}

// asDivided returns the rows under the reading that every step trains as much as that of one peer.
func asDivided(rows []Row) []Row {
	divided := slices.Clone(rows)
	for i := range divided {
		r := &divided[i]
		share := rows[0].PerStep / r.PerStep
		r.PerStep = rows[0].PerStep
		r.MedianRate, r.LowRate, r.HighRate = share*r.MedianRate, share*r.LowRate, share*r.HighRate
		r.sureRate *= share
		r.Speedup, r.Efficiency = share*r.Speedup, share*r.Efficiency
		r.PredictedMS = 0
	}
	return divided
}
