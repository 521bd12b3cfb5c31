package report

import (
	"cmp"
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

	// Plain has the measurements of the plain program. PlainFailure is the error that has ended them, if any.
	Plain        []Measurement
	PlainFailure error
}

// grownBatch is the factor from which a global batch counts as larger than that of one peer.
const grownBatch = 1.25

// Add appends a measurement, and returns it with its kind of scaling. That follows from the batch that the program
// has trained, since programs may ignore the batch policy.
func (s *Study) Add(m Measurement) Measurement {
	m = s.inCommonBatches(m)
	m.Scaling = Strong
	if m.Peers > 1 && m.Batch >= grownBatch*s.All[0].Batch {
		m.Scaling = Weak
	}
	s.All = append(s.All, m)
	return m
}

// inCommonBatches converts the work of a loop over Ring.Batches to batches of the size that one peer has. A call of Batches
// covers the same data in all runs, so a run with k times as many batches in it has batches of 1/k the size.
func (s *Study) inCommonBatches(m Measurement) Measurement {
	if len(s.All) == 0 || m.callBatches == 0 {
		return m
	}

	size := float64(s.All[0].callBatches) / float64(m.callBatches)
	m.PerStep *= size
	m.Batch *= size
	return m
}

// WriteText writes a finding and a table for each kind of scaling, and the notes.
func (s *Study) WriteText(w io.Writer) {
	if s.Unfinished != "" {
		fmt.Fprintf(w, "\nUNFINISHED: %s.\n", s.Unfinished)
	}

	for _, part := range s.sections() {
		fmt.Fprintf(w, "\n%s: %s\n", part.Name, part.Finding)
		if part.Gain != "" {
			fmt.Fprintln(w, part.Gain)
		}
		if part.Rows != nil {
			part.writeTable(w, s.All[0].Unit)
		}
	}

	fmt.Fprintln(w)
	for _, note := range s.notes() {
		fmt.Fprintln(w, note)
	}
}

func (s section) writeTable(w io.Writer, unit string) {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	defer table.Flush()

	fmt.Fprintf(table, "peers\t%s/s\tspeedup\tefficiency\tturns\t", unit)
	if p := s.Plain; p != nil {
		fmt.Fprint(table, "against plain\t\n")
		fmt.Fprintf(table, "plain\t%.2f\t%.2f\t-\t%d\t1.00\t", p.MedianRate, p.Speedup, p.Turns)
	}
	fmt.Fprintln(table)

	for _, r := range s.Rows {
		fmt.Fprintf(table, "%d\t%.2f\t%.2f\t%.2f\t%d\t", r.Peers, r.MedianRate, r.Speedup, r.Efficiency, r.Turns)
		if s.Plain != nil {
			fmt.Fprintf(table, "%.2f\t", r.AgainstPlain)
		}
		fmt.Fprintln(table)
	}
}

// A section is the result for one kind of scaling. If that was not measured, Rows is nil and Finding has the reason.
type section struct {
	Name, Meaning, Finding string
	Rows                   []Row

	// Plain is the row of the plain program, and Gain a sentence that compares with it. Both may be missing.
	Plain *Row
	Gain  string
}

// sections returns both kinds of scaling, a measured one first.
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

	s.comparePlain(&strong)
	s.comparePlain(&weak)
	if strong.Rows == nil {
		return []section{weak, strong}
	}
	return []section{strong, weak}
}

func (s *section) omit(reason string) {
	s.Finding = "not measured, because " + reason + "."
	s.Rows = nil
}

// notes returns the conditions under which the results hold.
func (s *Study) notes() (notes []string) {
	notes = append(s.slowedNotes(), s.plainNotes()...)
	if s.All[0].callBatches > 0 {
		notes = append(notes, "Batches are counted at the size that one peer has. The speedup holds if a call of Batches covers the same data with any number of peers.")
	} else if s.All[0].Unit == event.Batches {
		notes = append(notes, "The program cuts its own batches. The speedup holds if their size does not depend on the number of peers.")
	}
	if s.All[0].Unit == assumedUnit {
		notes = append(notes, "This ringrun is older than ringbench, and counts no samples. The speedup holds if the program follows -batch-policy.")
	}
	if slices.ContainsFunc(slices.Concat(s.All, s.Plain), func(m Measurement) bool { return m.Short }) {
		notes = append(notes, "The program ended before a full measurement. Let it train longer for steadier results.")
	}
	return notes
}

// slowedNotes returns a note if peers have found that they were slowed down. It quotes the run with the fewest peers, in which
// they are least likely to have competed with each other.
func (s *Study) slowedNotes() []string {
	slowed := slices.DeleteFunc(slices.Clone(s.All), func(m Measurement) bool { return m.Slowed == "" })
	if len(slowed) == 0 {
		return nil
	}

	quoted := slices.MinFunc(slowed, func(a, b Measurement) int { return cmp.Compare(a.Peers, b.Peers) })
	return []string{fmt.Sprintf("A peer was slowed down in %d of %d runs, as with -n %d (%s). An idle host with a CPU for each peer may give other results.",
		len(slowed), len(s.All), quoted.Peers, quoted.Slowed)}
}
