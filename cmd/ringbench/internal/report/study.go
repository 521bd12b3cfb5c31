package report

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"

	"github.com/ringrun/ringrun/elastic/event"
)

// A Study holds the measurements of one program. The first is of one peer.
type Study struct {
	// About describes what was measured, where and when.
	About []string
	All   []Measurement
	// Unfinished states how far the study has come. It is empty once all runs are measured.
	Unfinished string
}

// grownBatch is the factor from which a global batch counts as larger than that of one peer.
const grownBatch = 1.25

// Add appends a measurement, and returns it with its kind of scaling. That follows from the batch that the program
// has trained, since programs may ignore the batch policy.
func (s *Study) Add(m Measurement) Measurement {
	m.Scaling = Strong
	if m.Peers > 1 && m.Batch >= grownBatch*s.All[0].Batch {
		m.Scaling = Weak
	}
	s.All = append(s.All, m)
	return m
}

// WriteText writes a finding and a table for each kind of scaling, and the notes.
func (s *Study) WriteText(w io.Writer) {
	if s.Unfinished != "" {
		fmt.Fprintf(w, "\nUNFINISHED: %s.\n", s.Unfinished)
	}

	for _, part := range s.sections() {
		fmt.Fprintf(w, "\n%s: %s\n", part.Name, part.Finding)
		if part.Rows == nil {
			continue
		}

		table := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
		fmt.Fprintf(table, "peers\t%s/s\tspeedup\tefficiency\tturns\t\n", s.All[0].Unit)
		for _, r := range part.Rows {
			fmt.Fprintf(table, "%d\t%.2f\t%.2f\t%.2f\t%d\t\n", r.Peers, r.MedianRate, r.Speedup, r.Efficiency, r.Turns)
		}
		table.Flush()
	}

	fmt.Fprintln(w)
	for _, note := range s.notes() {
		fmt.Fprintln(w, note)
	}
}

// A section is the result for one kind of scaling. If that was not measured, Rows is nil and Finding has the reason.
type section struct {
	Name, Meaning, Finding string
	Rows                   []Row
}

func (s *Study) sections() []section {
	strong := section{Name: "Strong scaling", Meaning: "the global batch size stays the same", Rows: Rows(s.All, Strong)}
	weak := section{Name: "Weak scaling", Meaning: "the batch size of each peer stays the same", Rows: Rows(s.All, Weak)}
	strong.Finding = Finding(strong.Rows)
	weak.Finding = Finding(weak.Rows)

	switch {
	case len(strong.Rows) == 1 && len(weak.Rows) == 1:
		strong.Finding = "only one peer was measured."
		weak.omit("it needs more than one peer")
	case len(strong.Rows) == 1:
		strong.omit("this program's global batch grows with the peers")
	case len(weak.Rows) == 1 && s.Unfinished != "":
		weak.omit("no run so far had a larger global batch")
	case len(weak.Rows) == 1:
		weak.omit("this program keeps its global batch constant")
	}
	return []section{strong, weak}
}

func (s *section) omit(reason string) {
	s.Finding = "not measured, because " + reason + "."
	s.Rows = nil
}

// notes returns the conditions under which the results hold.
func (s *Study) notes() (notes []string) {
	if s.All[0].Unit == event.Batches {
		notes = append(notes, "The program cuts its own batches. The speedup holds if their size does not depend on the number of peers.")
	}
	if s.All[0].Unit == assumedUnit {
		notes = append(notes, "This ringrun is older than ringbench, and counts no samples. The speedup holds if the program follows -batch-policy.")
	}
	if slices.ContainsFunc(s.All, func(m Measurement) bool { return m.Short }) {
		notes = append(notes, "The program ended before a full measurement. Let it train longer for steadier results.")
	}
	return notes
}
