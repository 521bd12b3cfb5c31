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
	kind bottleneck
	ms   func(Row) float64
}

// parts add up to Row.BusyMS.
var parts = []part{
	{"passes", slowPasses, Row.passesMS},
	{"before RunAll", beforePass, func(r Row) float64 { return r.BeforePassMS }},
	{"after RunAll", afterPass, func(r Row) float64 { return r.AfterPassMS }},
	{"update", update, func(r Row) float64 { return r.ApplyingMS }},
	{"between epochs", betweenEpochs, func(r Row) float64 { return r.BetweenEpochsMS }},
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
