package report

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
)

// A part is a piece of the time in which a peer computes.
type part struct {
	name string
	ms   func(Row) float64
	// work and remedy are for a sentence about a part that the peers do not divide.
	work, remedy string
}

// parts add up to Row.BusyMS. Their index is a bottleneck.
var parts = []part{
	slowPasses: {name: "passes", ms: Row.passesMS},
	beforePass: {
		name: "before RunAll", ms: func(r Row) float64 { return r.BeforePassMS },
		work: "every peer prepares the whole batch, in the code before RunAll", remedy: "prepare the data before the loop",
	},
	afterPass: {
		name: "after RunAll", ms: func(r Row) float64 { return r.AfterPassMS },
		work: "every peer makes the whole update, in the code after RunAll", remedy: "ringrun's solvers or a larger batch would help",
	},
	update: {
		name: "update", ms: func(r Row) float64 { return r.ApplyingMS },
		work: "every peer updates all weights", remedy: "a larger batch would help",
	},
	betweenEpochs: {
		name: "between epochs", ms: func(r Row) float64 { return r.BetweenEpochsMS },
		work: "the peers do not divide the work between epochs, such as evaluating", remedy: "divide an evaluation with Ring.Sum or replica.sum, or evaluate less often",
	},
}

// notableLoss is the share of a step from which a finding names work that is not divided.
const notableLoss = 0.1

// mostRepeated returns the part besides the passes that costs a row the most time by not being divided, or noBottleneck. A
// part that has more than doubled against one peer has another cause.
func mostRepeated(one, r Row) bottleneck {
	most, mostLost := noBottleneck, notableLoss*r.StepMS
	for kind := beforePass; kind <= betweenEpochs; kind++ {
		alone, now := parts[kind].ms(one), parts[kind].ms(r)
		if lost := now - alone*r.workOfAPeer(one.Measurement); lost >= mostLost && now <= 2*alone {
			most, mostLost = kind, lost
		}
	}
	return most
}

func (r Row) repeatedCause(kind bottleneck) string {
	p := parts[kind]
	return fmt.Sprintf("%s, which takes %.0f %% of the time: %s", p.work, 100*p.ms(r)/r.StepMS, p.remedy)
}

// passesMS returns the time of a step that goes to the forward and backward passes.
func (m Measurement) passesMS() float64 {
	return max(0, m.ComputingMS-m.BeforePassMS-m.AfterPassMS-m.BetweenEpochsMS)
}

// leastShown is the share of a step from which a part gets a column.
const leastShown = 0.01

// writeParts writes a table of the parts that matter in a section, unless that is only one.
func (s section) writeParts(w io.Writer) {
	shown := slices.DeleteFunc(slices.Clone(parts), func(p part) bool {
		return !slices.ContainsFunc(s.Rows, func(r Row) bool { return p.ms(r) >= leastShown*r.StepMS })
	})
	if len(shown) < 2 {
		return
	}

	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	defer table.Flush()

	fmt.Fprint(table, "\npeers\tcomputing, ms\t")
	for _, p := range shown {
		fmt.Fprint(table, p.name, "\t")
	}
	for _, r := range s.Rows {
		fmt.Fprintf(table, "\n%d\t%.2f\t", r.Peers, r.BusyMS())
		for _, p := range shown {
			fmt.Fprintf(table, "%.2f\t", p.ms(r))
		}
	}
	fmt.Fprintln(table)
}
